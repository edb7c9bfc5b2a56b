//! Creating, changing, resetting and enforcing budgets and cost limits.

mod overruns;

use proto::{
    ErrorReason,
    internal::{DeleteBudget, SetBudget},
    v1::BudgetPeriod,
};

use super::{
    Transition,
    queues::{admit_name, queue_not_found},
};
use crate::{
    Code, Feature, Outcome, Rejection, State,
    job::Record,
    limits,
    sharing::{
        budgets::{Allowance, Budget, Scope, allowance_nanos, period_end_ms},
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
            let message = "the period must be a day, a week or a month";
            return Err(Rejection::invalid("period", message));
        }

        if !set.owner.is_empty() && !set.queue.is_empty() {
            let message = "a budget is for an owner or for a queue, not for both";
            return Err(Rejection::invalid("queue", message).hint("set two budgets"));
        }

        match self.budgets.get(&set.name) {
            Some(budget) => admit_same_scope(budget, set),
            None => self.admit_new_budget(set),
        }
    }

    fn admit_new_budget(&self, set: &SetBudget) -> Result<(), Rejection> {
        if set.limit_nanos.is_none() {
            let message = "a new budget needs a limit";
            return Err(Rejection::invalid("limit", message).hint("e.g. `--limit 500`"));
        }

        if !set.queue.is_empty() && !self.queues.contains_key(set.queue.as_str()) {
            let shortened = format!("{:.64}", set.queue);
            return Err(queue_not_found("queue", &shortened));
        }

        if self.budgets.iter().count() >= limits::BUDGETS {
            let message = format!("there are {} budgets, which is the limit", limits::BUDGETS);
            let hint = "delete one with `millgrid budget rm`";
            return Err(
                Rejection::exhausted(ErrorReason::TooManyBudgets, "name", message).hint(hint),
            );
        }

        Ok(())
    }

    pub(crate) fn admit_delete_budget(&self, delete: &DeleteBudget) -> Result<(), Rejection> {
        if self.budgets.get(&delete.name).is_some() {
            return Ok(());
        }

        let message = format!("there is no budget `{:.64}`", delete.name);
        let hint = "list them with `millgrid budget ls`";
        Err(Rejection::new(Code::NotFound, ErrorReason::BudgetNotFound, "name", message).hint(hint))
    }

    /// The budgets whose period has ended, or was chosen by a clock that was ahead.
    pub(super) fn outdated_budgets(&self, wall_ms: i64) -> impl Iterator<Item = &Budget> {
        self.budgets.iter().filter(move |budget| {
            let earliest_reset_ms = period_end_ms(budget.period(), wall_ms);
            let latest_reset_ms =
                period_end_ms(budget.period(), wall_ms.saturating_add(CLOCK_STEP_MS));

            !(earliest_reset_ms..=latest_reset_ms).contains(&budget.reset_ms)
        })
    }
}

/// Refuses to give an existing budget another owner or queue. The command may leave both empty.
fn admit_same_scope(budget: &Budget, set: &SetBudget) -> Result<(), Rejection> {
    let field = if !set.owner.is_empty() && set.owner != budget.owner {
        "owner"
    } else if !set.queue.is_empty() && set.queue != budget.queue {
        "queue"
    } else {
        return Ok(());
    };

    let name = &set.name;
    let message = format!("the {field} of budget `{name}` can't be changed");
    let hint = format!("choose another name, or delete it first with `millgrid budget rm {name}`");
    Err(Rejection::invalid(field, message).hint(hint))
}

