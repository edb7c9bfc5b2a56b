//! Leases that were granted ahead of need. Such a lease holds no capacity until another task frees some.

use proto::v1::AttemptKey;

use crate::{Feature, State, job::Record, resources::shape::Shape};

/// A lease that is about to get or lose its capacity.
struct MovingLease {
    job_id: u64,
    ordinal: u32,
    granted_index: u64,
    shape: Shape,
}

impl State {
    /// Gives freed capacity to the leases that a session holds ahead of need, in the order of their grants, which is
    /// the order in which the worker starts them.
    pub(in crate::apply) fn promote_ahead_leases(&mut self, session_id: u64) {
        while let Some(lease) = self.next_promoted_lease(session_id) {
            self.promote_lease(session_id, &lease);
        }
    }

    /// Accounts for the start of a task that was granted ahead. If no capacity is free, the task swaps with an
    /// unstarted lease of the same shape that holds capacity. Without such a lease it stays ahead.
    pub(super) fn count_ahead_start(&mut self, session_id: u64, key: &AttemptKey) {
        self.promote_ahead_leases(session_id);

        if let Some(started) = self.lease_held_ahead(key.job_id, key.ordinal)
            && let Some(overtaken) = self.overtaken_lease(session_id, &started.shape)
        {
            self.promote_lease(session_id, &started);
            self.demote_lease(session_id, &overtaken);
        }
    }

    /// The oldest lease that a session holds ahead, if the session has the free capacity for it.
    fn next_promoted_lease(&self, session_id: u64) -> Option<MovingLease> {
        let session = self.sessions.get(&session_id)?;
        let &(granted_index, job_id, ordinal) = session.holds.ahead().get_min()?;
        let job = self.jobs.get(job_id).expect("a lease is of a job");
        let lease = job.records[&ordinal].lease().expect("a lease has a record");

        let shape = lease.shape(job.settings.shape());
        if !shape.fits(&session.free()) {
            return None;
        }

        Some(MovingLease {
            job_id,
            ordinal,
            granted_index,
            shape,
        })
    }

    /// A task's lease, if it holds no capacity yet.
    fn lease_held_ahead(&self, job_id: u64, ordinal: u32) -> Option<MovingLease> {
        let job = self.jobs.get(job_id)?;
        let lease = job.records.get(&ordinal)?.lease()?;
        if !lease.ahead {
            return None;
        }

        Some(MovingLease {
            job_id,
            ordinal,
            granted_index: lease.granted_index,
            shape: lease.shape(job.settings.shape()),
        })
    }

    /// A session's first lease of this shape that holds capacity although its task hasn't started. A task that runs at
    /// most once is never chosen.
    fn overtaken_lease(&self, session_id: u64, shape: &Shape) -> Option<MovingLease> {
        let session = self.sessions.get(&session_id)?;
        for &(job_id, ordinal) in session.holds.leases() {
            let Some(job) = self.jobs.get(job_id) else {
                continue;
            };
            let Some(lease) = job.records.get(&ordinal).and_then(Record::lease) else {
                continue;
            };

            let holds_unused_capacity = !lease.ahead && lease.start_ms.is_none();
            let has_shape = lease.shape(job.settings.shape()) == *shape;
            if holds_unused_capacity && has_shape && !job.settings.at_most_once {
                return Some(MovingLease {
                    job_id,
                    ordinal,
                    granted_index: lease.granted_index,
                    shape: *shape,
                });
            }
        }
        None
    }

    /// Lets a lease that was held ahead take its capacity, on its session and in its queue.
    fn promote_lease(&mut self, session_id: u64, moving: &MovingLease) {
        let holds = &mut self.live_session_mut(session_id).holds;
        holds.promote_lease(moving.ahead_entry(), &moving.shape);

        let has_parking = self.has(Feature::Parking);
        let job = self.jobs.get_mut(moving.job_id).expect("it was found");
        let record = &mut job.records[&moving.ordinal];
        let lease = record.lease_mut().expect("it was found");
        lease.ahead = false;
        if has_parking && lease.start_ms.is_none() {
            lease.granted_ms = self.time_ms;
        }

        let queue = &mut self.queues[&job.settings.queue];
        queue.count_usage(self.time_ms, self.half_life_ms);
        queue.count(&job.settings.owner, |load| {
            load.ahead = load.ahead.saturating_sub(1);
            load.used.add(&moving.shape);
        });
    }

    /// Takes a lease's capacity from its session and its queue, so that the lease is held ahead.
    fn demote_lease(&mut self, session_id: u64, moving: &MovingLease) {
        let holds = &mut self.live_session_mut(session_id).holds;
        holds.demote_lease(moving.ahead_entry(), &moving.shape);

        let job = self.jobs.get_mut(moving.job_id).expect("it was found");
        let record = &mut job.records[&moving.ordinal];
        record.lease_mut().expect("it was found").ahead = true;

        let queue = &mut self.queues[&job.settings.queue];
        queue.count_usage(self.time_ms, self.half_life_ms);
        queue.count(&job.settings.owner, |load| {
            load.ahead += 1;
            load.used.subtract(&moving.shape);
        });
    }
}

impl MovingLease {
    /// The lease's entry among those that its session holds ahead.
    fn ahead_entry(&self) -> (u64, u64, u32) {
        (self.granted_index, self.job_id, self.ordinal)
    }
}
