//! Cordons. They belong to a worker's name, and can be set and lifted while the worker is lost.

use proto::{ErrorReason, internal::SetCordon, workers::END_DRAIN_HINT};

use super::worker_not_found;
use crate::{
    Outcome, Rejection, State,
    apply::{Transition, cancel::cut},
    limits,
    resources::session::Health,
};

impl State {
    pub(crate) fn admit_cordon(&self, set: &SetCordon) -> Result<(), Rejection> {
        let worker = set.worker.as_str();
        let session = self.sessions.of_worker(worker).map(|(_, session)| session);
        let is_cordoned = match (session, self.absences.get(worker)) {
            (Some(session), _) => session.cordoned.is_some(),
            (None, Some(absence)) => absence.cordoned.is_some(),
            (None, None) => return Err(worker_not_found(worker)),
        };

        if !set.cordoned && session.is_some_and(|session| session.draining.is_some()) {
            let message = format!("worker `{worker}` is draining, which can't be undone");
            return Err(
                Rejection::conflict(ErrorReason::WorkerDraining, message).hint(END_DRAIN_HINT)
            );
        }
        if set.cordoned && !is_cordoned {
            self.admit_another_cordon()?;
        }
        Ok(())
    }

    /// Bounds the cordons. One that was accepted is never dropped for lack of room.
    fn admit_another_cordon(&self) -> Result<(), Rejection> {
        let count = self.absences.cordon_count();
        if count < limits::LOST_CORDONS {
            return Ok(());
        }

        let message = format!("{count} lost workers are cordoned, which is the limit");
        Err(
            Rejection::exhausted(ErrorReason::TooManyCordons, "name", message)
                .hint("uncordon those that won't return; `millgrid worker ls` lists them"),
        )
    }
}

impl Transition<'_> {
    /// Cordons a worker, or lifts its cordon, quarantine and pauses. A worker that is cordoned already keeps its reason.
    pub fn set_cordon(&mut self, set: &SetCordon) -> Outcome {
        let reason = cut(&set.reason, limits::REASON_BYTES);
        if !set.cordoned {
            self.lift_pauses(&set.worker);
        }

        if let Some(mut absence) = self.state.absences.remove(&set.worker) {
            let reason = absence.cordoned.unwrap_or_else(|| reason.to_owned());
            absence.cordoned = set.cordoned.then_some(reason);
            self.state.absences.insert(absence);
            return Outcome::Worker(set.worker.clone());
        }

        let id = self.state.live_session_id(&set.worker);
        let session = self.state.live_session_mut(id);
        if set.cordoned {
            session.cordoned.get_or_insert_with(|| reason.into());
        } else {
            session.cordoned = None;
            session.health = Health::default();
            self.state.sessions.cancel_review(id);
        }

        self.announce_session_change(id);
        Outcome::Worker(set.worker.clone())
    }
}
