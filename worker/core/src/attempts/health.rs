//! An unhealthy worker: the grid hears of it, the affected tasks go elsewhere, and their failures are the machine's fault.

use std::collections::{BTreeMap, BTreeSet};

use proto::{
    faults::MAX_FAULTS,
    v1::{Cause, Ended, FaultKind, WorkerFault},
};

use super::{Attempt, AttemptState, clip};
use crate::{Core, Fault, Key, Task, disks::blame_worker, timing::FAULT_RETURN_MS};

/// The driver's latest findings. A restarted agent checks again.
#[derive(Debug, Default)]
pub(crate) struct Health {
    faults: Vec<Fault>,
    /// The description of each process that has outlived SIGKILL.
    unkillable: BTreeMap<Key, String>,
    /// The jobs of which no further attempt is returned before `return_ms`.
    returned_jobs: BTreeSet<u64>,
    return_ms: u64,
}

impl Health {
    pub(crate) fn has_faults(&self) -> bool {
        !self.faults.is_empty()
    }

    /// The first fault that affects a task.
    pub(super) fn fault_of(&self, task: Option<&Task>) -> Option<Box<WorkerFault>> {
        let fault = self.faults.iter().find(|fault| fault.affects(task))?;
        Some(Box::new(fault.report.clone()))
    }

    /// The faults for a renewal.
    pub(crate) fn report(&self) -> Vec<WorkerFault> {
        let processes = self.unkillable.iter().map(|(key, process)| {
            let reason = format!("{process} of job {} has outlived SIGKILL", key.job);
            WorkerFault {
                attempt: Some((*key).into()),
                ..WorkerFault::new(FaultKind::Process, reason)
            }
        });

        let checks = self.faults.iter().map(|fault| fault.report.clone());
        checks.chain(processes).take(MAX_FAULTS).collect()
    }

    pub(crate) fn note_unkillable(&mut self, key: Key, process: String) {
        self.unkillable.insert(key, process);
    }
}

impl Attempt {
    /// The fault of a disk or a share that the attempt's process uses.
    fn file_system_fault(&self) -> Option<&WorkerFault> {
        let fault = self.fault.as_deref()?;
        matches!(fault.kind(), FaultKind::Disk | FaultKind::Share).then_some(fault)
    }

    /// Whether the keeper is starting the process on a file system that has failed, and another attempt is allowed.
    fn is_stuck_starting(&self) -> bool {
        let spec = self.task.as_ref().and_then(|task| task.job.spec.as_ref());
        let may_run_again = spec.is_some_and(|spec| !spec.at_most_once);
        let is_starting = matches!(self.stage, AttemptState::Spawning) && self.kill.is_none();

        is_starting && may_run_again && self.file_system_fault().is_some()
    }

    /// Gives the reason to the end of a start that was stopped for a fault.
    pub(super) fn explain_stop(&self, ended: &mut Ended) {
        if let Some(fault) = self.file_system_fault() {
            ended.detail = clip(format!("its worker couldn't start it: {}", fault.reason));
            ended.agent_restarted = false;
        }
    }

    /// Blames the failure of the attempt's process on the worker, if a fault may explain it.
    pub(super) fn blamed(&self, mut ended: Ended) -> Ended {
        let Some(fault) = self.file_system_fault() else {
            return ended;
        };

        // The program may be on that file system. A shell reports the same with these codes.
        let shell_code = match ended.cause() {
            Cause::CommandNotExecutable => Some(126),
            Cause::CommandNotFound => Some(127),
            _ => None,
        };
        if let Some(code) = shell_code {
            ended.cause = Cause::ExitCode.into();
            ended.exit_code = code;
        }

        blame_worker(
            ended,
            &format!("its worker was unhealthy ({})", fault.reason),
        )
    }
}

impl Core {
    /// News of the health checks; a repeat changes nothing.
    pub(crate) fn faults_changed(&mut self, faults: Vec<Fault>) {
        if self.health.faults == faults {
            return;
        }
        self.health.faults = faults;
        self.renew_now();

        // These may have left the wait queues, and would never start.
        let held_back: Vec<Key> = self.unstarted_with_faults().collect();
        for key in held_back {
            self.give_back(key);
        }

        let mut stuck = Vec::new();
        for (key, attempt) in &mut self.attempts.all {
            attempt.fault = self.health.fault_of(attempt.task.as_deref());
            if attempt.is_stuck_starting() {
                stuck.push(*key);
            }
        }

        for key in stuck {
            self.stop_attempt(key, Cause::WorkerLost, None);
        }
    }

    /// Whether a fault affects this attempt.
    pub(super) fn has_fault(&self, key: &Key) -> bool {
        let attempt = self.attempts.all.get(key);
        attempt.is_some_and(|attempt| attempt.fault.is_some())
    }

    /// Returns the unstarted attempts that a fault affects. That is rate-limited for each job, because a grid that doesn't
    /// know the fault grants them again.
    pub(crate) fn return_from_faults(&mut self) {
        if !self.health.has_faults() {
            return;
        }
        if self.now_ms >= self.health.return_ms {
            self.health.returned_jobs.clear();
        }

        let is_due = |key: &Key| !self.health.returned_jobs.contains(&key.job);
        let keys: Vec<Key> = self.unstarted_with_faults().filter(is_due).collect();
        for key in keys {
            if self.health.returned_jobs.is_empty() {
                self.health.return_ms = self.now_ms + FAULT_RETURN_MS;
            }
            self.health.returned_jobs.insert(key.job);
            self.give_back(key);
        }
    }

    /// The time when [`Self::return_from_faults`] is due, if it has attempts to return.
    pub(crate) fn faults_timer_ms(&self) -> Option<u64> {
        let has_attempts =
            self.health.has_faults() && self.unstarted_with_faults().next().is_some();
        has_attempts.then_some(self.health.return_ms)
    }

    fn unstarted_with_faults(&self) -> impl Iterator<Item = Key> {
        self.attempts
            .all
            .iter()
            .filter(|(_, attempt)| attempt.fault.is_some() && attempt.stage.is_unstarted())
            .map(|(key, _)| *key)
    }

    /// Forgets the unkillable processes that have ended after all.
    pub(crate) fn forget_ended_processes(&mut self) {
        if self.health.unkillable.is_empty() {
            return;
        }

        let living: BTreeSet<Key> = self.with_process().collect();
        self.health.unkillable.retain(|key, _| living.contains(key));
    }
}
