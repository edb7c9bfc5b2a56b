//! The inputs that need rules version 10: a job's table of rows, and local files of single tasks
//! (`docs/design/shipping.md`).

use crate::v1::{Archive, JobSpec};

/// The label of workers that stage these inputs; its value is `on`.
pub const LABEL: &str = crate::capabilities::TASK_INPUTS.label;
/// The beginning of a source that is a job's table of rows.
pub const ROWS_SCHEME: &str = "rows:";
/// The beginning of a source that is an output of a job.
pub const JOB_SCHEME: &str = "job:";
/// The variable that marks a job of Python calls. Such a job's rows hold the pickled calls, which aren't shown.
pub const CALLS_VARIABLE: &str = "MILLGRID_CALLS";

/// The job in a source `rows:41`.
pub fn rows_of(source: &str) -> Option<u64> {
    let number = source.strip_prefix(ROWS_SCHEME)?;
    let is_plain = number.bytes().all(|byte| byte.is_ascii_digit());
    number.parse().ok().filter(|_| is_plain)
}

/// Whether a source has no scheme, and so names a file of the submitter's.
pub fn is_local(source: &str) -> bool {
    !source.contains("://") && !source.starts_with(JOB_SCHEME) && !source.starts_with(ROWS_SCHEME)
}

/// The position of the chunk that lists a task's file, in an index of this many chunks.
pub fn index_chunk(name: &str, chunks: usize) -> usize {
    let hash = blake3::hash(name.as_bytes());
    let number = u64::from_le_bytes(std::array::from_fn(|at| hash.as_bytes()[at]));
    (number % chunks.max(1) as u64) as usize
}

impl JobSpec {
    /// The archives that hold the local files of single tasks.
    pub fn packs(&self) -> &[Archive] {
        match &self.task_files {
            Some(files) => &files.packs,
            None => &[],
        }
    }

    /// Whether an input is a table of rows.
    pub fn reads_rows(&self) -> bool {
        self.inputs
            .iter()
            .any(|input| input.source.starts_with(ROWS_SCHEME))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_source_is_local_unless_it_has_a_scheme() {
        for source in ["a.fq", "/data/a:b", "rows", "jobs/1"] {
            assert!(is_local(source), "{source}");
        }
        for source in ["s3://b/k", "gs://b/k", "job:41/", "rows:41"] {
            assert!(!is_local(source), "{source}");
        }
    }

    #[test]
    fn a_table_is_named_by_a_plain_number() {
        assert_eq!(rows_of("rows:41"), Some(41));
        for source in ["rows:", "rows:+41", "rows:41/", "rows:41.7", "job:41"] {
            assert_eq!(rows_of(source), None, "{source}");
        }
    }

    #[test]
    fn the_chunk_of_a_name_is_stable() {
        // The hash of the empty text begins with the bytes `af 13`.
        assert_eq!(index_chunk("", 1 << 16), 0x13af);
        assert_eq!(index_chunk("", 0), 0);
    }
}
