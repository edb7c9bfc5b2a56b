//! Runs the leader's two planners, of grants and of pools, so that a panic in one of them stops neither for good.

use std::collections::BTreeSet;

use scheduler::State;

use super::context::{Context, Leadership};
use crate::{
    pools::Pools,
    workers::{
        locality::Caches, planner_guard::PlannerGuard, planning::Planning, sessions::Sessions,
    },
};

/// A method of [`Planning`] that proposes grants for the sessions that were heard.
pub(super) type PlanningStep = fn(&mut Planning, &mut Context, &BTreeSet<u64>, &Caches);

/// The guards of the two planners. One goes on while the other is paused.
#[derive(Debug, Default)]
pub(super) struct Planners {
    grants_guard: PlannerGuard,
    pools_guard: PlannerGuard,
}

impl Planners {
    /// Runs a step of the planner of grants, and handles its panic.
    pub(super) fn plan_grants(
        &mut self,
        context: &mut Context,
        sessions: &Sessions,
        planning: &mut Planning,
        step: PlanningStep,
    ) {
        let heard = sessions.heard();
        let caches = sessions.caches();

        let result = self
            .grants_guard
            .run(context, |context| step(planning, context, heard, caches));
        let Err(panic) = result else {
            return;
        };

        let rehearsal = |state: &State| drop(planning.next_plan(state, heard, caches));
        self.grants_guard
            .cancel_faulty_jobs(context, panic, rehearsal);
    }

    /// Evaluates the pools. After a panic their soft state may be half changed, so it begins again as at a new leader.
    pub(super) fn scale_pools(
        &mut self,
        context: &mut Context,
        sessions: &Sessions,
        planning: &Planning,
        pools: &mut Pools,
    ) {
        let heard = sessions.heard();
        let has_granted = planning.has_just_granted();

        let result = self
            .pools_guard
            .run(context, |context| pools.tick(context, heard, has_granted));
        let Err(panic) = result else {
            return;
        };
        if let Leadership::Leading { term, .. } = context.leadership() {
            pools.start_leading(term);
        }

        let settings = context.settings().clone();
        let now_ms = context.now_ms();
        let wall_ms = context.wall_ms();
        let rehearsal = |state: &State| {
            let mut context = Context::new(settings.clone(), state.applied_index(), state.clone());
            context.set_time(now_ms, wall_ms);
            Pools::default().tick(&mut context, heard, false);
        };
        self.pools_guard
            .cancel_faulty_jobs(context, panic, rehearsal);
    }
}
