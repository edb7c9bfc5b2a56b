//! Stragglers: the running tasks of an array that have taken much longer than their finished siblings.
//!
//! This is the only definition, and clients show its result. Its cost doesn't grow with the size of the array.

use std::cmp::Reverse;

use proto::v1::{AttemptKey, AttemptUsage, Straggler, Stragglers};

use crate::{
    State,
    job::{EndedAttempt, Job, Lease, TaskPhase},
};

/// A straggler has run for more than this multiple of the usual time.
const FACTOR: u64 = 2;
/// It has also run this much longer than usual, because the times of short tasks are mostly noise.
const MIN_EXCESS_MS: u64 = 5_000;
/// The succeeded tasks from which the usual time is known, unless half of the array is fewer.
const MIN_SIBLINGS: u32 = 3;
/// The most tasks whose run times are read.
const MAX_SAMPLE: u32 = 1_000;
/// The most records that are searched. Tasks start in order, so the first records are those of the oldest tasks.
const MAX_SEARCHED: usize = 20_000;
/// The most stragglers that are named.
const MAX_NAMED: usize = 10;

/// A straggler, before its details are looked up.
struct Found {
    key: AttemptKey,
    session: u64,
    run_ms: u64,
}

impl State {
    /// A job's stragglers at the log time `now_ms`, or only the one with this `index`; `None` if there is none.
    /// `usage_of` gives a session's last report on an attempt.
    pub fn stragglers(
        &self,
        job_id: u64,
        index: Option<u64>,
        now_ms: u64,
        usage_of: impl Fn(u64, &AttemptKey) -> Option<AttemptUsage>,
    ) -> Option<Stragglers> {
        let job = self.jobs.get(job_id)?;
        // The nodes of a multi-node job have different roles.
        if job.settings.nodes() > 0 || job.counts.running == 0 {
            return None;
        }

        let usual_ms = usual_ms(sampled_run_times(job), job.tasks.count())?;
        let mut found = running_longer_than(threshold_ms(usual_ms), job_id, job, now_ms);
        if index.is_some() {
            found.retain(|task| job.index_of(task.key.ordinal) == index);
        }
        if found.is_empty() {
            return None;
        }
        found.sort_by_key(|task| Reverse(task.run_ms));

        let describe = |task: &Found| {
            let usage = usage_of(task.session, &task.key);
            let no_output_ms = usage.and_then(|usage| usage.no_output_ms);
            Straggler {
                index: job.index_of(task.key.ordinal).unwrap_or_default(),
                worker: self.worker_of(task.session),
                run_ms: task.run_ms,
                no_output_ms: no_output_ms.map(|reported_ms| reported_ms.min(task.run_ms)),
                cpu_milli: usage.map(|usage| usage.cpu_milli),
            }
        };
        Some(Stragglers {
            count: found.len() as u64,
            usual_ms,
            tasks: found.iter().take(MAX_NAMED).map(describe).collect(),
        })
    }
}

/// The run times of the succeeded tasks in a sample that is spread evenly over the started part of an array.
fn sampled_run_times(job: &Job) -> Vec<u64> {
    let count = job.tasks.count();
    let started = count - job.counts.pending - job.counts.blocked;
    let size = u64::from(count.min(MAX_SAMPLE));
    let span = u64::from(started).max(size);

    (0..size)
        .map(|position| (position * span / size) as u32)
        .filter(|ordinal| job.tasks.place(*ordinal) == TaskPhase::Succeeded)
        .filter_map(|ordinal| job.newest_fact(ordinal))
        .filter(had_process)
        .map(|fact| fact.run_ms)
        .collect()
}

/// Whether an attempt ran its command. One that reused earlier outputs says nothing about run times.
fn had_process(fact: &EndedAttempt) -> bool {
    fact.run_ms > 0 || fact.max_memory_kib > 0
}

/// The 90th percentile of these run times; `None` if they are too few for an array of this size.
fn usual_ms(mut run_times_ms: Vec<u64>, task_count: u32) -> Option<u64> {
    let needed = MIN_SIBLINGS.min(task_count.div_ceil(2)).max(1);
    if run_times_ms.len() < needed as usize {
        return None;
    }

    run_times_ms.sort_unstable();
    let rank = (run_times_ms.len() * 9).div_ceil(10);
    Some(run_times_ms[rank - 1])
}

/// The run time beyond which a task is a straggler.
fn threshold_ms(usual_ms: u64) -> u64 {
    let multiple_ms = usual_ms.saturating_mul(FACTOR);
    multiple_ms.max(usual_ms.saturating_add(MIN_EXCESS_MS))
}

fn running_longer_than(threshold_ms: u64, job_id: u64, job: &Job, now_ms: u64) -> Vec<Found> {
    let mut found = Vec::new();
    for (ordinal, record) in job.records.iter().take(MAX_SEARCHED) {
        let Some(lease) = record.lease().filter(|lease| is_working(lease)) else {
            continue;
        };

        // Log time doesn't depend on the worker's clock.
        let start_ms = lease.granted_ms + u64::from(lease.start_delay_ms);
        let run_ms = now_ms.saturating_sub(start_ms);
        if run_ms <= threshold_ms {
            continue;
        }

        let key = AttemptKey {
            job_id,
            ordinal: *ordinal,
            attempt: record.attempt,
        };
        found.push(Found {
            key,
            session: lease.session,
            run_ms,
        });
    }
    found
}

/// Whether an attempt's command runs: it neither stages its inputs, nor uploads its outputs, nor is being stopped.
fn is_working(lease: &Lease) -> bool {
    lease.start_ms.is_some() && !lease.has_exited && lease.kill.is_none()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_usual_time_needs_three_siblings_or_half_of_the_array() {
        assert_eq!(usual_ms(Vec::new(), 1), None);
        assert_eq!(usual_ms(vec![7], 2), Some(7));
        assert_eq!(usual_ms(vec![7], 3), None);
        assert_eq!(usual_ms(vec![7, 9], 1_000_000), None);
        assert_eq!(usual_ms(vec![7, 9, 8], 1_000_000), Some(9));
    }

    #[test]
    fn one_slow_sibling_in_ten_hides_no_straggler_but_a_slow_kind_of_task_is_usual() {
        let with_slow = |slow: usize| [vec![1_000; 20 - slow], vec![60_000; slow]].concat();
        assert_eq!(usual_ms(with_slow(2), 100), Some(1_000));
        assert_eq!(usual_ms(with_slow(3), 100), Some(60_000));
    }

    #[test]
    fn short_tasks_get_five_seconds_more_and_long_ones_twice_their_time() {
        assert_eq!(threshold_ms(10), 5_010);
        assert_eq!(threshold_ms(60_000), 120_000);
        assert_eq!(threshold_ms(u64::MAX), u64::MAX);
    }
}
