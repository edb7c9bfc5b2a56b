//! Reservations of capacity for jobs that fit nowhere now. They are replicated, so that a new leader keeps them.

use proto::internal::Reserve;

use super::Step;
use crate::{Outcome, job::Job, queue::Reservation, session::Session};

impl Step<'_> {
    pub fn reserve(&mut self, reserve: &Reserve) -> Outcome {
        let mut count = 0;
        for asked in &reserve.reservations {
            let good = self.state.jobs.get(asked.job_id).is_some_and(Job::startable)
                && asked.sessions.iter().all(|id| self.state.sessions.get(id).is_some_and(Session::accepts));
            let Some(queue) = self.state.queues.get_mut(asked.queue.as_str()) else { continue };
            if asked.sessions.is_empty() {
                count += u32::from(queue.reservation.take().is_some());
            } else if good {
                queue.reservation = Some(Reservation { job: asked.job_id, sessions: asked.sessions.as_slice().into() });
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
        let asked = |sessions| reserve::Reservation { queue: "q".to_owned(), job_id: 7, sessions }.encode_to_vec();
        assert_eq!(asked(vec![300]), [0x0a, 1, b'q', 0x10, 7, 0x18, 0xac, 2]);
        assert_eq!(asked(Vec::new()), [0x0a, 1, b'q', 0x10, 7]);
        let kept = state_header::Reservation { job_id: 7, sessions: vec![300] };
        assert_eq!(kept.encode_to_vec(), [0x08, 7, 0x10, 0xac, 2]);
    }
}
