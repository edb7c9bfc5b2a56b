//! The memory that jobs take, computed from their content alone so that all replicas agree.
//!
//! The numbers are part of the rules, and therefore not `size_of`: releases with different layouts must refuse the same
//! submits. `tests/history/memory.rs` compares them with the allocator.

use proto::internal::JobSubmission;

use crate::{
    job::{Job, JobSettings, RareFields, Streaks},
    retention::owners::bytes_asked,
};

/// A job's record and its slot in the table of jobs.
const JOB_BYTES: u64 = 232;
const EXTRA_BYTES: u64 = 448;
/// An entry of an index, in a tree whose nodes are half full.
const INDEX_BYTES: u64 = 48;
/// The first node of a job's task records.
const RECORDS_BYTES: u64 = 2_240;
const RECORD_BYTES: u64 = 376;
/// A manifest that waits to be published, at the largest size that workers send inline.
const PUBLICATION_BYTES: u64 = 4 << 10;
/// A former revision without its spec, in a list that is half full.
const REVISION_BYTES: u64 = 192;
/// The lists of a job's dependents in the history, when they are full.
const ARCHIVED_DEPENDENTS_BYTES: u64 = 176;
/// A job's table of streaks with its recent successes and its review, and one streak in a list that is half full.
const STREAKS_BYTES: u64 = 400;
const STREAK_BYTES: u64 = 112;
/// The first node of a `BTreeMap`.
const MAP_BYTES: u64 = 640;
/// Settings, their requirements and their entries in the indexes. Requirements count as if they were never shared.
const SETTINGS_BYTES: u64 = 640;

/// The size of the block that the allocator uses for this many bytes: it has four sizes per power of two.
pub(crate) fn allocated(bytes: u64) -> u64 {
    bytes.next_multiple_of((bytes.next_power_of_two() / 8).max(16))
}

/// A job's memory without its settings, which jobs share. The time doesn't grow with the number of tasks.
pub(crate) fn of_job(job: &Job) -> u64 {
    let records = match job.records.len() as u64 {
        0 => 0,
        count => {
            RECORDS_BYTES
                + count * RECORD_BYTES
                + u64::from(job.counts.publishing) * PUBLICATION_BYTES
        }
    };
    let listed = if job.ended() { INDEX_BYTES } else { 0 };
    let extra = job.extra.as_deref().map_or(0, of_extra);
    JOB_BYTES + allocated(job.text.size() as u64) + job.tasks.footprint() + records + listed + extra
}

fn of_extra(extra: &RareFields) -> u64 {
    let ranges = extra
        .ranges
        .as_ref()
        .map_or(0, |array| 16 + 28 * array.ranges().len());
    let lists = [
        ranges,
        32 * extra.blobs.len(),
        extra.reason.as_deref().map_or(0, str::len),
    ];
    let lists: u64 = lists.into_iter().map(|bytes| allocated(bytes as u64)).sum();
    let edges = extra.after.len() as u64 * 3 * INDEX_BYTES;
    let groups = extra
        .failures
        .groups
        .values()
        .map(|group| 128 + group.detail.len() as u64);
    let failures = if groups.len() == 0 {
        0
    } else {
        MAP_BYTES + groups.sum::<u64>()
    };
    let revisions = extra.revisions.as_deref().into_iter().flatten();
    let revisions: u64 = revisions
        .map(|former| REVISION_BYTES + allocated(former.spec.len() as u64))
        .sum();
    let dependents = u64::from(extra.archived_dependents.is_some()) * ARCHIVED_DEPENDENTS_BYTES;
    EXTRA_BYTES
        + dependents
        + lists
        + revisions
        + edges
        + failures
        + extra.streaks.as_deref().map_or(0, of_streaks)
        + extra.outputs.footprint()
        + extra.keys.footprint()
}

fn of_streaks(streaks: &Streaks) -> u64 {
    let names = streaks.open.iter().map(|streak| streak.worker.len() as u64);
    STREAKS_BYTES
        + names
            .map(|bytes| STREAK_BYTES + allocated(bytes))
            .sum::<u64>()
}

pub(crate) fn of_settings(settings: &JobSettings) -> u64 {
    let requirements = &settings.requirements;
    let labels = settings
        .labels
        .iter()
        .flat_map(|(name, value)| [name.len(), value.len()]);
    let words = requirements
        .constraints
        .iter()
        .flat_map(|one| one.values.iter().chain(&one.or_labels).chain([&one.label]));
    let texts = labels.chain(
        words
            .chain(requirements.licenses.keys())
            .map(|word| word.len()),
    );
    let texts = texts.chain(requirements.needs.iter().map(String::len));
    let maps =
        u64::from(!settings.labels.is_empty()) + u64::from(!requirements.licenses.is_empty());
    let items =
        (requirements.shapes.len() + requirements.constraints.len() + settings.rules.len()) as u64;
    SETTINGS_BYTES
        + maps * MAP_BYTES
        + 48 * items
        + INDEX_BYTES * requirements.paused_workers.len() as u64
        + texts.map(|bytes| 32 + allocated(bytes as u64)).sum::<u64>()
}

/// An estimate of [`of_job`] right after the submit.
pub(crate) fn of_submission(job: &JobSubmission) -> u64 {
    JOB_BYTES
        + allocated(bytes_asked(job))
        + if job.is_array || !job.after.is_empty() {
            EXTRA_BYTES
        } else {
            0
        }
}
