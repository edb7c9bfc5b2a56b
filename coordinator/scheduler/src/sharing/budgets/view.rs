//! Budgets and cost limits, as the public API shows and explains them.

use proto::{
    budget::money,
    v1::{self, Reason, WaitReason, plan_jobs_response::JobPlan},
};

use super::{Budget, Scope};
use crate::{State, job::Job, sharing::queue::DEFAULT, view::timestamp};

/// Users are warned from this part of a budget's limit.
const WARNING_PERCENT: u128 = 80;

impl State {
    /// The budget with this name.
    pub fn budget(&self, name: &str) -> Option<v1::Budget> {
        self.budgets
            .get(name)
            .map(|budget| self.budget_view(budget))
    }

    /// All budgets, by name.
    pub fn budgets(&self) -> Vec<v1::Budget> {
        let mut budgets: Vec<_> = self
            .budgets
            .iter()
            .map(|budget| self.budget_view(budget))
            .collect();
        budgets.sort_unstable_by(|one, other| one.name.cmp(&other.name));
        budgets
    }

    /// The budgets of an owner's jobs in a queue that are at least 80% spent. An empty name is the default queue.
    pub fn budget_warnings(&self, owner: &str, queue: &str) -> Vec<v1::Budget> {
        if self.budgets.is_empty() {
            return Vec::new();
        }
        let is_near = |budget: &&Budget| {
            u128::from(budget.spent_nanos) * 100 >= u128::from(budget.limit_nanos) * WARNING_PERCENT
        };
        self.budgets_for(owner, queue)
            .filter(is_near)
            .map(|budget| self.budget_view(budget))
            .collect()
    }

    /// Corrects the plan of a job that a spent budget would keep from starting.
    pub fn limit_plan_by_budgets(&self, owner: &str, queue: &str, plan: &mut JobPlan) {
        for budget in self
            .budgets_for(owner, queue)
            .filter(|budget| budget.spent_index.is_some())
        {
            plan.reasons
                .retain(|reason| reason.reason() == WaitReason::Budget);
            plan.reasons.push(self.reason_of_budget(budget));
            (
                plan.tasks_startable_now,
                plan.victims,
                plan.estimated_start_time,
            ) = (0, 0, None);
        }
    }

    /// The reasons to wait that a job's cost limit and its budgets give.
    pub(crate) fn reasons_of_spending(&self, id: u64, job: &Job) -> Vec<Reason> {
        let budgets = self
            .budgets_blocking(job)
            .map(|budget| self.reason_of_budget(budget));
        self.reason_of_max_cost(id, job)
            .into_iter()
            .chain(budgets)
            .collect()
    }

    pub(crate) fn reason_of_max_cost(&self, id: u64, job: &Job) -> Option<Reason> {
        job.is_at_max_cost().then(|| {
            let [cost, limit] = [job.cost_nanos(), job.settings.max_cost_nanos]
                .map(|nanos| money(nanos, self.currency()));
            Reason {
                reason: WaitReason::Budget.into(),
                detail: format!(
                    "the job is held because it has cost {cost}, and its limit is {limit}"
                ),
                advice: format!("raise the limit with `millgrid job set {id} --max-cost AMOUNT`"),
                ..Reason::default()
            }
        })
    }

    fn reason_of_budget(&self, budget: &Budget) -> Reason {
        let [spent, limit] =
            [budget.spent_nanos, budget.limit_nanos].map(|nanos| money(nanos, self.currency()));
        let spending = match Scope::of(budget) {
            Scope::Grid => format!("the grid has spent {spent} of the {limit} in"),
            Scope::Queue(queue) => format!("queue `{queue}` has spent {spent} of the {limit} in"),
            // Other users may read this, and an owner's amounts are private.
            Scope::Owner(owner) => format!("`{owner}` has reached the limit of"),
        };
        let name = &budget.name;
        let reset = timestamp(budget.reset_ms);
        Reason {
            reason: WaitReason::Budget.into(),
            detail: format!("{spending} budget `{name}`, which resets at {reset}"),
            advice: format!(
                "an operator can raise it with `millgrid budget set {name} --limit AMOUNT`"
            ),
            ..Reason::default()
        }
    }

    fn budgets_for(&self, owner: &str, queue: &str) -> impl Iterator<Item = &Budget> {
        self.budgets.covering(
            owner.into(),
            if queue.is_empty() { DEFAULT } else { queue }.into(),
        )
    }

    fn budget_view(&self, budget: &Budget) -> v1::Budget {
        let Budget {
            name,
            owner,
            queue,
            period,
            limit_nanos,
            spent_nanos,
            reset_ms,
            ..
        } = budget.clone();
        let reset_time = Some(timestamp(reset_ms));
        let currency = self.currency().to_owned();
        v1::Budget {
            name,
            owner,
            queue,
            period,
            limit_nanos,
            spent_nanos,
            reset_time,
            currency,
        }
    }
}
