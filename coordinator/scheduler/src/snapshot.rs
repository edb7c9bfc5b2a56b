//! The state as bytes, and back. Canonical: equal states make equal bytes on every replica.
//!
//! Derived data isn't written; `decode` makes it anew by the same functions that keep it up to date.

mod decode;
mod digest;
mod encode;
mod evidence;
mod gangs;
mod history;
mod records;
mod streaks;

pub(crate) use self::{
    encode::{chunk_of, job_of, published_of},
    records::{add_chunk, read_chunk, read_job, read_published, read_settings},
};
use crate::job::{AttemptRecords, EndedAttempt};

/// The approximate size of a piece.
const PIECE_BYTES: usize = 1 << 20;

/// A snapshot that can't be read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("malformed snapshot: {0}")]
pub struct SnapshotError(pub(crate) &'static str);

/// Encodes a single fact in the format of a chunk's facts.
fn fact_bytes(fact: &EndedAttempt) -> Vec<u8> {
    let mut facts = AttemptRecords::new(1);
    facts.append(0, 0, fact);
    facts.entries
}

fn fact_from(entries: &[u8]) -> Option<EndedAttempt> {
    let facts = AttemptRecords {
        newest: vec![1].into_boxed_slice(),
        entries: entries.to_vec(),
    };
    if facts.readable() {
        facts.newest(0, 0)
    } else {
        None
    }
}
