//! The timing of the leader's plans: one plan is in flight, and the next follows any change.

use std::collections::BTreeSet;

use proto::internal::{
    AssignPublications, Entry, GrantRun, GrantTasks, Preempt, Tick, command::Command,
};
use scheduler::Cursor;

use crate::{core::context::Context, limits, raft::proposals::Waiter, workers::locality::Caches};

/// The state of the last plan. It is reset when leadership ends, except for the count of granted tasks.
#[derive(Debug, Default)]
pub(crate) struct Planning {
    cursor: Cursor,
    /// Commands of the plan that is on its way into the log.
    in_flight: u32,
    /// Whether the state is unchanged since the last full pass that proposed nothing.
    clean: bool,
    /// The cursor is in the middle of a pass.
    in_pass: bool,
    /// Whether the state changed during this pass, so that the jobs before the cursor need another pass.
    changed_in_pass: bool,
    /// After a dropped proposal, no plan is made before this local time.
    not_before_ms: u64,
    /// Tasks that were proposed to be granted since the start of the process.
    granted_tasks: u64,
    just_granted: bool,
    /// The log time at which a plan of this pass expects that time alone allows more, such as an eviction.
    wake_ms: Option<u64>,
}

impl Planning {
    pub(crate) fn reset(&mut self) {
        *self = Self {
            granted_tasks: self.granted_tasks,
            ..Self::default()
        };
    }

    pub(crate) fn granted_tasks(&self) -> u64 {
        self.granted_tasks
    }

    /// Whether the present batch has proposed grants, which leave with its end.
    pub(crate) fn has_just_granted(&self) -> bool {
        self.just_granted
    }

    /// The log time from which another plan is due without any further change; 0 while a pass is unfinished.
    pub(crate) fn wake_ms(&self) -> Option<u64> {
        if self.clean { self.wake_ms } else { Some(0) }
    }

    pub(crate) fn state_changed(&mut self) {
        self.clean = false;
        self.changed_in_pass = true;
    }

    /// A command of the plan was applied.
    pub(crate) fn settled(&mut self) {
        self.in_flight = self.in_flight.saturating_sub(1);
        self.state_changed();
    }

    /// Handles a dropped command of the plan. Planning pauses, since an immediate retry would be dropped too.
    pub(crate) fn dropped(&mut self, now_ms: u64) {
        self.settled();
        self.not_before_ms = now_ms + limits::DROPPED_PAUSE_MS;
    }

    /// A plan is about to be made, from the cursor on.
    fn begin(&mut self) {
        if !std::mem::replace(&mut self.in_pass, true) {
            (self.changed_in_pass, self.wake_ms) = (false, None);
        }
    }

    /// Records a plan's result: the cursor for the next plan, whether the pass is finished, and whether the plan
    /// proposes anything.
    fn planned(&mut self, cursor: Cursor, finished: bool, proposes: bool) {
        self.cursor = cursor;
        self.in_pass = !finished;
        self.clean = finished && !proposes && !self.changed_in_pass;
    }

    /// Puts a job and its grant into one entry on an idle grid: the waiting commands are applied to a clone of the
    /// state, and the clone's plan is proposed behind them. The entry directly follows this state or is never
    /// committed, so the plan is current; `apply` checks it all the same. This saves the start of a job one round of
    /// replication. `heard` holds the sessions that may get grants.
    pub(crate) fn plan_with_submits(
        &mut self,
        context: &mut Context,
        heard: &BTreeSet<u64>,
        caches: &Caches,
    ) {
        let backlog = context.state().backlog();
        let idle = self.in_flight == 0
            && context.now_ms() >= self.not_before_ms
            && backlog.queued_tasks == 0
            && backlog.unended_jobs <= limits::IDLE_JOBS
            && !heard.is_empty();
        let commands = if idle {
            context.lonely_submits(limits::IDLE_COMMANDS)
        } else {
            None
        };
        let Some(commands) = commands else { return };
        let mut next = context.state().clone();
        let entry = Entry {
            proposer: 0,
            sequence: 0,
            time_ms: context.log_ms(),
            wall_ms: context.wall_ms(),
            commands,
        };
        next.apply(context.applied_index() + 1, &entry);
        let plan = caches.plan(&next, heard, &Cursor::default(), limits::IDLE_PLAN_STEPS);
        if !plan.grants.is_empty() {
            self.propose_grants(context, plan.grants, Context::propose_last);
        }
    }

    fn propose_grants(
        &mut self,
        context: &mut Context,
        runs: Vec<GrantRun>,
        propose: fn(&mut Context, Command, Waiter),
    ) {
        let counts = runs
            .iter()
            .filter_map(|run| run.tasks)
            .map(|tasks| u64::from(tasks.count));
        self.granted_tasks += counts.sum::<u64>();
        self.in_flight += 1;
        propose(
            context,
            Command::GrantTasks(GrantTasks { runs }),
            Waiter::Plan,
        );
    }

    /// Proposes grants, when there may be some and the last plan is decided.
    pub(crate) fn plan(&mut self, context: &mut Context, heard: &BTreeSet<u64>, caches: &Caches) {
        self.just_granted = false;
        if self.in_flight > 0 || context.now_ms() < self.not_before_ms || heard.is_empty() {
            return;
        }
        if self.clean {
            // The state's time moves only with an entry.
            if self
                .wake_ms
                .take_if(|wake_ms| *wake_ms <= context.log_ms())
                .is_some()
            {
                self.in_flight += 1;
                context.propose_urgent(Command::Tick(Tick {}), Waiter::Plan);
            }
            return;
        }
        self.begin();
        let plan = caches.plan(context.state(), heard, &self.cursor, limits::MAX_PLAN_STEPS);
        let proposes =
            !plan.grants.is_empty() || !plan.gangs.is_empty() || !plan.publications.is_empty();
        self.planned(plan.cursor, plan.finished, proposes);
        self.wake_ms = self.wake_ms.into_iter().chain(plan.wake_ms).min();
        self.granted_tasks += plan
            .gangs
            .iter()
            .map(|gang| gang.sessions.len() as u64)
            .sum::<u64>();
        for command in plan.gangs.into_iter().map(Command::GrantGang) {
            self.in_flight += 1;
            context.propose_urgent(command, Waiter::Plan);
        }
        if !plan.grants.is_empty() {
            self.just_granted = true;
            self.propose_grants(context, plan.grants, Context::propose_urgent);
        }
        if plan.preempt != Preempt::default() {
            self.in_flight += 1;
            context.propose_urgent(Command::Preempt(plan.preempt), Waiter::Plan);
        }
        for command in plan.reservations {
            self.in_flight += 1;
            context.propose_urgent(command, Waiter::Plan);
        }
        if !plan.publications.is_empty() {
            self.in_flight += 1;
            let assign = AssignPublications {
                assignments: plan.publications,
            };
            context.propose_urgent(Command::AssignPublications(assign), Waiter::Plan);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(planning: &mut Planning, finished: bool) -> bool {
        planning.begin();
        planning.planned(Cursor::default(), finished, false);
        !planning.clean
    }

    #[test]
    fn what_changes_behind_the_cursor_is_looked_at_in_another_pass() {
        let mut planning = Planning::default();
        assert!(plan(&mut planning, false));
        planning.state_changed();
        assert!(plan(&mut planning, false));
        assert!(
            plan(&mut planning, true),
            "what lies before the cursor has changed since it was looked at"
        );
        assert!(!plan(&mut planning, true), "a whole pass has found nothing");
        planning.state_changed();
        assert!(!plan(&mut planning, true));
    }
}
