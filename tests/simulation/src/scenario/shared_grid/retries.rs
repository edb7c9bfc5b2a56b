//! A user who retries and removes a job and its dependents right after their ends, while one destination is down.

use proto::{
    internal::call_request::Request,
    v1::{
        Dependency, DependencyCondition, DependentsCheck, Destination, JobChange, JobSpec,
        RemoveJobRequest, RetryJobRequest, TaskState,
    },
};
use scheduler::Feature;

use super::{SECOND_US, array, task, work};
use crate::world::{Stopped, World};

/// The longest time for which the jobs may wait to end.
const WAIT_US: u64 = 1_200 * SECOND_US;

#[derive(Debug, Default)]
pub(super) struct Retries {
    /// Whether further rounds begin.
    pub is_active: bool,
    round: Option<Round>,
    /// The number of requests so far.
    requests: u64,
}

#[derive(Debug, Clone, Copy)]
struct Round {
    /// An array that fails until a retry changes it.
    broken: u64,
    /// An array that depends on it task by task.
    twin: u64,
    dependent: u64,
    next: Step,
    due_us: u64,
}

/// The user's reaction to the next end of all three jobs.
#[derive(Debug, Clone, Copy)]
enum Step {
    Fix,
    Rerun,
    Remove,
}

impl Retries {
    pub(super) fn is_under_way(&self) -> bool {
        self.round.is_some()
    }

    pub(super) fn step(&mut self, world: &mut World) -> Result<(), Stopped> {
        let Some(round) = self.round else {
            if self.is_active && world.random.chance(100) {
                self.round = Some(self.begin(world)?);
            }
            return Ok(());
        };

        let jobs = [round.broken, round.twin, round.dependent];
        if let Some(open) = jobs
            .into_iter()
            .find(|id| !world.oracle.state.job_has_ended(*id))
        {
            if world.now_us > round.due_us {
                let detail = world.oracle.why_not_ended(open);
                world.oracle.violated("L2", detail);
            }
            return Ok(());
        }

        let next = match round.next {
            Step::Fix => self.fix(world, &round).map(|()| Some(Step::Rerun))?,
            Step::Rerun => self
                .retry_with_dependent(world, &round, RetryJobRequest::default())
                .map(|()| Some(Step::Remove))?,
            Step::Remove => self.remove(world, &round).map(|()| None)?,
        };
        self.round = next.map(|next| Round {
            next,
            due_us: world.now_us + WAIT_US,
            ..round
        });
        Ok(())
    }

    fn begin(&mut self, world: &mut World) -> Result<Round, Stopped> {
        world.count("destination down");
        world.stalled = Some(Destination::ALL[world.random.below(3) as usize]);

        let mut spec = JobSpec {
            array: array(2),
            ..task(&self.request_id(), "high", 250, 1)
        };
        spec.command.push("broken".to_owned());
        let broken = world.submit(work::reported(spec))?;

        let twin = self.submit_after(world, broken, DependencyCondition::Element)?;
        let dependent = self.submit_after(world, broken, DependencyCondition::Success)?;

        Ok(Round {
            broken,
            twin,
            dependent,
            next: Step::Fix,
            due_us: world.now_us + WAIT_US,
        })
    }

    fn submit_after(
        &mut self,
        world: &mut World,
        job_id: u64,
        condition: DependencyCondition,
    ) -> Result<u64, Stopped> {
        let dependency = Dependency {
            job_id,
            condition: condition.into(),
            ..Dependency::default()
        };
        let spec = JobSpec {
            after: vec![dependency],
            array: array(2),
            ..task(&self.request_id(), "high", 250, 1)
        };

        world.submit(work::reported(spec))
    }

    fn fix(&mut self, world: &mut World, round: &Round) -> Result<(), Stopped> {
        // The twin is skipped again at once.
        self.retry(world, round.twin, RetryJobRequest::default())?;

        let change = JobChange {
            env: [("FIX".to_owned(), "yes".to_owned())].into(),
            ..JobChange::default()
        };
        let fix = RetryJobRequest {
            change: Some(change),
            states: vec![TaskState::Failed.into(), TaskState::Cancelled.into()],
            ..RetryJobRequest::default()
        };
        self.retry_with_dependent(world, round, fix)
    }

    fn retry_with_dependent(
        &mut self,
        world: &mut World,
        round: &Round,
        request: RetryJobRequest,
    ) -> Result<(), Stopped> {
        let check = DependentsCheck {
            all: true,
            ..DependentsCheck::default()
        };
        let request = RetryJobRequest {
            check_dependents: Some(check),
            ..request
        };
        if !self.retry(world, round.broken, request)? {
            return Ok(());
        }

        let request = RetryJobRequest {
            wait_again_for: vec![round.broken],
            ..RetryJobRequest::default()
        };
        self.retry(world, round.dependent, request).map(drop)
    }

    /// Returns whether a job is retried. Only a shortage of memory, or a move to the history, is a reason to refuse.
    fn retry(
        &mut self,
        world: &mut World,
        job_id: u64,
        mut request: RetryJobRequest,
    ) -> Result<bool, Stopped> {
        request.request_id = self.request_id();
        request.job_id = job_id;
        if !world.oracle.state.has(Feature::OneAdmission) {
            request.states.clear();
            request.wait_again_for.clear();
        }
        if !request.wait_again_for.is_empty() {
            world
                .oracle
                .expect_waiting_again(job_id, request.wait_again_for.clone());
        }

        let Some(refusal) = world.try_call(Request::RetryJob(request))? else {
            return Ok(true);
        };
        let is_for_memory = world.oracle.state.gone(job_id).is_some()
            || refusal.message.contains("short of memory");
        world.expect(
            is_for_memory,
            format!("the retry of job {job_id} is refused: {}", refusal.message),
        )?;
        Ok(false)
    }

    /// Removes the jobs, which is refused until accounting has them, and brings the destination back.
    fn remove(&mut self, world: &mut World, round: &Round) -> Result<(), Stopped> {
        for job_id in [round.dependent, round.twin, round.broken] {
            let request_id = self.request_id();
            world.try_call(Request::RemoveJob(RemoveJobRequest { request_id, job_id }))?;
        }

        world.stalled = None;
        Ok(())
    }

    fn request_id(&mut self) -> String {
        self.requests += 1;
        format!("second life {}", self.requests)
    }
}
