//! The age of a shortage. A job can't reserve parts that an earlier job keeps, so jobs that wait for the same sold-out pool
//! would leave their limit idle one after another. Each therefore counts its age from the first one's reservation.

use proto::internal::Reservation;

use super::{Contender, PlannedReservation, Stage};
use crate::plan::Planner;

impl Planner<'_> {
    /// The log time since which an older reservation has waited in vain for the holder's pools, under a common limit.
    pub(super) fn shortage_began_ms(&self, reservation: &PlannedReservation) -> Option<u64> {
        let mut stored = self.state.reservations.iter();
        let oldest = stored.find(|other| {
            other.since_ms < reservation.clock.since_ms
                && self.is_in_same_shortage(&reservation.holder, other)
        })?;
        Some(oldest.since_ms)
    }

    /// Whether the job of a stored reservation lacks only a machine that the holder needs too. That job may have just ended.
    fn is_in_same_shortage(&self, holder: &Contender, stored: &Reservation) -> bool {
        let Some(job) = self.state.jobs.get(stored.job_id) else {
            return false;
        };
        if self.runs_task(stored.job_id) || !self.state.queues.contains_key(&job.settings.queue) {
            return false;
        }

        let other = self.contender(stored.job_id, &job.settings.requirements);
        if !self.has_common_limit(holder, &other) || !self.needs_machines_of(holder, &other) {
            return false;
        }

        // The answer costs a look at all leases, and each younger reservation asks for it.
        let mut known = self.reserving.lacks_machine.borrow_mut();
        *known
            .entry(other.job)
            .or_insert_with(|| self.lacks_only_machine(&other, stored.since_ms))
    }

    /// Whether a job waits for a pool, and has its part of the limits or has lent it since a time.
    fn lacks_only_machine(&self, job: &Contender, since_ms: u64) -> bool {
        if self.parts_until_machine(job).is_none() {
            return false;
        }

        let ends = self.ends_within_limits(job, &self.clock(job, since_ms));
        self.stage_before_lending(job, since_ms, &ends) == Stage::Workers
    }

    /// A new reservation of parts with the age of its shortage, which then outlasts the job that has waited first.
    pub(super) fn backdated(&self, reservation: &PlannedReservation) -> Option<Reservation> {
        if !reservation.has_only_parts() || !self.follows_age(&reservation.holder) {
            return None;
        }

        let prospect = self.pool_prospect(reservation.holder.requirements)?;
        let began_ms = self.shortage_began_ms(reservation)?;
        Some(Reservation {
            since_ms: began_ms.max(prospect.delivered_ms),
            ..reservation.to_stored()
        })
    }
}
