//! A bundle: many small logs in one object. Their bodies come one after another, then an index as JSON, then the length of
//! that JSON in eight bytes, little-endian.

use bytes::Bytes;
use proto::v1::{AttemptKey, LogStream};
use serde::{Deserialize, Serialize};

use crate::{name, times::Mark};

/// The size of the first read from a bundle's end, which nearly always includes the index.
pub const TAIL: u64 = 64 << 10;

/// Version of the index.
const VERSION: u32 = 1;

/// A bundle in the making.
#[derive(Debug, Default)]
pub struct Bundle {
    bytes: Vec<u8>,
    logs: Vec<Body>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Contents {
    v: u32,
    logs: Vec<Body>,
}

/// The location of one stream of one attempt.
#[derive(Debug, Serialize, Deserialize)]
pub struct Body {
    job: u64,
    ordinal: u32,
    attempt: u32,
    stream: String,
    offset: u64,
    length: u64,
    /// The hash of the stream's only chunk, in hexadecimal; empty from workers of older releases.
    #[serde(default)]
    hash: String,
    /// The time index; empty for short attempts, and from workers of older releases.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    times: Vec<Mark>,
}

/// The index, or where it is.
#[derive(Debug)]
pub enum Index {
    /// The index was within the bytes that were read.
    Here(Vec<Body>),
    /// The index begins before the bytes that were read.
    At {
        /// The index's offset from the start of the bundle.
        offset: u64,
        /// The index's length in bytes.
        length: u64,
    },
}

impl Bundle {
    /// Appends one stream of one attempt.
    pub fn add(&mut self, key: &AttemptKey, stream: LogStream, body: &[u8]) {
        self.add_timed(key, stream, body, Vec::new());
    }

    /// Appends one stream of one attempt, with its time index.
    pub fn add_timed(
        &mut self,
        key: &AttemptKey,
        stream: LogStream,
        body: &[u8],
        times: Vec<Mark>,
    ) {
        let offset = self.bytes.len() as u64;
        let length = body.len() as u64;
        let AttemptKey {
            job_id: job,
            ordinal,
            attempt,
        } = *key;
        let hash = blake3::hash(body).to_hex().to_string();
        self.logs.push(Body {
            job,
            ordinal,
            attempt,
            stream: name(stream).to_owned(),
            offset,
            length,
            hash,
            times,
        });
        self.bytes.extend_from_slice(body);
    }

