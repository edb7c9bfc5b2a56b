//! The invariants of preemption: no eviction takes a queue below its guarantee (P1), only tasks that may be evicted are (P2),
//! and an eviction never fails its task (P3).

use std::collections::BTreeSet;

use proto::{
    internal::{Entry, command::Command},
    v1::{AttemptKey, Cause},
};
use scheduler::{End, Event, Instruction};
use worker_core::Key;

use super::Oracle;
use crate::{
    features::{GUARANTEE, GUARDED},
    figures::Figures,
};

impl Oracle {
    /// Checks the evictions of an entry that has been applied.
    pub(super) fn check_evictions(
        &mut self,
        entry: &Entry,
        events: &[Event],
        figures: &mut Figures,
    ) {
        // Other commands of the entry may have stopped tasks too, after the eviction was decided.
        let mut queues = BTreeSet::new();
        let mut others = 0;
        for event in events {
            match event {
                // A second request only shortens the grace.
                Event::KillAsked { key, .. } if !self.stopping.insert((*key).into()) => {}
                Event::KillAsked {
                    key,
                    cause: Cause::Preempted,
                    ..
                } => {
                    let terms = self
                        .state
                        .submission(key.job_id)
                        .map(|job| job.terms)
                        .unwrap_or_default();
                    if terms.at_most_once {
                        self.violated(
                            "P2",
                            format!("{} may run at most once, and is requeued", Key::from(*key)),
                        );
                    }
                    let is_eviction = self.state.max_grace_ms(key).is_some()
                        && self.state.stopping_budget(key).is_none();
                    if is_eviction {
                        figures.evictions += 1;
                        queues.insert(self.queue_of(key));
                    } else {
                        others += 1;
                    }
                }
                Event::AttemptEnded {
                    key,
                    cause: Cause::Preempted,
                    end: End::Failed,
                    ..
                } if self.nodes(key.job_id) == 0 => {
                    self.violated(
                        "P3",
                        format!("{} was evicted, and its task failed", Key::from(*key)),
                    );
                }
                Event::KillAsked { .. }
                | Event::AttemptEnded { .. }
                | Event::AttemptReturned { .. } => others += 1,
                _ => {}
            }
        }
        for command in entry
            .commands
            .iter()
            .filter_map(|command| command.command.as_ref())
        {
            match command {
                Command::SetQueue(set) => _ = queues.remove(&set.name),
                Command::WorkerReport(report) => {
                    others += report
                        .report
                        .as_ref()
                        .map_or(0, |one| one.items.len() as u64)
                }
                _ => {}
            }
        }
        queues
            .iter()
            .for_each(|queue| self.check_victims_queue(queue, others));
    }

    fn check_victims_queue(&mut self, name: &str, others: u64) {
        let queue = self.state.queue(name).unwrap_or_default();
        if !queue
            .preemption
            .is_some_and(|preemption| preemption.preemptible)
        {
            self.violated(
                "P2",
                format!("a task of queue `{name}` is evicted, which isn't preemptible"),
            );
        }
        let guarantee = if name == GUARDED {
            GUARANTEE
        } else {
            queue.guarantee.unwrap_or_default().running
        };
        let mut running = BTreeSet::new();
        let mut stopping = BTreeSet::new();
        for instruction in self
            .state
            .sessions()
            .flat_map(|session| self.state.instructions_of(session.id))
        {
            match instruction {
                Instruction::Grant {
                    key, ahead: false, ..
                } if self.queue_of(&key) == name => {
                    running.insert(Key::from(key));
                }
                Instruction::Kill { key, .. } => _ = stopping.insert(Key::from(key)),
                _ => {}
            }
        }
        let staying = running.difference(&stopping).count() as u64;
        if staying + others < guarantee {
            self.violated(
                "P1",
                format!("an eviction leaves queue `{name}` {staying} tasks of its {guarantee}"),
            );
        }
    }

    fn queue_of(&self, key: &AttemptKey) -> String {
        self.state
            .job(key.job_id)
            .map(|job| job.queue)
            .unwrap_or_default()
    }
}
