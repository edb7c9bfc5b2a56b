//! The time of a paused worker's next trial.
//!
//! A job that runs elsewhere loses only speed by a pause, so its trials become rare. A *stranded* job has nothing but its
//! paused workers, so it keeps trying them.

use crate::{
    Feature, State,
    job::{Job, Streak, Streaks},
    limits,
    plan::Planner,
    resources::{
        requirements::Requirements,
        session::{Session, WorkerDescriptor},
    },
};

/// A job for which workers are paused, or one of its tasks whose memory has grown.
pub(super) struct PausedJob<'s> {
    state: &'s State,
    pub id: u64,
    pub job: &'s Job,
    streaks: &'s Streaks,
    pub requirements: &'s Requirements,
    pub grown: Option<u32>,
    /// The job runs on no other worker, and none is on its way.
    pub is_stranded: bool,
    /// A worker that could take a task is on its way.
    awaits_worker: bool,
    /// Whether the rules have [`Feature::SteadyTrials`].
    pub has_steady_trials: bool,
}

/// The workers that are missing from a plan, and will soon be there.
#[derive(Debug)]
pub(super) struct AwaitedWorkers<'s> {
    booting: Vec<WorkerDescriptor>,
    reconnecting: Vec<&'s Session>,
}

/// A job's next trial, for `explain`. The most promising answer is the least.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum NextTrial {
    /// The log time at which it is due. That may have passed.
    Due { time_ms: u64 },
    /// The next one depends on an attempt that is open there.
    Running,
    /// Other tasks fill the worker.
    AwaitsRoom,
    /// All queued tasks are at risk, and the job isn't stranded.
    NoTask,
}

impl PausedJob<'_> {
    /// The log time at which a streak's present pause is over; `None` while it waits for the outcome of an attempt there.
    pub fn pause_end_ms(&self, streak: &Streak) -> Option<u64> {
        let end_ms = self.streaks.trial_ms(streak);
        let open_since_ms = self.open_since_ms(streak);
        if !self.is_stranded {
            return open_since_ms.is_none().then_some(end_ms);
        }

        let after_failure_ms = end_ms.min(streak.failed_ms + limits::STRANDED_PAUSE_MS);
        let after_grant_ms = open_since_ms.map_or(0, |ms| ms + limits::STRANDED_PAUSE_MS);
        Some(after_failure_ms.max(after_grant_ms))
    }

    /// The log time of the latest grant among the attempts that will extend or end a streak.
    fn open_since_ms(&self, streak: &Streak) -> Option<u64> {
        let (_, session) = self.state.sessions.of_worker(&streak.worker)?;
        let attempts = streak.open_attempts(self.id, self.job, session);
        attempts.map(|lease| lease.granted_ms).max()
    }

    /// The log time from which a task may be a trial; `None` if it is at risk, and must wait for another worker.
    pub fn trial_ms(&self, streak: &Streak, is_at_risk: bool) -> Option<u64> {
        let end_ms = self.pause_end_ms(streak)?;
        if !is_at_risk || self.is_stranded {
            return Some(end_ms);
        }

        let is_outnumbered = !streak.is_long() && streak.failures < self.job.counts.succeeded;
        let is_single = streak.failures == 1 && !self.awaits_worker;
        let looks_like_chance = self.has_steady_trials && (is_single || is_outnumbered);
        looks_like_chance.then(|| end_ms.max(streak.weighing_ms()))
    }
}

impl State {
    /// The earliest trial of a job on any worker; `None` if it has none to expect, for example because it is held.
    pub(crate) fn next_trial(&self, id: u64, requirements: &Requirements) -> Option<NextTrial> {
        let mut planner = Planner::of_responsive(self);
        let paused = planner.paused_job(id, requirements, None)?;

        let pauses = paused.job.pauses();
        pauses
            .filter_map(|streak| planner.next_trial_on(&paused, streak))
            .min()
    }
}

impl<'s> Planner<'s> {
    /// `None` if no worker is paused for the job.
    pub(super) fn paused_job(
        &self,
        id: u64,
        requirements: &'s Requirements,
        grown: Option<u32>,
    ) -> Option<PausedJob<'s>> {
        if requirements.paused_workers.is_empty() {
            return None;
        }

        let job = self.job(id);
        let has_steady_trials = self.state.has(Feature::SteadyTrials);
        let awaits_worker = self.awaits_worker_for(requirements);
        let is_stranded = has_steady_trials && !awaits_worker && !self.runs_elsewhere(id, job);

        Some(PausedJob {
            state: self.state,
            id,
            job,
            streaks: job.streaks()?,
            requirements,
            grown,
            is_stranded,
            awaits_worker,
            has_steady_trials,
        })
    }

    /// Whether a job has a lease on a worker that isn't paused for it, or a grant or claim in this plan.
    fn runs_elsewhere(&self, id: u64, job: &Job) -> bool {
        let mut on_paused_workers = 0;
        for streak in job.pauses() {
            if let Some((_, session)) = self.state.sessions.of_worker(&streak.worker) {
                on_paused_workers += job.leases_on(id, session).count();
            }
        }

        let leases = job.counts.leased + job.counts.running;
        leases as usize > on_paused_workers || self.has_placed_tasks(id)
    }

    /// Whether a booting machine could hold a task, or a worker that hasn't reached a new leader yet has room for it.
    fn awaits_worker_for(&self, requirements: &Requirements) -> bool {
        let awaited = self.trials.awaited.get_or_init(|| self.awaited_workers());
        let could_hold = |worker: &WorkerDescriptor| requirements.shape_on(worker).is_some();
        let has_room = |session: &&Session| {
            could_hold(&session.descriptor) && requirements.fit_into(&session.free())
        };

        awaited.booting.iter().any(could_hold) || awaited.reconnecting.iter().any(has_room)
    }

    fn awaited_workers(&self) -> AwaitedWorkers<'s> {
        let state = self.state;
        let booting = state.booting().into_iter().map(|(worker, _)| worker);
        let sessions = state.sessions.iter();
        let reconnecting = sessions.filter(|(id, _)| self.is_reconnecting(**id));

        AwaitedWorkers {
            booting: booting.collect(),
            reconnecting: reconnecting.map(|(_, session)| session).collect(),
        }
    }

    fn next_trial_on(&mut self, paused: &PausedJob<'s>, streak: &Streak) -> Option<NextTrial> {
        let worker = self.paused_worker(paused.requirements, streak)?;
        let has_room = self
            .paused_worker_with_room(paused.id, paused.requirements, streak)
            .is_some();
        if paused.open_since_ms(streak).is_some() && !(has_room && paused.is_stranded) {
            return Some(NextTrial::Running);
        }
        if !paused.job.startable() {
            return None;
        }

        // Without a pending task, the next trial is one that has failed and backs off.
        let task = self.task_for_trial(paused, streak, 0, worker);
        let is_at_risk = task.is_none_or(|task| task.is_at_risk());
        let Some(time_ms) = paused.trial_ms(streak, is_at_risk) else {
            return Some(NextTrial::NoTask);
        };

        Some(if has_room {
            NextTrial::Due { time_ms }
        } else {
            NextTrial::AwaitsRoom
        })
    }
}
