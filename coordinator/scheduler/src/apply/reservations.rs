//! Reservations of capacity for jobs that fit nowhere now. They are replicated, so that a new leader keeps them.

use std::sync::Arc;

use proto::internal::{ChangeReservations, Reservation, Reserve, command::Command, reserve};

use super::Transition;
use crate::{
    Feature, Outcome, State, job::Job, resources::session::Session,
    sharing::reservations::QueueReservation,
};

/// Whether a command stores a reservation with the mark of [`Feature::LimitsForPools`].
pub(super) fn keeps_limits_for_pool(command: &Command) -> bool {
    let Command::ChangeReservations(change) = command else {
        return false;
    };

    let mut reservations = change.moved.iter().chain(&change.added);
    reservations.any(|reservation| reservation.is_for_pool)
}

impl State {
    /// Adds a reservation behind all others, in place of any that its job has.
    pub(crate) fn add_reservation(&mut self, mut reservation: Reservation) {
        self.release_reservation(reservation.job_id);

        reservation.sessions.sort_unstable();
        reservation.since_ms = self.time_ms;
        Arc::make_mut(&mut self.reservations).push(reservation);
    }

    pub(crate) fn release_reservation(&mut self, job: u64) {
        Arc::make_mut(&mut self.reservations).retain(|one| one.job_id != job);
    }

    /// Sets a queue's reservation, or releases it if it names no session. Returns whether that took effect.
    fn set_legacy_queue_reservation(&mut self, asked: &reserve::Reservation) -> bool {
        let is_valid = self.is_valid_queue_reservation(asked);
        let Some(queue) = self.queues.get_mut(asked.queue.as_str()) else {
            return false;
        };

        if asked.sessions.is_empty() {
            let released = queue.reservation.take();
            return released.is_some();
        }
        if !is_valid {
            return false;
        }

        queue.reservation = Some(QueueReservation {
            job: asked.job_id,
            sessions: asked.sessions.as_slice().into(),
        });
        true
    }

    /// Whether a reservation's job may start, and all its sessions take tasks.
    fn is_valid_queue_reservation(&self, asked: &reserve::Reservation) -> bool {
        let job = self.jobs.get(asked.job_id);
        let mut sessions = asked.sessions.iter().map(|id| self.sessions.get(id));

        job.is_some_and(Job::startable)
            && sessions.all(|session| session.is_some_and(Session::accepts))
    }
}

impl Transition<'_> {
    /// Releases, replaces and adds reservations, without any check. A reservation gives no right that `apply` enforces,
    /// so a stale one is left to the next plan.
    pub fn change_reservations(&mut self, change: &ChangeReservations) -> Outcome {
        let ChangeReservations {
            released,
            moved,
            added,
        } = change;

        for job in released {
            self.state.release_reservation(*job);
        }

        // A moved reservation keeps its place in the order.
        for stored in Arc::make_mut(&mut self.state.reservations) {
            if let Some(new) = moved.iter().find(|new| new.job_id == stored.job_id) {
                stored.clone_from(new);
            }
        }

        for reservation in added {
            self.state.add_reservation(reservation.clone());
        }
        Outcome::Count((released.len() + moved.len() + added.len()) as u32)
    }

    /// Sets or releases the reservations of queues, which exist only before [`Feature::Reservations`].
    pub fn reserve(&mut self, reserve: &Reserve) -> Outcome {
        if self.state.has(Feature::Reservations) {
            return Outcome::Count(0);
        }

        let mut count = 0;
        for asked in &reserve.reservations {
            if self.state.set_legacy_queue_reservation(asked) {
                count += 1;
            }
        }
        Outcome::Count(count)
    }
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use proto::internal::{reserve, state_header};

    #[test]
    fn one_worker_is_written_as_by_releases_that_know_no_more() {
        let asked = |sessions| {
            reserve::Reservation {
                queue: "q".to_owned(),
                job_id: 7,
                sessions,
            }
            .encode_to_vec()
        };
        assert_eq!(asked(vec![300]), [0x0a, 1, b'q', 0x10, 7, 0x18, 0xac, 2]);
        assert_eq!(asked(Vec::new()), [0x0a, 1, b'q', 0x10, 7]);
        let kept = state_header::Reservation {
            job_id: 7,
            sessions: vec![300],
        };
        assert_eq!(kept.encode_to_vec(), [0x08, 7, 0x10, 0xac, 2]);
    }
}
