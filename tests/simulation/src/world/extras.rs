//! Removals, requeues, stall limits and the outbox, which some seeds have on top of the mixed workload, and the hook of
//! module `features`.

use std::collections::BTreeSet;

use coordinator_core::{Delivery, Input};
use proto::{
    internal::call_request::Request,
    v1::{Destination, RemoveJobRequest, SubmitJobRequest, WebhookState, WebhookStatus},
};

use super::World;
use crate::{
    features::{self, RequestContext},
    oracle::outbox::{EVENTS_LABEL, WEBHOOK_LABEL},
    plant::Plant,
};

/// Every second seed has the extras, except with a planted bug: none needs them, and they would dilute the search.
pub(super) fn are_in(seed: u64, plant: Option<Plant>) -> bool {
    seed.is_multiple_of(2) && plant.is_none()
}

/// In three of five seeds, one destination is down.
pub(super) fn stalled_in(seed: u64) -> Option<Destination> {
    Destination::ALL.get((seed % 5) as usize).copied()
}

impl World {
    /// Lets the operation that a client has just made up use multi-node jobs, preemption and schedules.
    pub(super) fn add_features(&mut self, client: usize) {
        let one = &mut self.clients[client];
        let Some(operation) = one.operation.as_mut().filter(|_| self.has_features) else {
            return;
        };
        let in_zone = self
            .workers
            .iter()
            .filter(|worker| worker.pool.is_none() && worker.zone == Some(super::ZONES[0]));
        let most_nodes = in_zone
            .map(|worker| &worker.name)
            .collect::<BTreeSet<_>>()
            .len() as u64;
        let occasion = RequestContext {
            client: &one.name,
            number: operation.number,
            most_nodes,
            now_us: self.now_us,
        };
        features::add(&mut operation.request, &occasion, &mut self.random);
    }

    /// Changes the operation that a client has just made up.
    pub(super) fn add_extras(&mut self, client: usize) {
        let Some(operation) = self.clients[client]
            .operation
            .as_mut()
            .filter(|_| self.has_extras)
        else {
            return;
        };
        match &mut operation.request {
            Request::GetJob(read) if self.random.chance(100) => {
                let request_id = format!("removal-{client}-{}", operation.number);
                operation.request = Request::RemoveJob(RemoveJobRequest {
                    request_id,
                    job_id: read.job_id,
                });
            }
            Request::CancelJob(cancel) => {
                cancel.only_unstarted =
                    !cancel.cascade && cancel.grace.is_none() && operation.number.is_multiple_of(3)
            }
            Request::SubmitJob(SubmitJobRequest {
                spec: Some(spec), ..
            }) => {
                spec.labels
                    .insert(EVENTS_LABEL.to_owned(), "tasks".to_owned());
                if self.oracle.state.has(scheduler::Feature::Destinations)
                    && self.random.chance(300)
                {
                    spec.webhook = "file:hook".to_owned();
                    spec.labels
                        .insert(WEBHOOK_LABEL.to_owned(), "yes".to_owned());
                }
                if self.oracle.state.has(scheduler::Feature::Stalls)
                    && operation.number.is_multiple_of(2)
                {
                    spec.stall = Some(super::stalls::LIMIT);
                }
                if !spec.at_most_once && spec.total_time_limit.is_none() && self.random.chance(500)
                {
                    spec.requeue_exit = self.random.between(1, 5) as u32;
                }
            }
            _ => {}
        }
    }

    /// Now and then a member that believes that it leads sends the oldest ends of its outboxes.
    pub(super) fn send_ends(&mut self, member: usize) {
        let Some(process) = self.members[member]
            .process
            .as_ref()
            .filter(|_| self.has_extras)
        else {
            return;
        };
        if !process.core.leads() || !self.random.chance(100) {
            return;
        }
        // If the stalled destination held up a job or another destination, the run would never end.
        if self.peaceful && self.outboxes_are_empty(self.stalled) && self.over() {
            self.stalled = None;
        }
        let mut deliveries = Vec::new();
        for destination in Destination::ALL
            .into_iter()
            .filter(|one| Some(*one) != self.stalled)
        {
            let state = process.core.state();
            let mut failed_jobs = BTreeSet::new();

            for (position, notice) in state.outbox(destination).since(0).take(20) {
                let mut fails = destination == Destination::Webhooks && self.random.chance(500);
                if let scheduler::Notice::End(end) = notice {
                    // A job's later ends wait for its earlier ones.
                    fails |= failed_jobs.contains(&end.job);
                    if fails {
                        failed_jobs.insert(end.job);
                    } else {
                        self.oracle
                            .sent(state, destination, position, end, &mut self.figures);
                    }
                }
                deliveries.push(delivery(destination, position, fails));
            }
        }
        for delivery in deliveries {
            self.members[member].tell_core(Input::Delivery(delivery), self.now_us);
        }
    }

    pub(crate) fn outboxes_are_empty(&self, except: Option<Destination>) -> bool {
        Destination::ALL
            .into_iter()
            .all(|one| Some(one) == except || self.oracle.state.outbox(one).waiting() == 0)
    }
}

fn delivery(destination: Destination, position: u64, fails: bool) -> Delivery {
    if destination != Destination::Webhooks {
        return Delivery::Sent {
            destination,
            positions: vec![position],
        };
    }
    let state = if fails {
        WebhookState::Pending
    } else {
        WebhookState::Delivered
    };
    Delivery::Webhook {
        position,
        status: WebhookStatus {
            state: state.into(),
            detail: String::new(),
        },
    }
}
