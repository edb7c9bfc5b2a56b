//! The `Tick` command, which fires the timers that are due at the entry's time.

use proto::internal::Tick;

use super::{Transition, ends::requeue};
use crate::{
    Event, Feature, Outcome, State,
    job::Phase,
    limits,
    retention::owners::{Holdings, ONE_STREAM},
};

impl Transition<'_> {
    pub fn tick(&mut self, _: &Tick) -> Outcome {
        let most = most_timers_of_a_kind(self.state);

        let mut count = self.end_due_backoffs(most);
        count += self.end_limits(most);
        count += self.review_quarantines(most);
        count += self.review_due_streaks(most);
        count += self.state.requests.expire(self.state.time_ms);
        count += self.forget_expired_streams();
        count += self.forget_expired_blobs();

        Outcome::Count(count)
    }

    /// Queues at most `most` tasks whose back-off is over, and returns their number.
    fn end_due_backoffs(&mut self, most: u32) -> u32 {
        let mut count = 0;

        while count < most
            && let Some(&(until_ms, id, ordinal)) = self.state.indexes.timers.get_min()
            && until_ms <= self.state.time_ms
        {
            let State { jobs, indexes, .. } = &mut *self.state;
            indexes.timers.remove(&(until_ms, id, ordinal));

            let job = jobs.get_mut(id).expect("a back-off is of a job");
            let record = job
                .records
                .get_mut(&ordinal)
                .expect("a back-off has a record");
            record.phase = Phase::Pending;
            job.counts.backoff -= 1;
            requeue(job, indexes, id, ordinal);

            self.touch_tasks(id, ordinal, 1);
            count += 1;
        }

        count
    }

    /// Drops the streams of submits that have expired, and returns their number.
    fn forget_expired_streams(&mut self) -> u32 {
        let mut count = 0;

        while let Some(stream) = self.state.streams.expire(self.state.time_ms) {
            self.state.indexes.owners.take(&stream.owner, ONE_STREAM);
            count += 1;
        }

        count
    }

    /// Drops the unused blobs that have expired, and returns their number.
    fn forget_expired_blobs(&mut self) -> u32 {
        let mut count = 0;

        while let Some((hash, blob)) = self.state.blobs.expire(self.state.time_ms) {
            let holdings = Holdings {
                blob_bytes: blob.data.len() as u64,
                ..Holdings::default()
            };
            self.state.indexes.owners.take(&blob.owner, holdings);
            self.events.push(Event::BlobForgotten { hash });
            count += 1;
        }

        count
    }
}

/// The most back-offs, time limits or quarantines that one tick handles. The rest stay due, and the leader proposes the
/// next tick at once.
fn most_timers_of_a_kind(state: &State) -> u32 {
    if state.has(Feature::BoundedTicks) {
        limits::DUE_IN_A_TICK
    } else {
        u32::MAX
    }
}
