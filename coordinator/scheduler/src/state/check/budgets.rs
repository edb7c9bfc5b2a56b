//! The invariants of budgets and cost limits.

use super::{Violation, holds};
use crate::{Feature, State};

impl State {
    pub(super) fn check_budgets(&self) -> Result<(), Violation> {
        for budget in self.budgets.iter() {
            let is_noted =
                budget.spent_index.is_some() == (budget.spent_nanos >= budget.limit_nanos);
            holds("a budget is spent from its limit on", is_noted, || {
                budget.name.clone()
            })?;

            let needs_allowance =
                budget.spent_index.is_some() && self.has(Feature::BoundedOverruns);
            holds(
                "a budget has an allowance while it is spent",
                budget.allowance.is_some() == needs_allowance,
                || budget.name.clone(),
            )?;
        }
        for (id, job) in self.jobs.iter() {
            let is_noted = job.is_blocked_by_budget() == self.is_over_budget(job);
            holds("blocked jobs agree with the budgets", is_noted, || {
                format!("job {id}")
            })?;
            holds(
                "only a spent budget stalls a job",
                job.stalled_by().is_none() || self.stalling_budget(job).is_some(),
                || format!("job {id}"),
            )?;

            let stops = || {
                job.records
                    .values()
                    .filter_map(|record| record.lease())
                    .all(|lease| lease.kill.is_some() || lease.has_exited)
            };
            holds(
                "a job stops at its cost limit",
                !job.is_at_max_cost() || stops(),
                || format!("job {id}"),
            )?;
        }
        Ok(())
    }
}
