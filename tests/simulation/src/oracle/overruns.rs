//! The tasks that start under a spent budget are stopped once they have cost a tenth of its limit (B5).
//!
//! The oracle adds up their cost from its own ledger, and doesn't look at the allowance that the rules keep.

use std::collections::BTreeSet;

use proto::{internal::command::Command, v1::Budget};
use scheduler::{Event, Feature, State};
use worker_core::Key;

use super::{
    Oracle,
    budgets::{changes, covers},
};
use crate::figures::Figures;

/// The log time within which the rules must notice that an allowance is used up.
const LAG_MS: u64 = 3_000;

/// The spending of the attempts that were granted after a budget had reached its limit.
#[derive(Debug, Default)]
pub(super) struct Overrun {
    attempts: BTreeSet<Key>,
    cost_nanos: f64,
    /// The log time at which their cost reached the allowance.
    used_up_ms: Option<u64>,
}

impl Oracle {
    /// Charges the time since the last entry, while the ledger still describes the state `before` the new one.
    pub(super) fn charge_overruns(&mut self, before: &State) {
        let span_ms = (self.state.time_ms() - before.time_ms()) as f64;

        for overrun in self.overruns.values_mut() {
            let rates = overrun.attempts.iter().map(|key| self.ledger.rate_of(key));
            overrun.cost_nanos += rates.sum::<f64>() * span_ms;
        }
    }

    /// Checks the attempts that an entry leaves running under spent budgets.
    pub(super) fn check_overruns(
        &mut self,
        accepted: &[&Command],
        events: &[Event],
        figures: &mut Figures,
    ) {
        if !self.promises("B5", Feature::BoundedOverruns) {
            return;
        }

        for event in events {
            if let Event::KillAsked { key, .. } = event {
                figures.budget_stops += u64::from(self.state.stopping_budget(key).is_some());
            }
        }

        let mut earlier = std::mem::take(&mut self.overruns);
        for budget in self.state.budgets() {
            if budget.spent_nanos < budget.limit_nanos {
                continue;
            }

            // The count begins after the entry that has spent or changed the budget.
            let is_changed = accepted
                .iter()
                .any(|command| changes(command, &budget.name));
            let overrun = match earlier.remove(&budget.name).filter(|_| !is_changed) {
                Some(overrun) => self.follow_overrun(&budget, overrun, events, figures),
                None => Overrun::default(),
            };
            self.overruns.insert(budget.name, overrun);
        }
    }

    fn follow_overrun(
        &mut self,
        budget: &Budget,
        mut overrun: Overrun,
        events: &[Event],
        figures: &mut Figures,
    ) -> Overrun {
        for event in events {
            if let Event::Granted { key, .. } = event
                && let Some((owner, queue)) = self.state.whose(key.job_id)
                && covers(budget, owner, queue)
            {
                overrun.attempts.insert((*key).into());
            }
        }
        overrun
            .attempts
            .retain(|key| self.ledger.attempts.contains_key(key));

        let now_ms = self.state.time_ms();
        if overrun.used_up_ms.is_none() && overrun.cost_nanos > (budget.limit_nanos / 10) as f64 {
            overrun.used_up_ms = Some(now_ms);
            figures.used_up_allowances += 1;
        }

        let is_overdue = overrun
            .used_up_ms
            .is_some_and(|at_ms| now_ms > at_ms + LAG_MS);
        if is_overdue && let Some(key) = overrun.attempts.difference(&self.stopping).next() {
            let detail = format!(
                "{key} runs on, although such tasks have cost {:.0} beyond {budget:?}",
                overrun.cost_nanos
            );
            self.violated("B5", detail);
        }
        overrun
    }
}
