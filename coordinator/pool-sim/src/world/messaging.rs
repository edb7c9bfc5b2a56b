//! The exchange of messages between workers and the leader.

use std::collections::btree_map::Entry;

use coordinator_core::CallId;
use proto::v1::{AttemptKey, Cause};

use super::{BEGIN_MS, Event, World};
use crate::{
    leader::LeaderOutput,
    machine::{Machine, key},
};

impl World<'_> {
    /// Lets workers report and the leader answer, until both have nothing more to say.
    pub(super) fn settle(&mut self) {
        loop {
            for number in std::mem::take(&mut self.reporting) {
                let report = self.machines.get_mut(&number).and_then(Machine::report);
                report
                    .into_iter()
                    .for_each(|report| self.leader.step(report));
            }
            let told = self.leader.settle();
            if told.is_empty() {
                return;
            }
            // A task may be granted by the entry that accepts its job.
            let (accepted, others): (Vec<LeaderOutput>, Vec<LeaderOutput>) = told
                .into_iter()
                .partition(|told| matches!(told, LeaderOutput::Accepted(..)));
            accepted
                .into_iter()
                .chain(others)
                .for_each(|told| self.hear(told));
        }
    }

    fn hear(&mut self, told: LeaderOutput) {
        match told {
            LeaderOutput::Instructed(call, grants, kills) => self.instructed(call, &grants, &kills),
            LeaderOutput::Opened(call, session) => {
                let Some(machine) = self.machine_of(call) else {
                    return;
                };
                machine.opened(session);
                machine
                    .notice()
                    .into_iter()
                    .for_each(|notice| self.leader.step(notice));
                self.reporting.extend(self.streams.get(&call));
            }
            LeaderOutput::Over(call) => {
                if let Some(machine) = self.machine_of(call) {
                    machine.forget_session();
                }
            }
            LeaderOutput::Accepted(call, job) => {
                if let Some(Some(place)) = self.asked.get(&call) {
                    self.jobs.insert(job, *place);
                }
            }
            LeaderOutput::Finished(call, refused) => {
                if let Some(number) = self.streams.remove(&call) {
                    self.disconnected(number, call);
                } else if self.asked.remove(&call).is_some() {
                    self.refused = self.refused.take().or(refused);
                }
            }
            LeaderOutput::Fleet(orders) => orders.into_iter().for_each(|order| self.ordered(order)),
        }
    }

    fn machine_of(&mut self, call: CallId) -> Option<&mut Machine> {
        self.machines.get_mut(self.streams.get(&call)?)
    }

    fn instructed(&mut self, call: CallId, grants: &[AttemptKey], kills: &[AttemptKey]) {
        let Some(number) = self.streams.get(&call).copied() else {
            return;
        };
        for grant in grants {
            let Some(job) = self.job(grant.job_id) else {
                continue;
            };
            let Some(machine) = self.machines.get_mut(&number) else {
                return;
            };
            let Entry::Vacant(attempt) = machine.running.entry(key(grant)) else {
                continue;
            };
            attempt.insert(self.now_ms);
            if grant.attempt == 1 {
                self.outcome
                    .waits_ms
                    .push(self.now_ms - BEGIN_MS - job.submit_ms);
            }
            self.progress_ms = self.now_ms;
            self.after(job.run_ms, Event::End(number, key(grant)));
        }
        // Nothing is cancelled here, so every kill is an eviction.
        for kill in kills {
            let Some(start_ms) = self
                .machines
                .get(&number)
                .and_then(|machine| machine.running.get(&key(kill)))
            else {
                continue;
            };
            let cpu_milli = self.job(kill.job_id).map_or(0, |job| job.cpu_milli);
            self.outcome.evictions += 1;
            self.outcome.evicted_cpu_ms +=
                (self.now_ms - start_ms).saturating_mul(cpu_milli) / 1_000;
            self.end(number, key(kill), Cause::Preempted, 0);
        }
    }
}
