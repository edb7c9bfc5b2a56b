//! The public unary methods, derived from the `.proto` files by `build.rs`. Clients find each by its request, [`Unary`].
//! A coordinator's core answers those whose request has a number in `CallRequest`, [`Method`].

use bytes::Bytes;
use prost::DecodeError;

use crate::{
    internal::{call_request::Request, call_response::Response},
    wire::Wire,
};

/// The request of a public unary method. No two methods have the same.
pub trait Unary: Wire {
    /// The method's gRPC path, such as `/millgrid.v1.JobService/GetJob`.
    const PATH: &str;
    /// The message that the method returns.
    type Answer: Wire;
}

/// Reads rows of `"path" Call -> Answer;`, then all kinds of answers, then all calls behind their numbers.
macro_rules! methods {
    ($($path:literal $call:ident -> $answer:ident;)* [$($kind:ident)*] [$($number:literal $name:ident)*]) => {
        /// A method, by the name of its call.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Method {
            $($call,)*
        }

        impl Method {
            /// The method at a gRPC path, such as `/millgrid.v1.JobService/GetJob`.
            pub fn at(path: &str) -> Option<Self> {
                match path {
                    $($path => Some(Self::$call),)*
                    _ => None,
                }
            }

            /// Reads the method's request message.
            pub fn decode(self, bytes: Bytes) -> Result<Request, DecodeError> {
                match self {
                    $(Self::$call => Wire::from_bytes(bytes).map(Request::$call),)*
                }
            }

            /// The encoded size of an answer; `None` if the method returns another kind of message.
            pub fn answer_bytes(self, answer: &Response) -> Option<usize> {
                match (self, answer) {
                    $((Self::$call, Response::$answer(message)) => Some(message.encoded_len()),)*
                    _ => None,
                }
            }
        }

        /// The name of the call that has this field number in `CallRequest`, such as `ListTasks`.
        pub fn call_name(number: u32) -> Option<&'static str> {
            match number {
                $($number => Some(stringify!($name)),)*
                _ => None,
            }
        }

        /// The message inside an answer, encoded as the method's caller expects it.
        pub fn encode_answer(answer: &Response) -> Vec<u8> {
            match answer {
                $(Response::$kind(message) => message.encode_to_vec(),)*
            }
        }
    };
}

include!(concat!(env!("OUT_DIR"), "/methods.rs"));

/// A call, encoded as a field of `CallRequest`.
pub fn encode_call(call: &Request) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(call.encoded_len());
    call.encode(&mut bytes);
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::v1::{HoldJobRequest, Job};

    #[test]
    fn a_method_reads_and_writes_the_messages_of_its_service() {
        let method = Method::at("/millgrid.v1.JobService/HoldJob")
            .expect("the method and its message are valid");
        let asked = HoldJobRequest {
            job_id: 7,
            ..HoldJobRequest::default()
        };
        assert_eq!(
            method
                .decode(asked.encode_to_vec().into())
                .expect("the method and its message are valid"),
            Request::HoldJob(asked)
        );
        let job = Job {
            id: 7,
            ..Job::default()
        };
        let answer = Response::Job(job.clone());
        assert_eq!(encode_answer(&answer), job.encode_to_vec());
        assert_eq!(
            method.answer_bytes(&answer),
            Some(job.encode_to_vec().len())
        );
        assert_eq!(Method::GetQueue.answer_bytes(&answer), None);
        for path in [
            "JobService/WatchJobs",
            "JobService/Admit",
            "QueueService/HoldJob",
        ] {
            assert_eq!(Method::at(&format!("/millgrid.v1.{path}")), None);
        }
    }
}
