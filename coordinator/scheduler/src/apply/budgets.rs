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
        budgets::{Allowance, Budget, Scope},
        preemption::Eviction,
    },
};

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
        let scope = self.state.budgets.set(set, self.state.wall_ms);
        self.changed_scopes.insert(scope);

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
        if self.state.budgets.outdated(wall_ms).next().is_none() {
            return 0;
        }

        // The costs up to now belong to the old period.
        self.meter();

        let scopes = self.state.budgets.reset(wall_ms);
        let count = scopes.len() as u32;
        self.changed_scopes.extend(scopes);

        count
    }

    /// Blocks or frees the jobs of the budgets that have crossed their limit or their allowance, in either direction.
    pub(super) fn enforce_budgets(&mut self) {
        let has_changes = !self.changed_scopes.is_empty() || !self.touched.is_empty();
        let index = self.state.index;
        let has_allowances = self.state.has(Feature::BoundedOverruns);
        let fresh = has_allowances.then_some(Allowance {
            since_index: index,
            since_ms: self.state.time_ms,
            ..Allowance::default()
        });

        let mut crossed = Vec::new();
        while let Some(scope) = self.changed_scopes.pop_first() {
            if self.state.budgets.note_crossings(&scope, index, fresh) {
                crossed.push(scope);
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
                .filter(|(_, record)| keeps_spending(record))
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

fn keeps_spending(record: &Record) -> bool {
    record
        .lease()
        .is_some_and(|lease| lease.kill.is_none() && !lease.has_exited)
}
