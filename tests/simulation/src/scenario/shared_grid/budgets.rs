//! An operator who sets one small budget after the other, lets spenders run into it, and lifts it again.

use proto::{
    internal::call_request::Request,
    v1::{
        BudgetPeriod, CancelJobRequest, DeleteBudgetRequest, Job, SetBudgetRequest, SetJobRequest,
    },
};

use super::{PAID, SECOND_US, drivers, open_jobs};
use crate::world::{Stopped, UNIT_NANOS, World};

const SMALL: &str = "small";
/// A budget stays spent for so long that a task which waits in vain is noticed.
const SPENT_US: u64 = 18 * SECOND_US;
/// The longest wait for a spender's start, or for a budget to be spent.
const WAIT_US: u64 = 30 * SECOND_US;

#[derive(Debug, Default)]
pub(super) struct Budgets {
    /// Whether further rounds begin.
    pub is_active: bool,
    round: u64,
    stage: Stage,
    /// The time at which the stage ends at the latest.
    due_us: u64,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum Stage {
    #[default]
    Lifted,
    Starting {
        spender: u64,
    },
    Spending,
    Spent,
}

impl Budgets {
    pub(super) fn is_under_way(&self) -> bool {
        self.stage != Stage::Lifted
    }

    pub(super) fn step(&mut self, world: &mut World) -> Result<(), Stopped> {
        let is_due = world.now_us >= self.due_us;
        let budget = world.oracle.state.budget(SMALL);
        let is_spent = budget.is_some_and(|budget| budget.spent_nanos >= budget.limit_nanos);

        let (stage, span_us) = match self.stage {
            Stage::Lifted if is_due && self.is_active => {
                self.round += 1;
                let spender = world.submit(drivers::spender(self.round, PAID))?;
                (Stage::Starting { spender }, WAIT_US)
            }
            Stage::Starting { spender } if is_due || world.oracle.starts(spender, 0) > 0 => {
                self.set(world)?;
                (Stage::Spending, WAIT_US)
            }
            Stage::Spending if is_due || is_spent => {
                // A queue's budget doesn't keep this one from starting, but blocks its jobs.
                world.submit(drivers::spender(self.round, "high"))?;
                (Stage::Spent, SPENT_US)
            }
            Stage::Spent if is_due => {
                self.lift(world)?;
                (Stage::Lifted, world.random.between(5, 25) * SECOND_US)
            }
            _ => return Ok(()),
        };

        self.stage = stage;
        self.due_us = world.now_us + span_us;
        Ok(())
    }

    /// Sets a budget that lasts for some seconds. Every second one is the queue's, because the others stop all work.
    fn set(&self, world: &mut World) -> Result<(), Stopped> {
        let mut request = SetBudgetRequest {
            request_id: format!("budget {}", self.round),
            name: SMALL.to_owned(),
            period: BudgetPeriod::Month.into(),
            limit_nanos: Some(world.random.between(5, 20) * UNIT_NANOS),
            ..SetBudgetRequest::default()
        };

        if !self.round.is_multiple_of(2) {
            request.queue = PAID.to_owned();
            request.limit_nanos = Some(world.random.between(UNIT_NANOS / 2, 3 * UNIT_NANOS));
        } else if world.random.chance(500) {
            request.owner = world.clients[0].name.clone();
        }
        world.call(Request::SetBudget(request))
    }

    fn lift(&self, world: &mut World) -> Result<(), Stopped> {
        for job in open_jobs(world) {
            if job.queue == PAID || job.name.starts_with(drivers::SPENDER) {
                let cancel = CancelJobRequest {
                    job_id: job.id,
                    ..CancelJobRequest::default()
                };
                world.try_call(Request::CancelJob(cancel))?;
            }
        }

        world.call(Request::DeleteBudget(DeleteBudgetRequest {
            request_id: format!("no budget {}", self.round),
            name: SMALL.to_owned(),
        }))
    }
}

/// Gives the grid a budget that is never spent, so that machines are always charged.
pub(super) fn create_ample(world: &mut World) -> Result<(), Stopped> {
    world.call(Request::SetBudget(SetBudgetRequest {
        request_id: "ample".to_owned(),
        name: "ample".to_owned(),
        period: BudgetPeriod::Day.into(),
        limit_nanos: Some(1_000_000 * UNIT_NANOS),
        ..SetBudgetRequest::default()
    }))
}

/// Lifts the cost limits of the jobs that they hold, after a while.
pub(super) fn lift_cost_limits(world: &mut World, jobs: &[Job]) {
    for job in jobs.iter().filter(|job| job.held) {
        if world.random.chance(200) {
            world.figures.cost_stops += 1;
            let lift = SetJobRequest {
                job_id: job.id,
                max_cost_nanos: Some(0),
                ..SetJobRequest::default()
            };
            world.send(None, Request::SetJob(lift));
        }
    }
}
