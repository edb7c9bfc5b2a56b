//! The names that coordinators and workers share for the grid's place for results (`docs/design/results.md`).

/// The label of workers that support the job fields of rules version 9; its value is `on`.
pub const LABEL: &str = "results";
/// The prefix of published results, below the grid's own prefix.
pub const PUBLISHED: &str = "results/";
/// The prefix of the files that failed attempts left, below the grid's own prefix.
pub const FAILED: &str = "failed/";

/// One owner's prefix within [`PUBLISHED`] or [`FAILED`]. The name is hashed, because it may contain any character.
pub fn owner_prefix(area: &str, owner: &str) -> String {
    format!("{area}{}/", &blake3::hash(owner.as_bytes()).to_hex()[..32])
}

/// One job's prefix. A result is at `INDEX/PATH` below it, and a failed attempt's file at `INDEX/ATTEMPT/PATH`.
pub fn job_prefix(
    area: &str,
    owner: &str,
    cluster_id: &str,
    job: impl std::fmt::Display,
) -> String {
    format!("{}{cluster_id}/{job}/", owner_prefix(area, owner))
}
