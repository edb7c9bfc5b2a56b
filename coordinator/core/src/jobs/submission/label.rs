//! Constraints on the features of workers.

use proto::{internal::JobSubmission, v1::Constraint};

/// Keeps a job from workers that lack the feature with this label.
pub(crate) fn require_label(job: &mut JobSubmission, label: &str) {
    let is_on = Constraint {
        label: label.to_owned(),
        values: vec!["on".to_owned()],
        ..Constraint::default()
    };
    if !job.constraints.contains(&is_on) {
        job.constraints.push(is_on);
    }
}
