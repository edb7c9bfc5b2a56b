//! The binary frames of the WebSocket: a byte for the kind, the call's number in four bytes, and a payload.

use bytes::{Buf, Bytes};
use serde::Serialize;
use tonic::Code;

const CALL: u8 = 1;
const CANCEL: u8 = 2;
const CREDIT: u8 = 3;
const MESSAGE: u8 = 4;
const END: u8 = 5;

/// A frame from the page.
#[derive(Debug, PartialEq, Eq)]
pub enum Request {
    /// Starts a call of the method at this gRPC path, with an encoded request.
    Call { path: String, message: Bytes },
    /// Ends a call; nothing more is sent for it.
    Cancel,
    /// The number of further messages that a stream may send.
    Credit(u32),
}

/// A frame to the page.
#[derive(Debug)]
pub enum Reply {
    /// An encoded response.
    Message(Vec<u8>),
    /// The call is over.
    End(Result<(), CallError>),
}

/// The reason why a call failed.
#[derive(Debug, Serialize)]
pub struct CallError {
    code: i32,
    reason: String,
    message: String,
    hint: String,
}

impl CallError {
    pub fn new(code: Code, reason: impl ToString, message: impl Into<String>, hint: &str) -> Self {
        Self {
            code: code as i32,
            reason: reason.to_string(),
            message: message.into(),
            hint: hint.to_owned(),
        }
    }
}

impl From<client::Error> for CallError {
    fn from(error: client::Error) -> Self {
        Self::new(
            error.code(),
            error.reason(),
            error.to_string(),
            error.hint(),
        )
    }
}

/// Reads a frame as the call's number and the request; `None` if it is malformed.
pub fn decode(mut frame: Bytes) -> Option<(u32, Request)> {
    let kind = frame.try_get_u8().ok()?;
    let call = frame.try_get_u32().ok()?;
    let request = match kind {
        CALL => {
            let length = usize::from(frame.try_get_u8().ok()?);
            let path = String::from_utf8(frame.get(..length)?.to_vec()).ok()?;
            Request::Call {
                path,
                message: frame.slice(length..),
            }
        }
        CANCEL => Request::Cancel,
        CREDIT => Request::Credit(frame.try_get_u32().ok()?),
        _ => return None,
    };
    Some((call, request))
}

pub fn encode(call: u32, reply: Reply) -> Bytes {
    let (kind, payload) = match reply {
        Reply::Message(message) => (MESSAGE, message),
        Reply::End(Ok(())) => (END, Vec::new()),
        Reply::End(Err(error)) => (
            END,
            serde_json::to_vec(&error).expect("it has only strings and a number"),
        ),
    };
    [&[kind][..], &call.to_be_bytes(), &payload].concat().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_are_read_whole_or_not_at_all() {
        let read = |frame: &'static [u8]| decode(Bytes::from_static(frame));
        let call = Request::Call {
            path: "/a".to_owned(),
            message: Bytes::from_static(b"xy"),
        };
        assert_eq!(read(b"\x01\0\0\x01\x02\x02/axy"), Some((258, call)));
        assert_eq!(read(b"\x02\0\0\0\x07"), Some((7, Request::Cancel)));
        assert_eq!(
            read(b"\x03\0\0\0\x07\0\0\0\x08"),
            Some((7, Request::Credit(8)))
        );
        for malformed in [
            &b""[..],
            b"\x02\0\0",
            b"\x01\0\0\0\0",
            b"\x01\0\0\0\0\x03/a",
            b"\x03\0\0\0\0\0",
            b"\x04\0\0\0\0",
        ] {
            assert_eq!(read(malformed), None, "{malformed:?}");
        }
    }
}
