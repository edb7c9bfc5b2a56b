//! The invariants of limits: under a spent budget only children of running tasks start, while its allowance lasts (B2), a
//! job at its cost limit stops (B3), and pools keep their shared limit (B4).

use std::collections::BTreeMap;

use proto::{internal::command::Command, v1};
use scheduler::{Event, Feature, State};
use worker_core::Key;

use super::Oracle;
use crate::figures::Figures;

/// The labels that tell the oracle a job's cost limit, and the attempt that has submitted it.
pub(crate) const MAX_COST_LABEL: &str = "max-cost";
pub(crate) const PARENT_LABEL: &str = "submitted-by";
/// The limit that all growing pools share.
pub(crate) const SHARED_CPUS: u32 = 6;
/// The log time for which spending may go unnoticed.
const LAG_MS: u64 = 1_000;

#[derive(Debug, Default)]
pub(super) struct Limits {
    /// By budget: the log time since which its true spending has been at its limit.
    spent_since_ms: BTreeMap<String, u64>,
    /// The cost limits that users have changed since the submit.
    max_costs: BTreeMap<u64, u64>,
}

impl Oracle {
    /// Checks the grants of an entry that has been applied, while the ledger still describes the state `before` it.
    pub(super) fn check_grants(
        &mut self,
        before: &State,
        accepted: &[&Command],
        events: &[Event],
        figures: &mut Figures,
    ) {
        let spent = self.spent_budgets(before, accepted);
        for event in events {
            let Event::Granted { key, .. } = event else {
                continue;
            };
            for budget in &spent {
                let job = self.state.job(key.job_id);
                let Some(job) = job.filter(|job| covers(budget, &job.owner, &job.queue)) else {
                    continue;
                };
                let parent = job.labels.get(PARENT_LABEL);
                let has_running_parent = parent.is_some_and(|parent| self.runs(parent, events));
                if has_running_parent && !has_used_allowance(before, &budget.name) {
                    figures.exempt_grants += 1;
                } else {
                    self.violated(
                        "B2",
                        format!("a task of job {} starts in spite of {budget:?}", job.id),
                    );
                }
            }
        }
    }

    /// Whether the task of the attempt named `parent` had a lease before an entry, or has got one by its `events`.
    fn runs(&self, parent: &str, events: &[Event]) -> bool {
        let granted = events.iter().filter_map(|event| match event {
            Event::Granted { key, .. } => Some(Key::from(*key)),
            _ => None,
        });
        let mut leased = self.ledger.attempts.keys().copied().chain(granted);

        leased.any(|key| {
            if !self.state.has(Feature::BoundedOverruns) {
                key.to_string() == parent
            } else if self.state.nodes_of(key.job) > 0 {
                parent.starts_with(&format!("{}.", key.job))
            } else {
                parent.starts_with(&format!("{}.{}.", key.job, key.ordinal))
            }
        })
    }

    /// The budgets that the rules must have known to be spent throughout an entry.
    fn spent_budgets(&mut self, before: &State, accepted: &[&Command]) -> Vec<v1::Budget> {
        let is_spent = |budget: &v1::Budget| budget.spent_nanos >= budget.limit_nanos;
        let mut spent = self.ledger.charged.as_ref().unwrap_or(before).budgets();
        spent.retain(|budget| {
            is_spent(budget)
                && !accepted
                    .iter()
                    .any(|command| changes(command, &budget.name))
        });
        let since_ms = &mut self.limits.spent_since_ms;
        since_ms.retain(|name, _| spent.iter().any(|budget| budget.name == *name));
        // A late report may show that an attempt ran for less time than the log has seen.
        let may_shrink = accepted
            .iter()
            .any(|command| matches!(command, Command::WorkerReport(_)));
        spent.retain(|budget| {
            let due_ms = *since_ms
                .entry(budget.name.clone())
                .or_insert(before.time_ms())
                + LAG_MS;
            (due_ms < self.state.time_ms() && !may_shrink)
                || before.budget(&budget.name).as_ref().is_some_and(is_spent)
        });
        spent
    }

    /// Checks the attempts and machines that an entry leaves running.
    pub(super) fn check_limits(&mut self, accepted: &[&Command], figures: &mut Figures) {
        for command in accepted {
            match command {
                Command::SetJob(set) => self
                    .limits
                    .max_costs
                    .extend(set.max_cost_nanos.map(|most| (set.job_id, most))),
                Command::RetireMachine(retire) if retire.reason.ends_with("needs its place") => {
                    figures.displaced += 1;
                }
                Command::StartMachines(start) => {
                    let cpu_milli = self
                        .state
                        .pool(&start.pool)
                        .map_or(0, |pool| pool.shared_cpu_milli);
                    if cpu_milli > u64::from(SHARED_CPUS) * 1_000
                        && self.state.next_machine() > start.first
                    {
                        self.violated(
                            "B4",
                            format!(
                                "pool {} has grown to {cpu_milli} thousandths of a CPU",
                                start.pool
                            ),
                        );
                    }
                }
                _ => {}
            }
        }
        let running = self
            .ledger
            .attempts
            .keys()
            .filter(|key| !self.stopping.contains(key));
        let costly = running
            .filter_map(|key| self.state.job(key.job))
            .find(|job| {
                let asked = || job.labels.get(MAX_COST_LABEL)?.parse().ok();
                let limit = self.limits.max_costs.get(&job.id).copied().or_else(asked);
                limit > Some(0) && job.cost_nanos >= limit
            });
        if let Some(job) = costly {
            self.violated(
                "B3",
                format!("job {} runs on at a cost of {:?}", job.id, job.cost_nanos),
            );
        }
    }
}

/// Whether a budget applies to an owner's jobs in a queue.
pub(crate) fn covers(budget: &v1::Budget, owner: &str, queue: &str) -> bool {
    ["", owner].contains(&&*budget.owner) && ["", queue].contains(&&*budget.queue)
}

/// Whether a budget is spent, and so is its allowance.
fn has_used_allowance(state: &State, name: &str) -> bool {
    let Some(budget) = state.budget(name) else {
        return false;
    };

    budget.spent_nanos >= budget.limit_nanos
        && budget
            .allowance_nanos
            .is_some_and(|nanos| budget.allowance_spent_nanos >= nanos)
}

pub(super) fn changes(command: &Command, budget: &str) -> bool {
    match command {
        Command::SetBudget(set) => set.name == budget,
        Command::DeleteBudget(delete) => delete.name == budget,
        command => matches!(command, Command::EndDelays(_)),
    }
}
