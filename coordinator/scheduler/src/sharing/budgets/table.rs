//! The table of budgets. Every change of a budget's terms, spending or allowance is one of its methods.

use std::sync::Arc;

use imbl::OrdMap;
use proto::{internal::SetBudget, v1::BudgetPeriod};

use super::{Allowance, Budget, Scope, allowance::allowance_nanos, period::period_end_ms};

/// A clock that steps back by less than this, just after a reset, doesn't bring the same reset a second time.
const CLOCK_STEP_MS: i64 = 3_600_000;

/// The budgets of each scope that has any, by name.
///
/// After changing the limits or the spending of a scope, call [`Self::note_crossings`] for it before the entry ends.
#[derive(Debug, Clone, Default)]
pub(crate) struct Budgets(OrdMap<Scope, Vec<Budget>>);

impl Budgets {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn iter(&self) -> impl Iterator<Item = &Budget> {
        self.0.values().flatten()
    }

    /// Whether any budget is spent, under rules that bound its overrun.
    pub fn have_allowance(&self) -> bool {
        self.iter().any(|budget| budget.allowance.is_some())
    }

    pub fn get(&self, name: &str) -> Option<&Budget> {
        self.iter().find(|budget| budget.name == name)
    }

    pub fn of(&self, scope: &Scope) -> &[Budget] {
        self.0.get(scope).map_or(&[], Vec::as_slice)
    }

    /// The budgets that limit an owner's jobs in a queue.
    pub fn covering(&self, owner: Arc<str>, queue: Arc<str>) -> impl Iterator<Item = &Budget> {
        [Scope::Grid, Scope::Queue(queue), Scope::Owner(owner)]
            .into_iter()
            .flat_map(|scope| self.of(&scope))
    }

    /// The budgets whose period has ended, or was chosen by a clock that was ahead.
    pub fn outdated(&self, wall_ms: i64) -> impl Iterator<Item = &Budget> {
        self.iter().filter(move |budget| {
            let earliest_reset_ms = period_end_ms(budget.period(), wall_ms);
            let latest_reset_ms =
                period_end_ms(budget.period(), wall_ms.saturating_add(CLOCK_STEP_MS));

            !(earliest_reset_ms..=latest_reset_ms).contains(&budget.reset_ms)
        })
    }

    /// Creates a budget or changes its terms, and returns its scope.
    pub fn set(&mut self, set: &SetBudget, wall_ms: i64) -> Scope {
        let mut budget = match self.get(&set.name) {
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
            budget.reset_ms = period_end_ms(period, wall_ms);
        }

        if let Some(limit_nanos) = set.limit_nanos {
            budget.limit_nanos = limit_nanos;
        }

        let scope = Scope::of(&budget);
        self.put(budget);
        scope
    }

    /// Moves the outdated budgets into the period of this time, and returns the scope of each.
    pub fn reset(&mut self, wall_ms: i64) -> Vec<Scope> {
        let outdated: Vec<Budget> = self.outdated(wall_ms).cloned().collect();
        let scopes = outdated.iter().map(Scope::of).collect();

        for mut budget in outdated {
            // A budget whose period was only chosen by a wrong clock keeps its spending.
            let period_has_ended = budget.reset_ms <= wall_ms;
            if period_has_ended {
                budget.spent_nanos = 0;
            }
            budget.reset_ms = period_end_ms(budget.period(), wall_ms);
            self.put(budget);
        }
        scopes
    }

    pub fn remove(&mut self, name: &str) -> Option<Budget> {
        let scope = Scope::of(self.get(name)?);
        let budgets = self.0.get_mut(&scope)?;
        let removed = budgets.remove(budgets.iter().position(|budget| budget.name == name)?);
        if budgets.is_empty() {
            self.0.remove(&scope);
        }
        Some(removed)
    }

    /// Adds to the spending of a scope's budgets, and returns whether it has any.
    pub fn spend(&mut self, scope: &Scope, nanos: u64) -> bool {
        let budgets = self.of_mut(scope);
        for budget in budgets.iter_mut() {
            budget.spent_nanos = budget.spent_nanos.saturating_add(nanos);
        }
        !budgets.is_empty()
    }

    /// Charges an attempt to the allowances of a scope that were open at its grant, and returns whether there were any.
    pub fn charge_allowances(&mut self, scope: &Scope, granted_index: u64, nanos: u64) -> bool {
        let mut has_charged = false;
        for budget in self.of_mut(scope) {
            if let Some(allowance) = &mut budget.allowance
                && granted_index > allowance.since_index
            {
                allowance.spent_nanos = allowance.spent_nanos.saturating_add(nanos);
                has_charged = true;
            }
        }
        has_charged
    }

    /// Charges the grid's allowances. There is one amount for each of the grid's budgets, in the order of [`Self::of`].
    pub fn charge_grid_allowances(&mut self, amounts_nanos: &[u64]) {
        let budgets = self.of_mut(&Scope::Grid);
        for (budget, nanos) in budgets.iter_mut().zip(amounts_nanos) {
            if let Some(allowance) = &mut budget.allowance {
                allowance.spent_nanos = allowance.spent_nanos.saturating_add(*nanos);
            }
        }
    }

    /// Notes which budgets of a scope have crossed their limit or their allowance with the entry at `index`, in either
    /// direction, and returns whether any has. A newly spent budget gets the `fresh` allowance, if the rules give one.
    pub fn note_crossings(&mut self, scope: &Scope, index: u64, fresh: Option<Allowance>) -> bool {
        let mut has_crossed = false;
        for budget in self.of_mut(scope) {
            has_crossed |= note_limit(budget, index);
            if let Some(fresh) = fresh {
                has_crossed |= note_allowance(budget, fresh);
            }
        }
        has_crossed
    }

    fn of_mut(&mut self, scope: &Scope) -> &mut [Budget] {
        self.0
            .get_mut(scope)
            .map(Vec::as_mut_slice)
            .unwrap_or_default()
    }

    /// Adds a budget, or replaces the one with its scope and name.
    fn put(&mut self, budget: Budget) {
        let budgets = self.0.entry(Scope::of(&budget)).or_default();
        match budgets.binary_search_by(|other| other.name.cmp(&budget.name)) {
            Ok(position) => budgets[position] = budget,
            Err(position) => budgets.insert(position, budget),
        }
    }
}

impl FromIterator<Budget> for Budgets {
    fn from_iter<I: IntoIterator<Item = Budget>>(stored: I) -> Self {
        let mut budgets = Self::default();
        for budget in stored {
            budgets.put(budget);
        }
        budgets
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
