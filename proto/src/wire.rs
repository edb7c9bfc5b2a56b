//! The encoding and decoding of this crate's messages, compiled here once.
//!
//! prost's methods are generic over the buffer, so each crate that calls them compiles them again, for all messages
//! inside too. Each message that isn't declared inside another therefore has inherent `decode`, `encode_to_vec` and
//! `encoded_len`, which take precedence over the methods of [`Message`]. Generic code asks for [`Wire`].

use bytes::{Buf, Bytes};
use prost::{DecodeError, Message};

/// A message of Millgrid's `.proto` files.
pub trait Wire: Sized + Send + 'static {
    /// Reads a message. Its fields of bytes share the memory of `bytes`.
    fn from_bytes(bytes: Bytes) -> Result<Self, DecodeError>;

    /// The encoded message.
    fn encode_to_vec(&self) -> Vec<u8>;

    /// Appends the encoded message to `bytes`.
    fn append_to(&self, bytes: &mut Vec<u8>);
}

/// A message that is encoded already, or is decoded later.
impl Wire for Bytes {
    fn from_bytes(bytes: Bytes) -> Result<Self, DecodeError> {
        Ok(bytes)
    }

    fn encode_to_vec(&self) -> Vec<u8> {
        self.to_vec()
    }

    fn append_to(&self, bytes: &mut Vec<u8>) {
        bytes.extend_from_slice(self);
    }
}

macro_rules! messages {
    ($($message:ty,)*) => {$(
        impl Wire for $message {
            #[inline(never)]
            fn from_bytes(bytes: Bytes) -> Result<Self, DecodeError> {
                let mut message = Self::default();
                message.merge(bytes).map(|()| message)
            }

            #[inline]
            fn encode_to_vec(&self) -> Vec<u8> {
                let mut bytes = Vec::with_capacity(self.encoded_len());
                self.append_to(&mut bytes);
                bytes
            }

            #[inline(never)]
            fn append_to(&self, bytes: &mut Vec<u8>) {
                self.encode_raw(bytes);
            }
        }

        impl $message {
            /// Reads a message from all of `bytes`.
            pub fn decode(mut bytes: impl Buf) -> Result<Self, DecodeError> {
                Self::from_bytes(bytes.copy_to_bytes(bytes.remaining()))
            }

            /// The encoded message.
            #[inline]
            pub fn encode_to_vec(&self) -> Vec<u8> {
                Wire::encode_to_vec(self)
            }

            /// The size of the encoded message, in bytes.
            #[inline(never)]
            pub fn encoded_len(&self) -> usize {
                Message::encoded_len(self)
            }
        }
    )*};
}

include!(concat!(env!("OUT_DIR"), "/wire.rs"));

#[cfg(test)]
mod tests {
    use super::*;
    use crate::v1::{Job, JobSpec};

    #[test]
    fn the_inherent_methods_agree_with_those_of_prost() {
        let spec = JobSpec {
            queue: "long".to_owned(),
            ..JobSpec::default()
        };
        let job = Job {
            id: 300,
            spec: Some(spec.into()),
            ..Job::default()
        };
        let bytes = job.encode_to_vec();
        assert_eq!(bytes, Message::encode_to_vec(&job));
        assert_eq!(job.encoded_len(), bytes.len());
        let (start, rest) = bytes.split_at(2);
        assert_eq!(
            Job::decode(start.chain(rest)),
            Ok(job),
            "a buffer in two pieces is read whole"
        );
        assert!(Job::decode(&bytes[..bytes.len() - 1]).is_err());
    }
}