    /// Appends the index and returns the bundle's bytes.
    pub fn finish(self) -> Vec<u8> {
        let index = serde_json::to_vec(&Contents {
            v: VERSION,
            logs: self.logs,
        })
        .expect("numbers and plain words");
        let mut bytes = self.bytes;
        bytes.extend_from_slice(&index);
        bytes.extend_from_slice(&(index.len() as u64).to_le_bytes());
        bytes
    }
}

/// Reads the end of a bundle of `size` bytes; `None` if it is malformed.
pub fn index(tail: &[u8], size: u64) -> Option<Index> {
    let (rest, length) = tail.split_last_chunk::<8>()?;
    let length = u64::from_le_bytes(*length);
    match usize::try_from(length)
        .ok()
        .and_then(|length| rest.len().checked_sub(length))
    {
        Some(begin) => parse(&rest[begin..]).map(Index::Here),
        None => Some(Index::At {
            offset: size.checked_sub(8)?.checked_sub(length)?,
            length,
        }),
    }
}

/// Parses the index; `None` if it is malformed or of another version.
pub fn parse(json: &[u8]) -> Option<Vec<Body>> {
    let contents: Contents = serde_json::from_slice(json).ok()?;
    (contents.v == VERSION).then_some(contents.logs)
}

/// Offset and length of a stream, in bytes.
pub fn find(index: &[Body], attempt: &AttemptKey, stream: LogStream) -> Option<(u64, u64)> {
    body(index, attempt, stream).map(|body| (body.offset, body.length))
}

/// The time index of a stream; empty if it has none.
pub fn times(index: &[Body], attempt: &AttemptKey, stream: LogStream) -> Vec<Mark> {
    body(index, attempt, stream)
        .map(|body| body.times.clone())
        .unwrap_or_default()
}

/// The hashes of an attempt's chunks, standard output's first.
pub fn hashes(index: &[Body], attempt: &AttemptKey) -> Bytes {
    let bodies = [LogStream::Stdout, LogStream::Stderr]
        .into_iter()
        .filter_map(|stream| body(index, attempt, stream));
    bodies
        .filter_map(|body| blake3::Hash::from_hex(&body.hash).ok())
        .flat_map(|hash| *hash.as_bytes())
        .collect()
}

fn body<'i>(index: &'i [Body], attempt: &AttemptKey, stream: LogStream) -> Option<&'i Body> {
    let asked = (attempt.job_id, attempt.ordinal, attempt.attempt);
    index
        .iter()
        .find(|body| (body.job, body.ordinal, body.attempt) == asked && body.stream == name(stream))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    const FIRST: AttemptKey = AttemptKey {
        job_id: 1,
        ordinal: 0,
        attempt: 1,
    };
    const SECOND: AttemptKey = AttemptKey {
        job_id: 1,
        ordinal: 7,
        attempt: 2,
    };

    fn bundle() -> Vec<u8> {
        let mut bundle = Bundle::default();
        bundle.add(&FIRST, LogStream::Stdout, b"hello world\n");
        bundle.add(&SECOND, LogStream::Stderr, b"oh\n");
        bundle.finish()
    }

    /// Later releases must be able to read the bundles that are on S3.
    #[test]
    fn the_format_stays_as_it_is() {
        let first = blake3::hash(b"hello world\n").to_hex();
        let second = blake3::hash(b"oh\n").to_hex();
        let logs = [
            format!(
                r#"{{"job":1,"ordinal":0,"attempt":1,"stream":"stdout","offset":0,"length":12,"hash":"{first}"}}"#
            ),
            format!(
                r#"{{"job":1,"ordinal":7,"attempt":2,"stream":"stderr","offset":12,"length":3,"hash":"{second}"}}"#
            ),
        ];
        let index = format!(r#"{{"v":1,"logs":[{}]}}"#, logs.join(","));
        let expected = [
            b"hello world\noh\n",
            index.as_bytes(),
            &(index.len() as u64).to_le_bytes(),
        ]
        .concat();
        assert_eq!(bundle(), expected);
    }

    #[test]
    fn a_stream_is_found_by_its_attempt() {
        let bytes = bundle();
        let Some(Index::Here(index)) = index(&bytes, bytes.len() as u64) else {
            panic!("it is all here")
        };
        assert_eq!(find(&index, &SECOND, LogStream::Stderr), Some((12, 3)));
        assert_eq!(find(&index, &SECOND, LogStream::Stdout), None);
        assert_eq!(
            find(
                &index,
                &AttemptKey {
                    attempt: 3,
                    ..SECOND
                },
                LogStream::Stderr
            ),
            None
        );
        assert_eq!(
            hashes(&index, &FIRST),
            blake3::hash(b"hello world\n").as_bytes()[..]
        );
    }

    #[test]
    fn an_index_before_the_bytes_is_told_with_its_place() {
        let bytes = bundle();
        let size = bytes.len() as u64;
        let Some(Index::At { offset, length }) = index(&bytes[bytes.len() - 20..], size) else {
            panic!("too short")
        };
        let begin = offset as usize;
        assert_eq!(
            parse(&bytes[begin..begin + length as usize]).unwrap().len(),
            2
        );
    }

    #[test]
    fn older_releases_had_no_hashes() {
        let json = br#"{"v":1,"logs":[{"job":1,"ordinal":0,"attempt":1,"stream":"stdout","offset":0,"length":6}]}"#;
        let index = parse(json).unwrap();
        assert_eq!(
            (
                find(&index, &FIRST, LogStream::Stdout),
                hashes(&index, &FIRST).len()
            ),
            (Some((0, 6)), 0)
        );
    }

    #[test]
    fn a_damaged_bundle_is_no_bundle() {
        assert!(index(b"short", 5).is_none());
        assert!(index(&[0xff; 64], 64).is_none());
        assert!(parse(b"{\"v\":2,\"logs\":[]}").is_none());
    }
}
