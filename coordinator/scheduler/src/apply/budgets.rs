//! Creating, changing, resetting and enforcing budgets and cost limits.

use proto::{
    ErrorReason,
    internal::{DeleteBudget, SetBudget},
    v1::BudgetPeriod,
};

use super::{Transition, queues::admit_name};
use crate::{
    Code, Outcome, Rejection, State, limits,
    sharing::{
        budgets::{Budget, Scope, period_end_ms},
        preemption::Eviction,
    },
};

/// A clock that steps back by less than this, just after a reset, doesn't bring the same reset a second time.
const CLOCK_STEP_MS: i64 = 3_600_000;

impl State {
    pub(crate) fn admit_budget(&self, set: &SetBudget) -> Result<(), Rejection> {
        admit_name(&set.name)?;
        Rejection::at_most(
            "owner",
            set.owner.len(),
            limits::NAME_BYTES,
            "the owner's name has {} bytes",
        )?;
        if BudgetPeriod::try_from(set.period).is_err() {
            return Err(Rejection::invalid(
                "period",
                "the period must be a day, a week or a month",
            ));
        }
        if !set.owner.is_empty() && !set.queue.is_empty() {
            let message = "a budget is for an owner or for a queue, not for both";
            return Err(Rejection::invalid("queue", message).hint("set two budgets"));
        }
        let Some(known) = self.budgets.get(&set.name) else {
            return self.admit_new_budget(set);
        };
        for (field, asked, known) in [
            ("owner", &set.owner, &known.owner),
            ("queue", &set.queue, &known.queue),
        ] {
            if !asked.is_empty() && asked != known {
                let name = &set.name;
                return Err(Rejection::invalid(
                    field,
                    format!("the {field} of budget `{name}` can't be changed"),
                )
                .hint(format!(
                    "choose another name, or delete it first with `millgrid budget rm {name}`"
                )));
            }
        }
        Ok(())
    }

    fn admit_new_budget(&self, set: &SetBudget) -> Result<(), Rejection> {
        if set.limit_nanos.is_none() {
            return Err(Rejection::invalid("limit", "a new budget needs a limit")
                .hint("e.g. `--limit 500`"));
        }
        if !set.queue.is_empty() && !self.queues.contains_key(set.queue.as_str()) {
            let message = format!("there is no queue `{:.64}`", set.queue);
            return Err(Rejection::new(
                Code::NotFound,
                ErrorReason::QueueNotFound,
                "queue",
                message,
            )
            .hint("list them with `millgrid queue ls`"));
        }
        if self.budgets.iter().count() >= limits::BUDGETS {
            let message = format!("there are {} budgets, which is the limit", limits::BUDGETS);
            return Err(
                Rejection::exhausted(ErrorReason::TooManyBudgets, "name", message)
                    .hint("delete one with `millgrid budget rm`"),
            );
        }
        Ok(())
    }

    pub(crate) fn admit_delete_budget(&self, delete: &DeleteBudget) -> Result<(), Rejection> {
        self.budgets.get(&delete.name).map(|_| ()).ok_or_else(|| {
            let message = format!("there is no budget `{:.64}`", delete.name);
            Rejection::new(Code::NotFound, ErrorReason::BudgetNotFound, "name", message)
                .hint("list them with `millgrid budget ls`")
        })
    }

    /// The budgets whose period has ended, or was chosen by a clock that was ahead.
    pub(super) fn outdated_budgets(&self, wall_ms: i64) -> impl Iterator<Item = &Budget> {
        self.budgets.iter().filter(move |budget| {
            let end_ms = |lead_ms| period_end_ms(budget.period(), wall_ms.saturating_add(lead_ms));
            !(end_ms(0)..=end_ms(CLOCK_STEP_MS)).contains(&budget.reset_ms)
        })
    }
}

impl Transition<'_> {
    pub fn set_budget(&mut self, set: &SetBudget) -> Outcome {
        let mut budget = self
            .state
            .budgets
            .get(&set.name)
            .cloned()
            .unwrap_or_else(|| Budget {
                name: set.name.clone(),
                owner: set.owner.clone(),
                queue: set.queue.clone(),
                ..Budget::default()
            });
        let mut periods = [set.period(), budget.period()].into_iter();
        let period = periods
            .find(|period| *period != BudgetPeriod::Unspecified)
            .unwrap_or(BudgetPeriod::Month);
        if period != budget.period() {
            (budget.period, budget.reset_ms) =
                (period.into(), period_end_ms(period, self.state.wall_ms));
        }
        budget.limit_nanos = set.limit_nanos.unwrap_or(budget.limit_nanos);
        self.put_budget(budget);
        Outcome::Budget(set.name.clone())
    }

    pub fn delete_budget(&mut self, delete: &DeleteBudget) -> Outcome {
        let budget = self
            .state
            .budgets
            .remove(&delete.name)
            .expect("it was looked up");
        if budget.spent_index.is_some() {
            self.state.index_budgets(&[Scope::of(&budget)]);
        }
        Outcome::Budget(budget.name)
    }

    /// Moves budgets into the period of a time on which the members' clocks agree, and returns their number.
    pub(super) fn reset_budgets(&mut self, wall_ms: i64) -> u32 {
        if self.state.outdated_budgets(wall_ms).next().is_none() {
            return 0;
        }
        self.meter();
        let outdated: Vec<Budget> = self.state.outdated_budgets(wall_ms).cloned().collect();
        let count = outdated.len() as u32;
        for budget in outdated {
            let spent_nanos = if budget.reset_ms <= wall_ms {
                0
            } else {
                budget.spent_nanos
            };
            self.put_budget(Budget {
                spent_nanos,
                reset_ms: period_end_ms(budget.period(), wall_ms),
                ..budget
            });
        }
        count
    }

    fn put_budget(&mut self, budget: Budget) {
        self.changed_scopes.insert(Scope::of(&budget));
        self.state.budgets.put(budget);
    }

    /// Blocks or frees the jobs of the budgets that have crossed their limit.
    pub(super) fn enforce_budgets(&mut self) {
        let mut crossed = Vec::new();
        while let Some(scope) = self.changed_scopes.pop_first() {
            for budget in self.state.budgets.of_mut(&scope) {
                let is_spent = budget.spent_nanos >= budget.limit_nanos;
                if is_spent != budget.spent_index.is_some() {
                    budget.spent_index = is_spent.then_some(self.state.index);
                    crossed.push(scope.clone());
                }
            }
        }
        if !crossed.is_empty() {
            self.state.index_budgets(&crossed);
        }
    }

    /// Requeues the tasks of the jobs that have just reached their cost limit. Tasks that are stopping keep their cause.
    pub(super) fn enforce_max_costs(&mut self) {
        while let Some(id) = self.costly_jobs.pop() {
            let Some(job) = self.state.jobs.get(id).filter(|job| job.is_at_max_cost()) else {
                continue;
            };
            let running = job
                .records
                .iter()
                .filter(|(_, one)| one.lease().is_some_and(|lease| lease.kill.is_none()));
            let ordinals: Vec<u32> = running.map(|(ordinal, _)| *ordinal).collect();
            let requeue = Eviction {
                claimant: 0,
                by: "--max-cost".into(),
                since_ms: self.state.time_ms,
                max_grace_ms: 0,
            };
            self.ask_to_yield(id, ordinals, &requeue);
        }
    }
}
