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
        let mut count = 0;
        // Timers beyond this bound stay due, and the leader proposes the next tick at once.
        let most = if self.state.has(Feature::BoundedTicks) {
            limits::DUE_IN_A_TICK
        } else {
            u32::MAX
        };
        while let Some((until_ms, id, ordinal)) = self.due().filter(|_| count < most) {
            let State { jobs, indexes, .. } = &mut *self.state;
            indexes.timers.remove(&(until_ms, id, ordinal));
            let job = jobs.get_mut(id).expect("a back-off is of a job");
            job.records
                .get_mut(&ordinal)
                .expect("a back-off has a record")
                .phase = Phase::Pending;
            job.counts.backoff -= 1;
            requeue(job, indexes, id, ordinal);
            self.touch_tasks(id, ordinal, 1);
            count += 1;
        }
        count += self.end_limits(most);
        count += self.review_quarantines(most);
        let time_ms = self.state.time_ms;
        count += self.state.requests.expire(time_ms);
        let State {
            streams,
            blobs,
            indexes,
            ..
        } = &mut *self.state;
        while let Some(stream) = streams.expire(time_ms) {
            indexes.owners.take(&stream.owner, ONE_STREAM);
            count += 1;
        }
        while let Some((hash, blob)) = blobs.expire(time_ms) {
            let bytes = Holdings {
                blob_bytes: blob.data.len() as u64,
                ..Holdings::default()
            };
            indexes.owners.take(&blob.owner, bytes);
            self.events.push(Event::BlobForgotten { hash });
            count += 1;
        }
        Outcome::Count(count)
    }

    fn due(&self) -> Option<(u64, u64, u32)> {
        self.state
            .indexes
            .timers
            .get_min()
            .copied()
            .filter(|(until_ms, ..)| *until_ms <= self.state.time_ms)
    }
}
