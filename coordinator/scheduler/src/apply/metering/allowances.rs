//! The part of a spent budget's spending that counts against its allowance.

use std::ops::Range;

use super::{AttemptCost, WHOLE, cost_nanos, share};
use crate::{
    State,
    apply::Transition,
    resources::session::Session,
    sharing::budgets::{Allowance, Scope},
};

impl Transition<'_> {
    /// Charges attempts to the allowances that were open when they were granted.
    pub(super) fn charge_attempts_to_allowances(&mut self, costs: &[AttemptCost]) {
        if self.state.budgets.is_empty() {
            return;
        }

        for cost in costs.iter().filter(|cost| cost.nanos > 0) {
            let Some(job) = self.state.jobs.get(cost.job_id) else {
                continue;
            };

            let [queue, owner] = Scope::paying_for(&job.settings);
            for scope in [Scope::Grid, queue, owner] {
                self.charge_attempt_in_scope(scope, cost);
            }
        }
    }

    fn charge_attempt_in_scope(&mut self, scope: Scope, cost: &AttemptCost) {
        let budgets = &mut self.state.budgets;
        if budgets.charge_allowances(&scope, cost.granted_index, cost.nanos) {
            self.changed_scopes.insert(scope);
        }
    }

    /// Charges the grid's allowances for the unused part of the machines that they keep. Tiny tasks could otherwise keep
    /// large machines for almost nothing. The caller has charged the budgets themselves.
    pub(super) fn charge_machines_to_allowances(&mut self, span_ms: Range<u64>) {
        let mut amounts_nanos = Vec::new();
        for budget in self.state.budgets.of(&Scope::Grid) {
            let price = match &budget.allowance {
                Some(allowance) => self.state.price_of_unused_capacity(allowance),
                None => 0,
            };
            amounts_nanos.push(cost_nanos(price, WHOLE, span_ms.clone()));
        }

        self.state.budgets.charge_grid_allowances(&amounts_nanos);
    }
}

impl State {
    /// The hourly price, in millionths, of the unused part of the machines that were requested since an allowance opened,
    /// or that run only tasks which were granted since.
    fn price_of_unused_capacity(&self, allowance: &Allowance) -> u64 {
        let mut total: u64 = 0;

        for pool in self.pools.values() {
            for (name, machine) in &pool.machines {
                let is_new = machine.since_ms >= allowance.since_ms;
                let session_id = self.session_on(name, machine);

                let price = match session_id.and_then(|id| self.sessions.get(&id)) {
                    Some(session) if is_new || self.runs_only_on(allowance, session) => {
                        self.price_of_unused_share(session)
                    }
                    None if is_new => self.price_without_session(pool, machine),
                    Some(_) | None => 0,
                };
                total = total.saturating_add(price);
            }
        }

        total
    }

    /// Whether a worker has tasks, and all were granted since an allowance opened.
    fn runs_only_on(&self, allowance: &Allowance, session: &Session) -> bool {
        let mut leases = self.leases_on(session);
        !session.holds.leases().is_empty()
            && leases.all(|(.., lease)| lease.granted_index > allowance.since_index)
    }

    /// The part of a worker's hourly price that no started attempt pays, in millionths.
    fn price_of_unused_share(&self, session: &Session) -> u64 {
        let mut unused_share = WHOLE;
        for (job, _, lease) in self.leases_on(session) {
            if lease.start_ms.is_some() && !lease.has_exited {
                unused_share = unused_share.saturating_sub(share(job, lease, &session.descriptor));
            }
        }

        let price = self.price_of(&session.descriptor).unwrap_or(0);
        (u128::from(price) * u128::from(unused_share) / u128::from(WHOLE)) as u64
    }
}
