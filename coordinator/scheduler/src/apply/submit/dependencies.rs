//! The validation of a submitted job's dependencies.

use proto::{
    ErrorReason,
    internal::{Dependency, JobSubmission, dependency::On},
    v1::{DependencyCondition, JobState},
};

use crate::{Rejection, State, apply::dependencies::state_word, limits};

impl State {
    pub(super) fn admit_dependencies(
        &self,
        job: &JobSubmission,
        tasks: u64,
        sizes: &[u64],
    ) -> Result<(), Rejection> {
        let position = sizes.len();
        if job.after.len() > limits::DEPENDENCIES {
            let message = format!(
                "the job waits for {} others, {} at most",
                job.after.len(),
                limits::DEPENDENCIES
            );
            return Err(Rejection::invalid("after", message)
                .hint("let a job in between wait for some of them"));
        }
        for dependency in &job.after {
            if dependency.condition() == DependencyCondition::Unspecified {
                return Err(Rejection::invalid(
                    "after",
                    "a dependency doesn't say on what: success, any end, failure, exit codes or element",
                ));
            }
            admit_exit_codes(dependency)?;
            let size = match dependency.on {
                Some(On::JobId(id)) => match (self.jobs.get(id), self.jobs.gone(id)) {
                    (Some(other), _) => u64::from(other.tasks.count()),
                    (None, Some(gone)) => {
                        admit_gone(id, gone.state, dependency)?;
                        // The outcome of a job in the history applies to all tasks alike, so sizes don't matter.
                        continue;
                    }
                    (None, None) => return Err(Rejection::job_not_found("after", id)),
                },
                Some(On::Position(other)) if (other as usize) < position => sizes[other as usize],
                Some(On::Position(other)) => {
                    let message = format!(
                        "job {position} of the request can't wait for job {other}, which isn't before it"
                    );
                    return Err(Rejection::invalid("edges", message));
                }
                None => return Err(Rejection::invalid("after", "a dependency names no job")),
            };
            if dependency.condition() == DependencyCondition::Element && size != tasks {
                let message =
                    format!("an array of {tasks} tasks can't wait task by task for one of {size}");
                return Err(
                    Rejection::invalid("after", message).hint("make both arrays of one size")
                );
            }
        }
        Ok(())
    }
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

fn admit_exit_codes(dependency: &Dependency) -> Result<(), Rejection> {
    let codes = &dependency.exit_codes;
    if dependency.condition() != DependencyCondition::ExitCode {
        return match codes.is_empty() {
            true => Ok(()),
            false => Err(Rejection::invalid(
                "after",
                "exit codes belong to a dependency on exit codes",
            )),
        };
    }
    if codes.is_empty() || codes.len() > limits::EXIT_CODES || codes.iter().any(|code| *code > 255)
    {
        let message = format!(
            "a dependency on exit codes names 1 to {}, each from 0 to 255",
            limits::EXIT_CODES
        );
        return Err(Rejection::invalid("after", message));
    }
    Ok(())
}
