//! The exit of a successful process whose outputs are still to be uploaded.
//!
//! The exit frees the attempt's CPUs, memory, GPUs and licenses, and ends its charge. The lease stays until the end is
//! reported, with its scratch space, its rights, and its place among the running tasks of its job and its queue.

use proto::v1::{AttemptKey, Cause, Ended, Exited, Started};

use super::fact_of;
use crate::{Event, Feature, State, apply::Transition, job::Lease};

impl Transition<'_> {
    /// Frees what an attempt needed only for its process. Returns false if the session doesn't hold its lease.
    pub(super) fn exited(&mut self, session: u64, key: &AttemptKey, exited: &Exited) -> bool {
        if !self.state.has(Feature::Exits) {
            return false;
        }

        // The start of a short task is not reported by itself.
        let started = Started {
            start_time_ms: exited.start_time_ms,
            ..Started::default()
        };
        if !self.started(session, key, &started) {
            return false;
        }

        let Some(lease) = self.state.lease_that_an_exit_frees(key) else {
            return true;
        };
        self.charge_until_exit(key, &lease, exited);
        self.state.free_slot(key, &lease);
        self.state
            .index_budgets_of_children(key.job_id, key.ordinal);

        self.events
            .push(Event::AttemptExited { session, key: *key });
        self.touch_tasks(key.job_id, key.ordinal, 1);
        true
    }

    fn charge_until_exit(&mut self, key: &AttemptKey, lease: &Lease, exited: &Exited) {
        let ended = Ended {
            cause: Cause::ExitCode.into(),
            start_time_ms: exited.start_time_ms,
            end_time_ms: exited.end_time_ms,
            run_ms: exited.run_ms,
            ..Ended::default()
        };
        let fact = fact_of(lease, key, &ended, self.state.wall_ms);

        let descriptor = self.state.sessions[&lease.session].descriptor.clone();
        self.charge(&descriptor, key.job_id, lease, &fact);
    }
}

impl State {
    /// An attempt's lease, if it holds a slot. A restarted agent reports an exit again, and the nodes of a multi-node job
    /// keep their workers until they end.
    fn lease_that_an_exit_frees(&self, key: &AttemptKey) -> Option<Lease> {
        if self.nodes_of(key.job_id) > 0 {
            return None;
        }

        let record = self.jobs.get(key.job_id)?.records.get(&key.ordinal)?;
        record.lease().filter(|lease| lease.holds_slot()).cloned()
    }

    /// Gives back a lease's licenses, and all of its capacity but its scratch space.
    fn free_slot(&mut self, key: &AttemptKey, lease: &Lease) {
        let job = self.jobs.get_mut(key.job_id).expect("it was found");
        let mut freed = lease.granted_shape(job.settings.shape());
        freed.scratch_gib = 0;

        let stored = job.records[&key.ordinal].lease_mut();
        stored.expect("it was found").has_exited = true;

        self.licenses.give_back(&job.settings.requirements.licenses);

        let queue = &mut self.queues[&job.settings.queue];
        queue.count_usage(self.time_ms, self.half_life_ms);
        queue.count(&job.settings.owner, |load| load.used.subtract(&freed));

        let holds = &mut self.live_session_mut(lease.session).holds;
        holds.note_exit((key.job_id, key.ordinal), &freed);
    }
}
