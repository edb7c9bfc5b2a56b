//! The timing of the leader's plans: one plan is in flight, and the next follows any change.

use std::collections::{BTreeMap, BTreeSet};

use proto::internal::{
    AssignPublications, Entry, GrantRun, GrantTasks, Preempt, Tick, command::Command,
};
use scheduler::{Cursor, Event, HintChanges, Hints, PanicGuard, Plan, State};

use crate::{core::context::Context, limits, raft::proposals::Waiter, workers::locality::Caches};

/// The time between two looks for hints that no longer hold.
const HINT_REVIEW_INTERVAL_MS: u64 = 1_000;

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
    hints: Hints,
    /// The local time from which the hints are reviewed again.
    hint_review_ms: u64,
    /// Whether some worker may not have reached this leader yet.
    awaits_workers: bool,
}

impl Planning {
    /// Follows the events of an applied entry.
    pub(crate) fn note_events(&mut self, state: &State, events: &[Event]) {
        self.hints.note(state, events);
        self.state_changed();
    }

    /// Notes that a worker has a new stream, on which it has got no hints yet.
    pub(crate) fn session_resumed(&mut self, state: &State, session: u64) {
        self.hints.restart(state, session);
    }

    /// The changes of hints that workers are to be told, by session. They wait while a plan is in flight, since its tasks
    /// still look queued.
    pub(crate) fn take_hint_changes(&mut self, context: &Context) -> BTreeMap<u64, HintChanges> {
        if self.in_flight > 0 {
            return BTreeMap::new();
        }

        if context.now_ms() >= self.hint_review_ms {
            self.hint_review_ms = context.now_ms() + HINT_REVIEW_INTERVAL_MS;
            self.hints.drop_outdated(context.state());
        }
        self.hints.take_changes(context.state())
    }

    pub(crate) fn reset(&mut self) {
        *self = Self {
            granted_tasks: self.granted_tasks,
            ..Self::default()
        };
    }

    /// Begins a term. Evictions wait for the workers to reconnect, because one that is still missing may have free room
    /// or cheaper victims.
    pub(crate) fn start_leading(&mut self, context: &Context) {
        self.reset();

        let deadline_ms = context.log_ms() + context.settings().unheard_after_ms();
        self.cursor.allow_evictions_from(deadline_ms);
        self.awaits_workers = true;
    }

