//! The handlers of `BudgetService`, and the warnings about budgets in other answers.

use std::{cmp::Reverse, collections::BTreeSet};

use proto::{
    internal::{
        Caller, DeleteBudget, Refusal, SetBudget, call_response::Response, command::Command,
    },
    v1,
};
use scheduler::State;

use crate::{
    auth::authorization::Rights, calls::CallOrigin, core::context::Context, jobs::stamps::stamp,
    limits, raft::proposals::Waiter,
};

pub(crate) fn set(origin: &CallOrigin, mut asked: v1::SetBudgetRequest) -> Command {
    let request = stamp(origin, &mut asked, |asked| &mut asked.request_id);
    let v1::SetBudgetRequest {
        name,
        owner,
        queue,
        period,
        limit_nanos,
        ..
    } = asked;
    Command::SetBudget(SetBudget {
        request,
        name,
        owner,
        queue,
        period,
        limit_nanos,
    })
}

pub(crate) fn delete(
    context: &mut Context,
    origin: &CallOrigin,
    mut asked: v1::DeleteBudgetRequest,
) -> Result<(), Refusal> {
    let request = stamp(origin, &mut asked, |asked| &mut asked.request_id);
    context.propose(
        Command::DeleteBudget(DeleteBudget {
            request,
            name: asked.name,
        }),
        Waiter::Removal(origin.call),
    )
}

pub(crate) fn list(state: &State, caller: &Caller) -> Response {
    let mut budgets = state.budgets();
    let rights = Rights::of(state, caller);
    budgets.retain(|budget| rights.may_see_budget(budget));
    Response::ListBudgets(v1::ListBudgetsResponse { budgets })
}

/// The nearly spent budgets of an owner's jobs in a queue, the most spent first.
pub(crate) fn warnings(state: &State, owner: &str, queue: &str) -> Vec<v1::Budget> {
    let mut budgets = state.budget_warnings(owner, queue);
    budgets.sort_by_key(|budget| (Reverse(budget.spent_percent()), budget.name.clone()));
    budgets.truncate(limits::MAX_BUDGET_WARNINGS);
    budgets
}

/// Fills in the warnings of one request's jobs, given as owner, queue and field. Only the first job of each queue gets
/// them, which keeps the answer to a large submit small.
pub(crate) fn add_warnings<'a>(
    state: &State,
    jobs: impl Iterator<Item = (&'a str, &'a str, &'a mut Vec<v1::Budget>)>,
) {
    let mut seen = BTreeSet::new();
    for (owner, queue, field) in jobs.filter(|(_, queue, _)| seen.insert(*queue)) {
        *field = warnings(state, owner, queue);
    }
}
