//! Records that a job needs a share or S3, so that it avoids the workers on which that has a fault.

use std::sync::Arc;

use proto::v1::AttemptKey;

use crate::{Feature, apply::Transition, job::JobSettings};

impl Transition<'_> {
    /// Adds to a job the need for which a session returns one of its attempts.
    pub(super) fn learn_need(&mut self, session: u64, key: &AttemptKey, need: &str) {
        let is_named = !need.is_empty() && self.state.has(Feature::WorkerHealth);
        if !is_named || !self.state.holds(session, key) {
            return;
        }
        let Some(job) = self.state.jobs.get(key.job_id) else {
            return;
        };

        let need = proto::faults::line(need);
        let requirements = &job.settings.requirements;
        if requirements.has_need(&need) {
            return;
        }

        let settings = JobSettings {
            requirements: Arc::new(requirements.with_need(need)),
            ..JobSettings::clone(&job.settings)
        };
        self.replace_settings(key.job_id, settings);
    }
}