    /// Ends a new leader's wait early once it has heard every worker.
    fn allow_evictions_if_all_heard(&mut self, state: &State, heard: &BTreeSet<u64>) {
        if self.awaits_workers && heard.len() >= state.sessions().len() {
            self.cursor.allow_evictions_from(0);
            self.awaits_workers = false;
        }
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

    /// Begins a new pass over all jobs, unless the cursor is in the middle of one.
    fn begin(&mut self) {
        if self.in_pass {
            return;
        }

        self.in_pass = true;
        self.changed_in_pass = false;
        self.wake_ms = None;
    }

    /// Records a plan's result: the cursor for the next plan, whether the pass is finished, and whether the plan
    /// proposes anything.
    fn planned(&mut self, cursor: Cursor, finished: bool, proposes: bool) {
        self.cursor = cursor;
        self.in_pass = !finished;
        self.clean = finished && !proposes && !self.changed_in_pass;
    }

    /// Runs the planner from the cursor on, and proposes its plan. `heard` holds the sessions that may get grants.
    pub(crate) fn plan(&mut self, context: &mut Context, heard: &BTreeSet<u64>, caches: &Caches) {
        self.just_granted = false;
        if !self.may_plan(context, heard) {
            return;
        }
        if self.clean {
            return self.wake_if_due(context);
        }

        self.allow_evictions_if_all_heard(context.state(), heard);
        self.begin();
        let mut plan = self.next_plan(context.state(), heard, caches);

        let proposes =
            !plan.grants.is_empty() || !plan.gangs.is_empty() || !plan.publications.is_empty();
        self.planned(std::mem::take(&mut plan.cursor), plan.finished, proposes);
        self.wake_ms = [self.wake_ms, plan.wake_ms].into_iter().flatten().min();

        self.propose_plan(context, plan);
    }

    /// The plan for a state, from the cursor on.
    pub(crate) fn next_plan(&self, state: &State, heard: &BTreeSet<u64>, caches: &Caches) -> Plan {
        let plan = caches.plan(
            state,
            heard,
            &self.hints,
            &self.cursor,
            limits::MAX_PLAN_STEPS,
        );

        for run in &plan.grants {
            state.panic_if_planted(run.job_id, "Plan");
        }
        plan
    }

    /// Whether the last plan is decided, planning isn't paused, and some session may get grants or a job may reserve.
    fn may_plan(&self, context: &Context, heard: &BTreeSet<u64>) -> bool {
        self.in_flight == 0
            && context.now_ms() >= self.not_before_ms
            && (!heard.is_empty() || context.state().reserves_without_workers())
    }

    /// Proposes a `Tick` once time alone may allow more, because the state's time moves only with an entry.
    fn wake_if_due(&mut self, context: &mut Context) {
        let is_due = self
            .wake_ms
            .is_some_and(|wake_ms| wake_ms <= context.log_ms());
        if is_due {
            self.wake_ms = None;
            self.propose(context, Command::Tick(Tick {}));
        }
    }

    /// Proposes the commands of a plan, in the order that [`Plan`] prescribes.
    fn propose_plan(&mut self, context: &mut Context, plan: Plan) {
        for gang in plan.gangs {
            self.granted_tasks += gang.sessions.len() as u64;
            self.propose(context, Command::GrantGang(gang));
        }

        if !plan.grants.is_empty() {
            self.just_granted = true;
            self.granted_tasks += count_tasks(&plan.grants);
            let runs = plan.grants;
            self.propose(context, Command::GrantTasks(GrantTasks { runs }));
        }

        if plan.preempt != Preempt::default() {
            self.propose(context, Command::Preempt(plan.preempt));
        }
        for command in plan.reservations {
            self.propose(context, command);
        }

        if !plan.publications.is_empty() {
            let assign = AssignPublications {
                assignments: plan.publications,
            };
            self.propose(context, Command::AssignPublications(assign));
        }
    }

    fn propose(&mut self, context: &mut Context, command: Command) {
        self.in_flight += 1;
        context.propose_urgent(command, Waiter::Plan);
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
        // A command that panics must reach the log, where it is dropped and its caller is told.
        if context.skips_panics() {
            return;
        }

        let backlog = context.state().backlog();
        let is_idle = backlog.queued_tasks == 0 && backlog.unended_jobs <= limits::IDLE_JOBS;
        if !is_idle || !self.may_plan(context, heard) {
            return;
        }
        let Some(commands) = context.lonely_submits(limits::IDLE_COMMANDS) else {
            return;
        };

        let entry = Entry {
            proposer: 0,
            sequence: 0,
            time_ms: context.log_ms(),
            wall_ms: context.wall_ms(),
            commands,
        };
        let mut next_state = context.state().clone();
        let index = context.applied_index() + 1;
        if let Err(panic) = PanicGuard::default().apply(&mut next_state, index, &entry) {
            panic.resume();
        }

        let plan = caches.plan(
            &next_state,
            heard,
            &self.hints,
            &Cursor::default(),
            limits::IDLE_PLAN_STEPS,
        );
        if plan.grants.is_empty() {
            return;
        }

        self.granted_tasks += count_tasks(&plan.grants);
        self.in_flight += 1;
        let grant = Command::GrantTasks(GrantTasks { runs: plan.grants });
        context.propose_last(grant, Waiter::Plan);
    }
}

fn count_tasks(runs: &[GrantRun]) -> u64 {
    let ranges = runs.iter().filter_map(|run| run.tasks);
    ranges.map(|range| u64::from(range.count)).sum()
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
