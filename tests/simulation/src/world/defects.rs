//! Workers on which every task of some jobs fails, at once or late.

use proto::v1::WorkerState;
use worker_core::Key;

use super::World;
use crate::{plant::Plant, random::Random};

/// Separates the defects' random numbers from the seed's others.
const STREAM: u64 = 0xdefe_c700_0000;
/// The run time of a task that fails at once.
pub(crate) const AT_ONCE_US: u64 = 2_000;

/// A cause of failures.
#[derive(Debug, Clone)]
pub(crate) struct Defect {
    pub(crate) scope: DefectScope,
    pub(crate) exit_code: i32,
    pub(crate) run_us: u64,
    /// The attempts that it has failed so far.
    pub(crate) attempts: u64,
}

/// The attempts that a defect fails.
#[derive(Debug, Clone, Copy)]
pub(crate) enum DefectScope {
    /// On one worker, those of every job whose id is a multiple of `job_step`.
    Worker { worker: usize, job_step: u64 },
    /// On all workers, those of a share of each job's tasks, as with bad parameters.
    Tasks { permille: u64 },
}

impl Defect {
    pub(crate) fn new(scope: DefectScope, run_us: u64) -> Self {
        Self {
            scope,
            exit_code: 1,
            run_us,
            attempts: 0,
        }
    }
}

impl DefectScope {
    fn covers(self, on_worker: usize, key: Key) -> bool {
        match self {
            Self::Worker { worker, job_step } => {
                worker == on_worker && key.job.is_multiple_of(job_step)
            }
            Self::Tasks { permille } => {
                Random::new(STREAM ^ (key.job << 32) ^ u64::from(key.ordinal)).chance(permille)
            }
        }
    }
}

/// A third of the seeds have a broken worker.
pub(super) fn are_in(seed: u64, plant: Option<Plant>) -> bool {
    plant.is_none() && seed % 3 == 2
}

impl World {
    /// Breaks one worker for the whole run, unless the run measures fair shares.
    pub(super) fn break_a_worker(&mut self, seed: u64) {
        if self.workload.saturation().is_some() {
            return;
        }

        let mut random = Random::new(seed ^ STREAM);
        let scope = DefectScope::Worker {
            worker: random.below(self.workers.len() as u64) as usize,
            job_step: random.between(1, 3),
        };
        let run_us = if random.chance(500) {
            AT_ONCE_US
        } else {
            random.between(1_000_000, 5_000_000)
        };
        let exit_code = if random.chance(300) { 127 } else { 1 };

        self.defects.push(Defect {
            exit_code,
            ..Defect::new(scope, run_us)
        });
    }

    /// Removes the defect of a quarantined worker, and returns whether there was one. A multi-node job that needs all
    /// workers rightly waits for the end of that quarantine.
    pub(super) fn repair_quarantined_worker(&mut self) -> bool {
        let is_quarantined = |defect: &mut Defect| {
            let DefectScope::Worker { worker, .. } = defect.scope else {
                return false;
            };
            let view = self.oracle.state.worker(&self.workers[worker].name);
            view.is_some_and(|view| view.state() == WorkerState::Quarantined)
        };
        self.defects.extract_if(.., is_quarantined).count() > 0
    }

    /// The exit code and run time of an attempt that starts now, if a defect fails it.
    pub(super) fn defective_end(&mut self, worker: usize, key: Key) -> Option<(i32, u64)> {
        let defect = self
            .defects
            .iter_mut()
            .find(|defect| defect.scope.covers(worker, key))?;
        defect.attempts += 1;
        let end = (defect.exit_code, defect.run_us);

        self.count("task failed by a defect");
        Some(end)
    }
}
