//! A grid with its leader's planner, whose tasks run until they are told to stop.

use proto::{
    internal::{
        CreateQueue, GrantTasks, JobSubmission, OpenSession, Preempt, RaiseRules, SetHold, Tick,
    },
    v1::{AttemptKey, Capacity, Cause, Ended, QueueSettings, report_item::Item},
};
use scheduler::{Instruction, NEWEST_RULES, Outcome, Plan, State};

use super::C;
use crate::commands::{apply_at, plan_all, report, submit};

#[derive(Debug, Clone)]
pub struct Grid {
    pub state: State,
    jobs: Vec<u64>,
}

pub fn seconds(seconds: i64) -> Option<prost_types::Duration> {
    Some(prost_types::Duration { seconds, nanos: 0 })
}

impl Grid {
    pub fn new() -> Self {
        let mut grid = Self {
            state: State::new(),
            jobs: Vec::new(),
        };
        for version in 2..=NEWEST_RULES {
            grid.apply(C::RaiseRules(RaiseRules {
                version,
                ..RaiseRules::default()
            }));
        }
        grid
    }

    pub fn apply(&mut self, command: C) -> Outcome {
        let now_ms = self.state.time_ms();
        apply_at(&mut self.state, now_ms, command)
            .outcomes
            .remove(0)
            .unwrap()
    }

    pub fn pass(&mut self, milliseconds: u64) {
        let then_ms = self.state.time_ms() + milliseconds;
        apply_at(&mut self.state, then_ms, C::Tick(Tick {}));
    }

    pub fn create_queue(&mut self, name: &str, settings: QueueSettings) {
        self.apply(C::CreateQueue(CreateQueue {
            request: None,
            name: name.to_owned(),
            settings: Some(settings),
        }));
    }

    pub fn join(&mut self, capacity: Capacity) {
        let worker = format!("w{}", self.state.sessions().len());
        self.apply(C::OpenSession(OpenSession {
            worker,
            capacity: Some(capacity),
            ..OpenSession::default()
        }));
    }

    /// The job's id, unless it is refused.
    pub fn submit(&mut self, job: JobSubmission) -> Option<u64> {
        let now_ms = self.state.time_ms();
        let outcome = apply_at(&mut self.state, now_ms, submit(vec![job]))
            .outcomes
            .remove(0);
        let Ok(Outcome::Jobs { first, .. }) = outcome else {
            return None;
        };
        self.jobs.push(first);
        Some(first)
    }

    /// Holds all jobs, so that their queued tasks compete with no later job.
    pub fn hold_all(&mut self) {
        for job_id in self.jobs.clone() {
            self.apply(C::SetHold(SetHold {
                request: None,
                job_id,
                hold: true,
            }));
        }
        self.apply_grants(&plan_all(&self.state));
    }

    /// Applies a plan without its evictions.
    pub fn apply_grants(&mut self, plan: &Plan) {
        let Plan {
            gangs,
            grants,
            reservations,
            ..
        } = plan.clone();
        for command in gangs.into_iter().map(C::GrantGang) {
            self.apply(command);
        }
        self.apply(C::GrantTasks(GrantTasks { runs: grants }));
        for command in reservations {
            self.apply(command);
        }
    }

    /// Applies the next plan, or waits for the time at which there may be one. Returns false if neither is left.
    pub fn plan(&mut self) -> bool {
        let plan = plan_all(&self.state);
        let is_empty =
            plan.grants.is_empty() && plan.gangs.is_empty() && plan.preempt == Preempt::default();
        self.apply_grants(&plan);
        self.apply(C::Preempt(plan.preempt));
        if let Some(wake_ms) = plan.wake_ms.filter(|_| is_empty) {
            assert!(wake_ms > self.state.time_ms());
            self.pass(wake_ms - self.state.time_ms());
        }
        !is_empty || plan.wake_ms.is_some()
    }

    fn instructions(&self) -> Vec<(u64, Instruction)> {
        let of = |session: u64| {
            self.state
                .instructions_of(session)
                .into_iter()
                .map(move |one| (session, one))
        };
        self.state
            .sessions()
            .flat_map(|session| of(session.id))
            .collect()
    }

    /// The attempts that were asked to stop, with their sessions.
    pub fn victims(&self) -> Vec<(u64, AttemptKey)> {
        let victim = |(session, instruction)| match instruction {
            Instruction::Kill { key, .. } => Some((session, key)),
            _ => None,
        };
        self.instructions().into_iter().filter_map(victim).collect()
    }

    pub fn stop_victims(&mut self) {
        self.victims()
            .into_iter()
            .for_each(|(session, key)| self.end(session, key, Cause::Preempted));
    }

    pub fn end_job(&mut self, job: u64, cause: Cause) {
        for (session, instruction) in self.instructions() {
            match instruction {
                Instruction::Grant { key, .. } if key.job_id == job => {
                    self.end(session, key, cause)
                }
                _ => {}
            }
        }
    }

    pub fn end(&mut self, session: u64, key: AttemptKey, cause: Cause) {
        let sequence = self.state.session(session).unwrap().applied_sequence + 1;
        let ended = Ended {
            cause: cause.into(),
            retryable: true,
            ..Ended::default()
        };
        self.apply(report(session, sequence, &[key], &Item::Ended(ended)));
    }
}
