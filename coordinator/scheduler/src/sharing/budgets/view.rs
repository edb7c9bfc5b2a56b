//! Budgets and cost limits, as the public API shows and explains them.

use proto::{
    budget::money,
    internal::JobSubmission,
    v1::{self, ParentTask, Reason, WaitReason, plan_jobs_response::JobPlan},
};

use super::{
    Budget, Scope,
    allowance::{Applicant, Exclusion, allowance_nanos},
};
use crate::{Feature, State, job::Job, sharing::queue::DEFAULT, view::timestamp};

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
        let applicant = Applicant {
            parent: None,
            at_most_once: false,
        };
        self.limit_plan(self.budgets_for(owner, queue), &applicant, plan);
    }

    /// Like [`Self::limit_plan_by_budgets`], for a job that a task would submit.
    pub fn limit_plan_of_child(
        &self,
        owner: &str,
        job: &JobSubmission,
        parent: ParentTask,
        plan: &mut JobPlan,
    ) {
        let applicant = Applicant {
            parent: Some(parent),
            at_most_once: job.at_most_once,
        };
        self.limit_plan(self.budgets_for(owner, &job.queue), &applicant, plan);
    }

    fn limit_plan<'s>(
        &self,
        budgets: impl Iterator<Item = &'s Budget>,
        applicant: &Applicant,
        plan: &mut JobPlan,
    ) {
        for budget in budgets {
            if budget.spent_index.is_none() || self.exclusion(applicant, budget).is_none() {
                continue;
            }

            plan.reasons
                .retain(|reason| reason.reason() == WaitReason::Budget);
            plan.reasons
                .push(self.reason_of_exclusion(applicant, budget));
            plan.tasks_startable_now = 0;
            plan.victims = 0;
            plan.estimated_start_time = None;
        }
    }

    /// The reasons to wait that a job's cost limit and its budgets give.
    pub(crate) fn reasons_of_spending(&self, id: u64, job: &Job) -> Vec<Reason> {
        let budgets = self
            .budgets_blocking(job)
            .map(|budget| self.reason_of_blocked_job(job, budget));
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

    fn reason_of_blocked_job(&self, job: &Job, budget: &Budget) -> Reason {
        if job.stalled_by() != Some(&*budget.name) {
            return self.reason_of_exclusion(&Applicant::of(job), budget);
        }

        let mut reason = self.reason_of_budget(budget);
        reason.detail += "; this job was stopped because a job that it submitted can't start";
        reason
    }

    /// A spent budget as a reason to wait, which tells a job that a task submitted why it can't use the allowance.
    fn reason_of_exclusion(&self, applicant: &Applicant, budget: &Budget) -> Reason {
        let mut reason = self.reason_of_budget(budget);
        if applicant.parent.is_none() || budget.allowance.is_none() {
            return reason;
        }

        reason.detail += match self.exclusion(applicant, budget) {
            Some(Exclusion::NoRunningParent) => "; the task that submitted this job isn't running",
            Some(Exclusion::LateParent) => {
                "; the task that submitted this job started after the limit was reached"
            }
            Some(Exclusion::UsedUp) => "; its allowance for jobs that tasks submit is used up",
            Some(Exclusion::AtMostOnce) => "; an at-most-once job can't use its allowance",
            None => "",
        };
        reason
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
            allowance,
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
            allowance_nanos: self
                .has(Feature::BoundedOverruns)
                .then(|| allowance_nanos(budget)),
            allowance_spent_nanos: allowance.map_or(0, |allowance| allowance.spent_nanos),
        }
    }
}
