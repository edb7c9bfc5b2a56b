//! The progress of the latest webhooks, which tells an owner why a message didn't arrive.

use imbl::{OrdMap, OrdSet};
use proto::{
    internal::state_outbox::Delivery,
    v1::{Destination, WebhookStatus},
};

use crate::{State, limits};

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Deliveries {
    /// The position of each job's latest end, and its status.
    by_job: OrdMap<u64, (u64, WebhookStatus)>,
    /// Derived: the position and the job of each.
    by_age: OrdSet<(u64, u64)>,
}

impl Deliveries {
    /// Records the status of a job's end, unless the job has ended again since.
    pub fn record(&mut self, job: u64, position: u64, status: &WebhookStatus) {
        if self
            .by_job
            .get(&job)
            .is_some_and(|(latest, _)| *latest > position)
        {
            return;
        }
        let detail = status.detail[..status
            .detail
            .floor_char_boundary(limits::WEBHOOK_DETAIL_BYTES)]
            .to_owned();
        if let Some((former, _)) = self.by_job.insert(
            job,
            (
                position,
                WebhookStatus {
                    state: status.state,
                    detail,
                },
            ),
        ) {
            self.by_age.remove(&(former, job));
        }
        self.by_age.insert((position, job));
        if self.by_age.len() > limits::WEBHOOK_STATUSES
            && let Some((_, oldest)) = self.by_age.remove_min()
        {
            self.by_job.remove(&oldest);
        }
    }

    pub fn messages(&self) -> impl Iterator<Item = Delivery> + '_ {
        let deliveries = self.by_job.iter();
        deliveries.map(|(job, (position, status))| Delivery {
            job: *job,
            position: *position,
            status: Some(status.clone()),
        })
    }
}

impl State {
    /// Whether a job's webhook waits, and its sender has not reported on it yet.
    pub(crate) fn awaits_webhook(&self, job: u64) -> bool {
        let outbox = self.outbox(Destination::Webhooks);
        let delivery = outbox.deliveries.by_job.get(&job);
        delivery
            .is_some_and(|(position, status)| outbox.holds(*position) && status.detail.is_empty())
    }

    /// The status of an ended job's webhook, if it is still kept. The job may be in the history.
    pub fn webhook_status(&self, job: u64) -> Option<WebhookStatus> {
        let (_, status) = self
            .outbox(Destination::Webhooks)
            .deliveries
            .by_job
            .get(&job)?;
        self.job_has_ended(job).then(|| status.clone())
    }
}
