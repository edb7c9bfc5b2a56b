//! Reservations of capacity for jobs that fit nowhere now. They are replicated, so that a new leader keeps them.

use std::sync::Arc;

use proto::internal::{ChangeReservations, Reservation, Reserve};

use super::Transition;
use crate::{
    Feature, Outcome, State, job::Job, resources::session::Session,
    sharing::reservations::QueueReservation,
};

impl State {
    /// Adds a reservation behind all others, in place of any that its job has.
    pub(crate) fn add_reservation(&mut self, mut reservation: Reservation) {
        self.release_reservation(reservation.job_id);
        reservation.sessions.sort_unstable();
        Arc::make_mut(&mut self.reservations).push(Reservation {
            since_ms: self.time_ms,
            ..reservation
        });
    }

    pub(crate) fn release_reservation(&mut self, job: u64) {
        Arc::make_mut(&mut self.reservations).retain(|one| one.job_id != job);
    }
}

impl Transition<'_> {
    /// A reservation gives no right that `apply` enforces, so a stale one is left to the next plan.
    pub fn change_reservations(&mut self, change: &ChangeReservations) -> Outcome {
        change
            .released
            .iter()
            .for_each(|job| self.state.release_reservation(*job));
        for stored in Arc::make_mut(&mut self.state.reservations) {
            if let Some(moved) = change
                .moved
                .iter()
                .find(|moved| moved.job_id == stored.job_id)
            {
                stored.clone_from(moved);
            }
        }
        change
            .added
            .iter()
            .for_each(|added| self.state.add_reservation(added.clone()));
        Outcome::Count((change.released.len() + change.moved.len() + change.added.len()) as u32)
    }

    pub fn reserve(&mut self, reserve: &Reserve) -> Outcome {
        if self.state.has(Feature::Reservations) {
            return Outcome::Count(0);
        }
        let mut count = 0;
        for asked in &reserve.reservations {
            let good = self
                .state
                .jobs
                .get(asked.job_id)
                .is_some_and(Job::startable)
                && asked
                    .sessions
                    .iter()
                    .all(|id| self.state.sessions.get(id).is_some_and(Session::accepts));
            let Some(queue) = self.state.queues.get_mut(asked.queue.as_str()) else {
                continue;
            };
            if asked.sessions.is_empty() {
                count += u32::from(queue.reservation.take().is_some());
            } else if good {
                queue.reservation = Some(QueueReservation {
                    job: asked.job_id,
                    sessions: asked.sessions.as_slice().into(),
                });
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
