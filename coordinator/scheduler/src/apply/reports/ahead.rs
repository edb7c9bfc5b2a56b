//! Leases that were granted ahead of need. Such a lease holds no capacity until another task frees some.

use proto::v1::AttemptKey;

use crate::{State, apply::Transition};

impl Transition<'_> {
    /// Gives freed capacity to the leases that a session holds ahead of need, in the order of their grants, which is
    /// the order in which the worker starts them.
    pub(super) fn promote(&mut self, session_id: u64) {
        let State {
            jobs,
            sessions,
            queues,
            time_ms,
            half_life_ms,
            ..
        } = &mut *self.state;
        let Some(session) = sessions.get_mut(&session_id) else {
            return;
        };
        while let Some(&(granted, job_id, ordinal)) = session.holds.ahead.get_min() {
            let job = jobs.get(job_id).expect("a lease is of a job");
            let lease = job
                .records
                .get(&ordinal)
                .and_then(|record| record.lease())
                .expect("a lease has a record");
            let shape = lease.shape(job.settings.shape());
            if !shape.fits(&session.free()) {
                return;
            }
            session.holds.ahead.remove(&(granted, job_id, ordinal));
            session.holds.used.add(&shape);
            let job = jobs.get_mut(job_id).expect("a lease is of a job");
            let queue = queues
                .get_mut(&job.settings.queue)
                .expect("a job's queue exists");
            queue.count_usage(*time_ms, *half_life_ms);
            queue.count(&job.settings.owner, |load| load.used.add(&shape));
            job.records
                .get_mut(&ordinal)
                .and_then(|record| record.lease_mut())
                .expect("a lease has a record")
                .ahead = false;
        }
    }

    /// Accounts for the start of a task that was granted ahead. If no capacity is free, the task swaps with an
    /// unstarted lease of the same shape that holds capacity; a task that runs at most once is never swapped out.
    pub(super) fn count_start(&mut self, session_id: u64, key: &AttemptKey) {
        self.promote(session_id);
        let State {
            jobs,
            sessions,
            queues,
            time_ms,
            half_life_ms,
            ..
        } = &mut *self.state;
        let session = sessions.get_mut(&session_id).expect("it was looked up");
        let place = |jobs: &crate::job::Jobs, at: (u64, u32)| {
            let job = jobs.get(at.0)?;
            let lease = job.records.get(&at.1)?.lease()?;
            let idle = !lease.ahead && lease.start_ms.is_none() && !job.settings.at_most_once;
            Some((
                lease.ahead,
                idle,
                lease.granted_index,
                lease.shape(job.settings.shape()),
            ))
        };
        let me = (key.job_id, key.ordinal);
        let Some((true, _, granted, shape)) = place(jobs, me) else {
            return;
        };
        let mut leases = session.holds.leases.iter().copied();
        let overtaken = leases.find(|other| {
            place(jobs, *other).is_some_and(|(_, idle, _, theirs)| idle && theirs == shape)
        });
        let Some(other) = overtaken else { return };
        let Some((_, _, granted_other, _)) = place(jobs, other) else {
            return;
        };
        session.holds.ahead.remove(&(granted, me.0, me.1));
        session
            .holds
            .ahead
            .insert((granted_other, other.0, other.1));
        for (at, ahead) in [(me, false), (other, true)] {
            let job = jobs.get_mut(at.0).expect("it was found");
            let lease = job
                .records
                .get_mut(&at.1)
                .and_then(|record| record.lease_mut())
                .expect("it was found");
            lease.ahead = ahead;
            let queue = queues
                .get_mut(&job.settings.queue)
                .expect("a job's queue exists");
            queue.count_usage(*time_ms, *half_life_ms);
            queue.count(&job.settings.owner, |load| {
                if ahead {
                    load.used.subtract(&shape)
                } else {
                    load.used.add(&shape)
                }
            });
        }
    }
}
