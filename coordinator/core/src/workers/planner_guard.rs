//! Panics of the leader's planners. They only read the state, so the job at fault is cancelled through the log like any
//! other (`docs/design/recovery.md`).

use std::panic::{AssertUnwindSafe, catch_unwind};

use proto::internal::{CancelTasks, command::Command};
use scheduler::{Panic, SET_ASIDE_REASON, State};

use crate::{core::context::Context, limits, observer::Work, raft::proposals::Waiter};

/// Runs one planner, and pauses it after a panic.
#[derive(Debug, Default)]
pub(crate) struct PlannerGuard {
    /// After a panic, the planner doesn't run before this local time.
    not_before_ms: u64,
}

impl PlannerGuard {
    /// Runs the planner unless it is paused. A panic must be passed on to [`Self::cancel_faulty_jobs`].
    pub(crate) fn run(
        &self,
        context: &mut Context,
        planner: impl FnOnce(&mut Context),
    ) -> Result<(), Panic> {
        if context.now_ms() < self.not_before_ms {
            return Ok(());
        }
        context.state().forget_last_used_job();

        let result = catch_unwind(AssertUnwindSafe(|| planner(&mut *context)));
        result.map_err(|payload| Panic::of_reader(payload, "the planner", context.state()))
    }

    /// Proposes to cancel the jobs on which `rehearsal`, a run of the planner without effects, panics.
    ///
    /// # Panics
    /// With `panic` as the payload, unless this member skips panics.
    pub(crate) fn cancel_faulty_jobs(
        &mut self,
        context: &mut Context,
        panic: Panic,
        rehearsal: impl Fn(&State),
    ) {
        // The search may be slow, and like an entry it would take any other leader as long.
        context.begin(Work::Entry(panic.index()));
        let jobs = context.jobs_to_cancel(panic, rehearsal);
        context.begin(Work::Upkeep);

        for job_id in jobs {
            let cancel = CancelTasks {
                job_id,
                reason: SET_ASIDE_REASON.to_owned(),
                ..CancelTasks::default()
            };
            context.propose_urgent(Command::CancelTasks(cancel), Waiter::Nobody);
        }

        context.report_skipped();
        self.not_before_ms = context.now_ms() + limits::PANIC_PAUSE_MS;
    }
}
