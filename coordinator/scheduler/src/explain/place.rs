//! A job's position in its queue, its queue's rank, and its estimated start.

use prost_types::Timestamp;
use proto::v1::{Reason, WaitReason};

use super::reason;
use crate::{
    State,
    job::Job,
    plan::rank_of,
    state::indexes::{Bucket, QueuePosition, turn_of},
};

/// Most jobs ahead that are counted for a position; with more, the position is unknown.
const COUNTED_AHEAD: usize = 50_000;
/// Most jobs ahead whose tasks are counted for an estimated start; with more, there is no estimate.
const WEIGHED_AHEAD: usize = 1_000;

/// The number of leases that are sampled for their mean age.
const MAX_SAMPLED_LEASES: usize = 256;
/// No start is estimated once running tasks are older than this multiple of the recent mean run time.
const MAX_AGE_FACTOR: u64 = 2;

impl State {
    /// A job's position in its queue, from 1, and the job just ahead of it; `None` for a job that isn't ready.
    pub(super) fn position(&self, id: u64, job: &Job) -> (Option<u64>, Option<u64>) {
        if !job.ready() {
            return (None, None);
        }
        let turn = turn_of(&job.settings, id);
        let lines = self
            .indexes
            .ready
            .iter()
            .filter(|(bucket, _): &(&Bucket, _)| bucket.queue == job.settings.queue);
        let mut before = 0usize;
        let mut ahead = None;
        for (_, line) in lines {
            before += line
                .before(turn)
                .take(COUNTED_AHEAD + 1 - before.min(COUNTED_AHEAD))
                .count();
            ahead = ahead.max(line.before(turn).next_back());
        }
        let position = (before <= COUNTED_AHEAD).then_some(before as u64 + 1);
        (position, ahead.map(|(_, job)| job))
    }

    /// Whether another queue is served before this job's, and why.
    pub(super) fn reason_of_share(&self, job: &Job) -> Option<Reason> {
        let name = &job.settings.queue;
        let capacity = self.capacity();
        let mine = rank_of(self, self.queues.get(name)?, &capacity);
        let served = |bucket: &&Bucket| {
            bucket.queue != *name
                && !self.awaits_publications(bucket)
                && self.queues.get(&bucket.queue).is_some_and(|queue| {
                    !queue.paused
                        && queue.remaining_capacity(&queue.load, bucket.requirements.shape()) > 0
                        && bucket.owner.as_deref().is_none_or(|owner| {
                            queue.quotas.remaining_capacity(
                                owner,
                                &queue.load_of(owner),
                                bucket.requirements.shape(),
                            ) > 0
                        })
                        && rank_of(self, queue, &capacity) < mine
                })
        };
        let other = self.indexes.ready.keys().find(served)?;
        let ours = &self.queues[name];
        let theirs = &self.queues[&other.queue];
        let tier = ours.policy.tier;
        let other_tier = theirs.policy.tier;
        let is_short = theirs.is_short(&theirs.load) && !ours.is_short(&ours.load);
        if tier != other_tier {
            let why = if is_short {
                "is below its guarantee".to_owned()
            } else {
                format!("has tier {other_tier}")
            };
            let detail = format!(
                "queue `{}` {why}, and comes before queue `{name}` (tier {tier})",
                other.queue
            );
            return Some(reason(WaitReason::FairShare, 0, detail, ""));
        }
        let of = |queue: &str| self.queue(queue).unwrap_or_default();
        let this = of(name);
        let that = of(&other.queue);
        let detail = format!(
            "queue `{}` (weight {}, {:.0} % of recent usage) comes before queue `{name}` (weight {}, {:.0} %)",
            other.queue,
            that.weight,
            100.0 * that.usage,
            this.weight,
            100.0 * this.usage
        );
        let advice =
            format!("`millgrid queue set {name} --weight N` gives its queue a larger share");
        Some(reason(WaitReason::FairShare, 0, detail, advice))
    }

    /// Estimates the start of a job that waits only for its turn and for capacity, from the tasks ahead of it and the
    /// rate at which its queue's tasks end. `None` if no task has ended yet, or running tasks take much longer.
    pub(super) fn estimated_start(&self, id: u64, job: &Job) -> Option<Timestamp> {
        if job.ready() {
            self.start_of_turn(&job.settings.queue, turn_of(&job.settings, id))
        } else {
            None
        }
    }

    /// Estimates the start of any job at position `turn` of a queue.
    pub(super) fn start_of_turn(&self, name: &str, turn: QueuePosition) -> Option<Timestamp> {
        let queue = self
            .queues
            .get(name)
            .filter(|queue| queue.load.running > 0)?;
        let lines = self
            .indexes
            .ready
            .iter()
            .filter(|(bucket, _): &(&Bucket, _)| *bucket.queue == *name);
        let mut jobs = 0;
        let mut tasks = 0u64;
        for (_, line) in lines {
            for (_, before) in line.before(turn) {
                jobs += 1;
                if jobs > WEIGHED_AHEAD {
                    return None;
                }
                tasks += self
                    .jobs
                    .get(before)
                    .map_or(0, |job| u64::from(job.counts.pending));
            }
        }
        let recent_ms = queue.recent.run_ms / u64::from(queue.recent.ends.max(1));
        let age_ms = self.mean_age_ms(name);
        if queue.recent.ends == 0 || age_ms > MAX_AGE_FACTOR * recent_ms {
            return None;
        }
        let mean_ms = recent_ms.max(age_ms);
        // As many tasks as run now end, and are replaced, within one mean run time.
        let wait_ms = (tasks + 1).saturating_mul(mean_ms.max(1)) / queue.load.running;
        let wall_ms = self
            .wall_ms
            .saturating_add(i64::try_from(wait_ms).unwrap_or(i64::MAX));
        Some(crate::view::timestamp(wall_ms))
    }

    /// The mean age of a sample of the queue's leases: a lower bound on the run time of the current tasks, whatever
    /// earlier tasks took.
    fn mean_age_ms(&self, queue: &str) -> u64 {
        let held = |(id, ordinal): &(u64, u32)| {
            let job = self
                .jobs
                .get(*id)
                .filter(|job| *job.settings.queue == *queue)?;
            let lease = job
                .records
                .get(ordinal)?
                .lease()
                .filter(|lease| lease.holds_slot())?;
            Some(self.time_ms.saturating_sub(lease.granted_ms))
        };
        let leases = self
            .sessions
            .values()
            .flat_map(|session| session.holds.leases().iter())
            .take(MAX_SAMPLED_LEASES);
        let (count, total) = leases
            .filter_map(held)
            .fold((0, 0), |(count, total), age| (count + 1, total + age));
        total / u64::max(count, 1)
    }
}
