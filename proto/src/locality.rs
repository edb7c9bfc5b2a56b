//! The fingerprints by which workers and the leader name cached inputs.

use crate::template;

/// Inputs that a worker reports.
pub const CACHED_INPUTS: usize = 128;
/// Smaller inputs are fetched too quickly to matter for placement.
pub const LARGE_INPUT_MIB: u32 = 16;

/// A hash of an input's source as one task reads it. `row` is called only if the source uses the task's row, which is hashed
/// as a whole so that the leader parses no JSON. A collision costs a download, never a wrong file.
pub fn fingerprint(source: &str, job: u64, index: u64, row: impl FnOnce() -> String) -> u64 {
    let mut uses_row = false;
    let filled = template::fill(source, |name| match name {
        "job" => Some(job.to_string()),
        "index" => Some(index.to_string()),
        _ => {
            uses_row = true;
            None
        }
    });
    let row = if uses_row { row() } else { String::new() };
    // FNV-1a: unlike the standard library's hasher, it is the same in every release.
    let mix = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
    filled
        .bytes()
        .chain(row.bytes())
        .fold(0xcbf2_9ce4_8422_2325, mix)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fingerprint_depends_on_what_the_source_uses() {
        let of = |source, job, index, row: &str| fingerprint(source, job, index, || row.to_owned());
        assert_eq!(of("s3://b/{index}", 1, 7, "a"), of("s3://b/7", 2, 0, "b"));
        assert_ne!(
            of("s3://b/{index}", 1, 7, ""),
            of("s3://b/{index}", 1, 8, "")
        );
        assert_eq!(of("{line}", 1, 7, "a"), of("{line}", 2, 8, "a"));
        assert_ne!(of("{line}", 1, 7, "a"), of("{line}", 1, 7, "b"));
    }
}
