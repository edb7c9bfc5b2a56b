//! Bundles of logs: whoever can write to the bucket writes them.

use log_format::bundle::{self, Bundle, Index};
use proto::v1::{AttemptKey, LogStream};

const KEY: AttemptKey = AttemptKey {
    job_id: 1,
    ordinal: 0,
    attempt: 1,
};

pub(crate) fn run(data: &[u8]) {
    let size = data.len() as u64;
    let index = match bundle::index(data, size) {
        Some(Index::Here(index)) => Some(index),
        Some(Index::At { offset, length }) => {
            assert!(
                offset.checked_add(length).is_some_and(|end| end <= size),
                "an index is in its bundle"
            );
            None
        }
        None => bundle::parse(data),
    };
    if let Some(index) = index {
        bundle::find(&index, &KEY, LogStream::Stdout);
        assert!(
            bundle::hashes(&index, &KEY).len() <= 64,
            "a small log has two hashes at most"
        );
    }
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let mut bundle = Bundle::default();
    bundle.add(&KEY, LogStream::Stdout, b"hello\n");
    bundle.add(&KEY, LogStream::Stderr, b"oh\n");
    let whole = bundle.finish();
    vec![whole[9..whole.len() - 8].to_vec(), whole]
}
