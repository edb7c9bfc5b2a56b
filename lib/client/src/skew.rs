//! Keeps a job from a grid that would run it without one of its fields.

use std::{borrow::Borrow, sync::atomic::Ordering};

use proto::{
    skew::NewField,
    v1::{GetHistoryRequest, JobSpec},
};
use tonic::Code;

use crate::{Answer, Error, Jobs};

impl Jobs<'_> {
    /// Refuses jobs with a field that some coordinator doesn't know. The grid is asked only for a field that is newer
    /// than the rules it was last seen to follow.
    pub(crate) async fn check_fields(self, specs: &[impl Borrow<JobSpec>]) -> Result<(), Error> {
        self.check_field(newest_field(specs)).await
    }

    pub(crate) async fn check_field(self, field: Option<NewField>) -> Result<(), Error> {
        let Some(field) = field else { return Ok(()) };
        if field.rules <= self.grid.rules.load(Ordering::Relaxed) {
            return Ok(());
        }
        let followed = self.history(GetHistoryRequest {}).await?.rules_version;
        self.grid.rules.fetch_max(followed, Ordering::Relaxed);
        let Some(message) = field.problem(followed) else {
            return Ok(());
        };
        Err(Error::Refused(Box::new(Answer {
            code: Code::FailedPrecondition,
            reason: NewField::REASON.to_owned(),
            message,
            hint: NewField::HINT.to_owned(),
            field: field.name.to_owned(),
            request_id: String::new(),
            retry_after: None,
        })))
    }
}

fn newest_field(specs: &[impl Borrow<JobSpec>]) -> Option<NewField> {
    specs
        .iter()
        .filter_map(|spec| NewField::of(spec.borrow()))
        .max_by_key(|field| field.rules)
}
