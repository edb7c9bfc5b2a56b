//! The validation of a submitted job's dependencies.

use proto::{
    ErrorReason,
    internal::{Dependency, JobSubmission, dependency::On},
    v1::{DependencyCondition, JobState},
};

use crate::{Feature, Rejection, State, apply::dependencies::state_word, limits};

/// The highest exit code of a process.
const MAX_EXIT_CODE: u32 = 255;

impl State {
    /// Validates the dependencies of a job with this number of tasks. `earlier_sizes` has the task counts of the
    /// submit's earlier jobs.
    pub(super) fn admit_dependencies(
        &self,
        job: &JobSubmission,
        tasks: u64,
        earlier_sizes: &[u64],
    ) -> Result<(), Rejection> {
        let count = job.after.len();
        let most = limits::DEPENDENCIES;
        if count > most {
            let message = format!("the job waits for {count} others, {most} at most");
            let hint = "let a job in between wait for some of them";
            return Err(Rejection::invalid("after", message).hint(hint));
        }

        for dependency in &job.after {
            admit_condition(dependency)?;
            if dependency.condition() == DependencyCondition::Unsuccessful {
                self.admit_since(Feature::AfterUnsuccessful.since())?;
            }

            let awaited_size = self.admit_awaited_job(dependency, earlier_sizes)?;

            if dependency.condition() == DependencyCondition::Element
                && let Some(size) = awaited_size
                && size != tasks
            {
                let message =
                    format!("an array of {tasks} tasks can't wait task by task for one of {size}");
                let hint = "make both arrays of one size";
                return Err(Rejection::invalid("after", message).hint(hint));
            }
        }

        Ok(())
    }

    /// Finds the job that a dependency names, and returns its number of tasks. A job in the history gives `None`: its
    /// outcome applies to all tasks alike, so its size doesn't matter.
    fn admit_awaited_job(
        &self,
        dependency: &Dependency,
        earlier_sizes: &[u64],
    ) -> Result<Option<u64>, Rejection> {
        let id = match dependency.on {
            Some(On::JobId(id)) => id,
            Some(On::Position(position)) => {
                return size_of_earlier_job(position, earlier_sizes).map(Some);
            }
            None => return Err(Rejection::invalid("after", "a dependency names no job")),
        };

        if let Some(job) = self.jobs.get(id) {
            return Ok(Some(u64::from(job.tasks.count())));
        }

        let Some(gone) = self.jobs.gone(id) else {
            return Err(Rejection::job_not_found("after", id));
        };
        admit_gone(id, gone.state, dependency)?;
        Ok(None)
    }
}

/// The number of tasks of the job at a position in the same submit, which must come before the job that waits for it.
fn size_of_earlier_job(position: u32, earlier_sizes: &[u64]) -> Result<u64, Rejection> {
    if let Some(size) = earlier_sizes.get(position as usize) {
        return Ok(*size);
    }

    let waiting = earlier_sizes.len();
    let message = format!(
        "job {waiting} of the request can't wait for job {position}, which isn't before it"
    );
    Err(Rejection::invalid("edges", message))
}

/// Refuses a task-by-task dependency on a job in the history unless it succeeded: only its overall outcome is known.
fn admit_gone(id: u64, state: JobState, dependency: &Dependency) -> Result<(), Rejection> {
    if dependency.condition() != DependencyCondition::Element || state == JobState::Succeeded {
        return Ok(());
    }

    let message = format!(
        "job {id} {}, and has moved to the history: no task can wait for one of its tasks",
        state_word(state)
    );
    Err(Rejection::conflict(ErrorReason::JobMoved, message)
        .field("after")
        .hint("wait for its success, failure or end as a whole"))
}

/// Refuses a missing condition, and exit codes that don't fit the condition.
fn admit_condition(dependency: &Dependency) -> Result<(), Rejection> {
    let condition = dependency.condition();
    if condition == DependencyCondition::Unspecified {
        let message =
            "a dependency doesn't say on what: success, any end, failure, exit codes or element";
        return Err(Rejection::invalid("after", message));
    }

    if condition == DependencyCondition::ExitCode {
        return admit_exit_codes(&dependency.exit_codes);
    }

    if !dependency.exit_codes.is_empty() {
        let message = "exit codes belong to a dependency on exit codes";
        return Err(Rejection::invalid("after", message));
    }

    Ok(())
}

fn admit_exit_codes(codes: &[u32]) -> Result<(), Rejection> {
    let most = limits::EXIT_CODES;
    if (1..=most).contains(&codes.len()) && codes.iter().all(|code| *code <= MAX_EXIT_CODE) {
        return Ok(());
    }

    let message =
        format!("a dependency on exit codes names 1 to {most}, each from 0 to {MAX_EXIT_CODE}");
    Err(Rejection::invalid("after", message))
}