impl Transition<'_> {
    pub fn set_budget(&mut self, set: &SetBudget) -> Outcome {
        let mut budget = match self.state.budgets.get(&set.name) {
            Some(known) => known.clone(),
            None => Budget {
                name: set.name.clone(),
                owner: set.owner.clone(),
                queue: set.queue.clone(),
                ..Budget::default()
            },
        };

        let period = match (set.period(), budget.period()) {
            (BudgetPeriod::Unspecified, BudgetPeriod::Unspecified) => BudgetPeriod::Month,
            (BudgetPeriod::Unspecified, current) => current,
            (asked, _) => asked,
        };
        if period != budget.period() {
            budget.period = period.into();
            budget.reset_ms = period_end_ms(period, self.state.wall_ms);
        }

        if let Some(limit_nanos) = set.limit_nanos {
            budget.limit_nanos = limit_nanos;
        }

        self.put_budget(budget);
        Outcome::Budget(set.name.clone())
    }

    pub fn delete_budget(&mut self, delete: &DeleteBudget) -> Outcome {
        let budgets = &mut self.state.budgets;
        let budget = budgets.remove(&delete.name).expect("it was looked up");

        let was_blocking = budget.spent_index.is_some();
        if was_blocking {
            self.state.index_budgets(&[Scope::of(&budget)]);
        }

        Outcome::Budget(budget.name)
    }

    /// Moves budgets into the period of a time on which the members' clocks agree, and returns their number.
    pub(super) fn reset_budgets(&mut self, wall_ms: i64) -> u32 {
        if self.state.outdated_budgets(wall_ms).next().is_none() {
            return 0;
        }

        // The costs up to now belong to the old period.
        self.meter();

        let outdated: Vec<Budget> = self.state.outdated_budgets(wall_ms).cloned().collect();
        let count = outdated.len() as u32;
        for mut budget in outdated {
            // A budget whose period was only chosen by a wrong clock keeps its spending.
            let period_has_ended = budget.reset_ms <= wall_ms;
            if period_has_ended {
                budget.spent_nanos = 0;
            }
            budget.reset_ms = period_end_ms(budget.period(), wall_ms);
            self.put_budget(budget);
        }

        count
    }

    fn put_budget(&mut self, budget: Budget) {
        self.changed_scopes.insert(Scope::of(&budget));
        self.state.budgets.put(budget);
    }

    /// Blocks or frees the jobs of the budgets that have crossed their limit or their allowance, in either direction.
    pub(super) fn enforce_budgets(&mut self) {
        let has_changes = !self.changed_scopes.is_empty() || !self.touched.is_empty();
        let has_allowances = self.state.has(Feature::BoundedOverruns);
        let fresh = Allowance {
            since_index: self.state.index,
            since_ms: self.state.time_ms,
            ..Allowance::default()
        };

        let mut crossed = Vec::new();
        while let Some(scope) = self.changed_scopes.pop_first() {
            for budget in self.state.budgets.of_mut(&scope) {
                let crossed_limit = note_limit(budget, self.state.index);
                let crossed_allowance = has_allowances && note_allowance(budget, fresh);
                if crossed_limit || crossed_allowance {
                    crossed.push(scope.clone());
                }
            }
        }

        if !crossed.is_empty() {
            self.state.index_budgets(&crossed);
        }
        if has_changes {
            self.state.watch_for_overruns();
        }
    }

    /// Requeues the tasks of the jobs that have just reached their cost limit. Tasks that are stopping keep their cause.
    pub(super) fn enforce_max_costs(&mut self) {
        while let Some(id) = self.costly_jobs.pop() {
            let Some(job) = self.state.jobs.get(id).filter(|job| job.is_at_max_cost()) else {
                continue;
            };

            let ordinals: Vec<u32> = job
                .records
                .iter()
                .filter(|(_, record)| is_leased_and_not_stopping(record))
                .map(|(ordinal, _)| *ordinal)
                .collect();

            let requeue = Eviction {
                claimant: 0,
                by: "--max-cost".into(),
                is_by_budget: false,
                since_ms: self.state.time_ms,
                max_grace_ms: 0,
            };
            self.ask_to_yield(id, ordinals, &requeue);
        }
    }
}

/// Notes whether a budget has reached its limit with the entry at `index`, and returns whether that has changed.
fn note_limit(budget: &mut Budget, index: u64) -> bool {
    let was_spent = budget.spent_index.is_some();
    let is_spent = budget.spent_nanos >= budget.limit_nanos;
    if is_spent == was_spent {
        return false;
    }

    budget.spent_index = is_spent.then_some(index);
    true
}

/// Gives a spent budget the `fresh` allowance unless it has one, and notes whether that is used up. Returns whether this
/// changes which jobs may start.
fn note_allowance(budget: &mut Budget, fresh: Allowance) -> bool {
    if budget.spent_index.is_none() {
        return budget.allowance.take().is_some();
    }

    let was_used_up = budget.allowance.map(|allowance| allowance.is_used_up);
    let most_nanos = allowance_nanos(budget);
    let allowance = budget.allowance.get_or_insert(fresh);
    allowance.is_used_up = allowance.spent_nanos >= most_nanos;

    was_used_up != Some(allowance.is_used_up)
}

fn is_leased_and_not_stopping(record: &Record) -> bool {
    record.lease().is_some_and(|lease| lease.kill.is_none())
}
