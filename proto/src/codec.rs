//! The codec of all generated gRPC clients and servers. Unlike tonic's own, it uses the compiled methods of [`Wire`].

use std::marker::PhantomData;

use bytes::{Buf, BufMut};
use tonic::{
    Status,
    codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder},
};

use crate::wire::Wire;

/// Sends messages of type `S`, and receives messages of type `R`.
pub struct WireCodec<S, R>(PhantomData<(S, R)>);

impl<S, R> Default for WireCodec<S, R> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<S: Wire, R: Wire> Codec for WireCodec<S, R> {
    type Encode = S;
    type Decode = R;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self::default()
    }

    fn decoder(&mut self) -> Self {
        Self::default()
    }
}

impl<S: Wire, R> Encoder for WireCodec<S, R> {
    type Item = S;
    type Error = Status;

    fn encode(&mut self, message: S, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        // Encoding straight into `buffer` would save this copy, but compile the encoder of every message a second time.
        buffer.put_slice(&message.encode_to_vec());
        Ok(())
    }
}

impl<S, R: Wire> Decoder for WireCodec<S, R> {
    type Item = R;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<R>, Status> {
        R::from_bytes(buffer.copy_to_bytes(buffer.remaining()))
            .map(Some)
            .map_err(undecodable)
    }
}

/// The status for bytes that are no message. gRPC prescribes `INTERNAL` (grpc/doc/statuscodes.md).
pub fn undecodable(error: prost::DecodeError) -> Status {
    Status::internal(error.to_string())
}
