//! The five bounds, judged once a second from the tasks that run. L is the longest later task, and G the longest of the rival.

use super::{
    BOOT_S, PATIENCE_S,
    case::{Case, Supply},
};
use crate::{
    scenario::SECOND_US,
    world::{Stopped, World},
};

/// The time for plans, log entries, the pool's evaluations, the fleet's answers and the looks themselves.
const MARGIN_S: u64 = 6;
/// The further time for each fault: an election, or an agent's restart, and the workers' return.
const FAULT_MARGIN_S: u64 = 10;
/// A shortage lasts for this many times L, which is well beyond Q3.
const SHORTAGE_IN_TASKS: u64 = 4;
/// The back-off after a shortage of 90 s to 210 s. It doubles from 30 s with each failed start.
const BACKOFF_S: u64 = 120;

/// The progress of one case.
#[derive(Debug)]
pub(super) struct Watch {
    case: Case,
    later_job: u64,
    has_bystanders: bool,
    submit_s: u64,
    /// Empty until their submit.
    urgent_jobs: Vec<u64>,
    margin_s: u64,
    /// The sum of the time for which each unit of the limit has stood idle during the shortage.
    idle_unit_s: u64,
    idle_worker_s: u64,
    is_over: bool,
}

impl Watch {
    pub(super) fn new(case: Case, later_job: u64, has_bystanders: bool, world: &mut World) -> Self {
        let delay_s = world.random.between(1, 2 * case.later.longest_s);
        Self {
            case,
            later_job,
            has_bystanders,
            submit_s: now_s(world) + delay_s,
            urgent_jobs: Vec::new(),
            margin_s: MARGIN_S,
            idle_unit_s: 0,
            idle_worker_s: 0,
            is_over: false,
        }
    }

    pub(super) fn is_over(&self) -> bool {
        self.is_over
    }

    pub(super) fn look(&mut self, world: &mut World, has_fault: bool) -> Result<(), Stopped> {
        if self.is_over || now_s(world) < self.submit_s {
            return Ok(());
        }
        if self.urgent_jobs.is_empty() {
            self.urgent_jobs = self.case.submit_urgent(world)?;
            self.submit_s = now_s(world);
        }
        if has_fault {
            self.margin_s += FAULT_MARGIN_S;
        }

        let started: u64 = self.urgent_jobs.iter().map(|id| running(world, *id)).sum();
        if started >= self.case.possible_tasks() {
            self.is_over = true;
            return Ok(());
        }

        self.check_wait(world)?;
        self.check_idle_parts(world)?;
        self.check_idle_worker(world)
    }

    /// Q1, Q2 and Q5.
    fn check_wait(&self, world: &mut World) -> Result<(), Stopped> {
        let later_s = self.case.later.longest_s;
        let of_pool = if self.has_bystanders { "Q5" } else { "Q1" };

        let (invariant, bound_s) = match self.case.supply {
            Supply::AtZero | Supply::OneBusyMachine => (of_pool, later_s + BOOT_S),
            Supply::SoldOut => (
                of_pool,
                self.shortage_s() + BACKOFF_S + later_s + 2 * BOOT_S,
            ),
            Supply::AtMaximum => ("Q2", 3 * (self.case.rival.longest_s + later_s)),
        };
        let wait_s = now_s(world) - self.submit_s;
        self.check(world, invariant, "its tasks wait", wait_s, bound_s)
    }

    /// Q3. This also ends the shortage.
    fn check_idle_parts(&mut self, world: &mut World) -> Result<(), Stopped> {
        if now_s(world) >= self.submit_s + self.shortage_s() {
            world.sold_out_pools.remove(&self.case.owner);
        }
        if !world.sold_out_pools.contains(&self.case.owner) {
            return Ok(());
        }

        self.idle_unit_s += self.case.units - running(world, self.later_job);
        let parts = self.case.possible_tasks() * self.case.width;
        let idle_s = self.idle_unit_s / parts;

        let bound_s = PATIENCE_S.max(2 * self.case.later.longest_s);
        self.check(world, "Q3", "its parts stand idle", idle_s, bound_s)
    }

    /// Q4.
    fn check_idle_worker(&mut self, world: &mut World) -> Result<(), Stopped> {
        let machines = world.oracle.state.machines(&self.case.owner);
        let has_idle_worker = machines
            .iter()
            .any(|machine| machine.idle && machine.session.is_some() && !machine.retired);
        self.idle_worker_s += u64::from(has_idle_worker);

        let bound_s = self.case.later.longest_s;
        self.check(
            world,
            "Q4",
            "a worker stands idle",
            self.idle_worker_s,
            bound_s,
        )
    }

    fn shortage_s(&self) -> u64 {
        SHORTAGE_IN_TASKS * self.case.later.longest_s
    }

    fn check(
        &self,
        world: &mut World,
        invariant: &'static str,
        what: &str,
        span_s: u64,
        bound_s: u64,
    ) -> Result<(), Stopped> {
        if span_s <= bound_s + self.margin_s {
            return Ok(());
        }

        let why = world.oracle.why_not_ended(self.urgent_jobs[0]);
        let detail = format!(
            "{what} for {span_s} s, and the bound is {bound_s} s, in {:?}: {why}",
            self.case
        );
        world.oracle.violated(invariant, detail);
        Err(Stopped)
    }
}

fn now_s(world: &World) -> u64 {
    world.now_us / SECOND_US
}

fn running(world: &World, job: u64) -> u64 {
    let job = world.oracle.state.job(job).unwrap_or_default();
    let tasks = job.tasks.unwrap_or_default();
    tasks.leased + tasks.running
}
