//! The index of the ended jobs that may be written to the history, by owner, outcome and age.

use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use proto::v1::JobState;

use super::kept_bytes;
use crate::job::Job;

/// The time of a job's end, as [`super::time_of_end`] gives it, and its id.
pub(crate) type EndKey = (i64, u64);

/// The outcome of a job, as far as it decides how long the job stays.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum EndKind {
    Succeeded,
    Failed,
    /// Cancelled or skipped.
    Stopped,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Movable {
    by_owner: OrdMap<Arc<str>, OwnerJobs>,
    /// For each kind, the oldest job of every owner.
    oldest: [OrdSet<EndKey>; EndKind::ALL.len()],
    count: u64,
    kept_bytes: u64,
    footprint: u64,
}

/// One owner's jobs, for each kind.
#[derive(Debug, Clone, Default)]
pub(crate) struct OwnerJobs([Jobs; EndKind::ALL.len()]);

#[derive(Debug, Clone, Default)]
struct Jobs {
    keys: OrdSet<EndKey>,
    footprint: u64,
}

impl EndKind {
    pub const ALL: [Self; 3] = [Self::Succeeded, Self::Failed, Self::Stopped];

    fn of(job: &Job) -> Self {
        let state = job.state();
        if state == JobState::Succeeded {
            Self::Succeeded
        } else if state == JobState::Failed {
            Self::Failed
        } else {
            Self::Stopped
        }
    }
}

impl Movable {
    pub fn count(&self) -> u64 {
        self.count
    }

    /// The approximate size of all jobs in a segment.
    pub fn kept_bytes(&self) -> u64 {
        self.kept_bytes
    }

    /// The memory of all jobs.
    pub fn footprint(&self) -> u64 {
        self.footprint
    }

    pub fn owners(&self) -> impl Iterator<Item = (&Arc<str>, &OwnerJobs)> {
        self.by_owner.iter()
    }

    pub fn of(&self, owner: &str) -> Option<&OwnerJobs> {
        self.by_owner.get(owner)
    }

    /// The job of these kinds that ended first.
    pub fn oldest(&self, kinds: &[EndKind]) -> Option<EndKey> {
        let of_kinds = kinds.iter().map(|kind| &self.oldest[*kind as usize]);
        of_kinds.filter_map(OrdSet::get_min).min().copied()
    }

    /// All jobs, in no particular order.
    pub fn keys(&self) -> impl Iterator<Item = EndKey> {
        let all = self.by_owner.values().flat_map(|jobs| &jobs.0);
        all.flat_map(|jobs| jobs.keys.iter().copied())
    }

    pub fn insert(&mut self, key: EndKey, job: &Job) {
        if self.kind_of(key, job).is_some() {
            return;
        }

        self.count += 1;
        self.kept_bytes += kept_bytes(job);
        self.footprint += job.indexed.footprint;
        self.change(job, EndKind::of(job), |jobs| {
            jobs.keys.insert(key);
            jobs.footprint += job.indexed.footprint;
        });
    }

    pub fn remove(&mut self, key: EndKey, job: &Job) {
        let Some(kind) = self.kind_of(key, job) else {
            return;
        };

        self.count -= 1;
        self.kept_bytes -= kept_bytes(job);
        self.footprint -= job.indexed.footprint;
        self.change(job, kind, |jobs| {
            jobs.keys.remove(&key);
            jobs.footprint -= job.indexed.footprint;
        });
    }

    /// Notes that the footprint of a job, which need not be listed, has changed from `before`.
    pub fn recount(&mut self, key: EndKey, job: &Job, before: u64) {
        let now = job.indexed.footprint;
        if now == before {
            return;
        }
        let Some(kind) = self.kind_of(key, job) else {
            return;
        };

        self.footprint = self.footprint + now - before;
        self.change(job, kind, |jobs| {
            jobs.footprint = jobs.footprint + now - before;
        });
    }

    /// The kind under which a job is listed. The job's state doesn't tell, since a retry may have just changed it.
    fn kind_of(&self, key: EndKey, job: &Job) -> Option<EndKind> {
        let OwnerJobs(by_kind) = self.of(&job.settings.owner)?;
        let mut kinds = EndKind::ALL.into_iter();
        kinds.find(|kind| by_kind[*kind as usize].keys.contains(&key))
    }

    /// Changes one kind of the jobs of `job`'s owner, and keeps the index of the oldest up to date.
    fn change(&mut self, job: &Job, kind: EndKind, change: impl FnOnce(&mut Jobs)) {
        let owner = &job.settings.owner;
        let of_owner = self.by_owner.entry(owner.clone()).or_default();
        let jobs = &mut of_owner.0[kind as usize];

        let oldest_before = jobs.keys.get_min().copied();
        change(jobs);
        let oldest_now = jobs.keys.get_min().copied();

        if of_owner.count(&EndKind::ALL) == 0 {
            self.by_owner.remove(owner);
        }
        if oldest_now != oldest_before {
            let oldest = &mut self.oldest[kind as usize];
            oldest.extend(oldest_now);
            if let Some(key) = oldest_before {
                oldest.remove(&key);
            }
        }
    }
}

impl OwnerJobs {
    /// The number of jobs of these kinds.
    pub fn count(&self, kinds: &[EndKind]) -> usize {
        self.of_kinds(kinds).map(|jobs| jobs.keys.len()).sum()
    }

    /// The memory of the jobs of these kinds.
    pub fn footprint(&self, kinds: &[EndKind]) -> u64 {
        self.of_kinds(kinds).map(|jobs| jobs.footprint).sum()
    }

    /// The `most` jobs of these kinds that ended first, in that order.
    pub fn oldest(&self, kinds: &[EndKind], most: usize) -> Vec<EndKey> {
        let mut keys: Vec<EndKey> = self
            .of_kinds(kinds)
            .flat_map(|jobs| jobs.keys.iter().take(most).copied())
            .collect();

        keys.sort_unstable();
        keys.truncate(most);
        keys
    }

    fn of_kinds(&self, kinds: &[EndKind]) -> impl Iterator<Item = &Jobs> {
        kinds.iter().map(|kind| &self.0[*kind as usize])
    }
}
