//! Lower-case names of states, causes and reasons (the enums' names without prefix), and suggestions for typos.

use proto::v1::{
    BudgetPeriod, Cause, DependencyCondition, JobState, Launch, Placement, TaskState, WaitReason,
    WebhookState, WorkerState,
};

use super::Malformed;

/// An enum of the API, as people and JSON say it.
pub trait Word {
    /// The word; none for what is unspecified.
    fn word(self) -> Option<String>;
}

macro_rules! words {
    ($($enum:ident = $prefix:literal),*) => {
        $(impl Word for $enum {
            fn word(self) -> Option<String> {
                let name = self.as_str_name().strip_prefix($prefix).unwrap_or_default();
                (name != "UNSPECIFIED").then(|| name.to_ascii_lowercase())
            }
        })*
    };
}

words!(
    JobState = "JOB_STATE_",
    TaskState = "TASK_STATE_",
    Cause = "CAUSE_",
    WaitReason = "WAIT_REASON_",
    BudgetPeriod = "BUDGET_PERIOD_",
    Launch = "LAUNCH_",
    WebhookState = "WEBHOOK_STATE_",
    WorkerState = "WORKER_STATE_",
    Placement = "PLACEMENT_",
    DependencyCondition = "DEPENDENCY_CONDITION_"
);

/// A state of a job by its word.
pub fn job_state(text: &str) -> Result<JobState, Malformed> {
    let named = JobState::from_str_name(&format!("JOB_STATE_{}", text.to_ascii_uppercase()));
    named
        .filter(|state| *state != JobState::Unspecified && text.to_ascii_lowercase() == text)
        .ok_or_else(|| {
            let known = "waiting, queued, running, succeeded, failed, cancelled, skipped";
            let near = nearest(text, known.split(", "))
                .map(|near| format!("; did you mean `{near}`?"))
                .unwrap_or_default();
            Malformed::new(format!("not a state; states are {known}{near}"))
        })
}

/// The word that somebody may have meant, if one is near enough.
pub fn nearest<'w>(word: &str, known: impl Iterator<Item = &'w str>) -> Option<&'w str> {
    let likeness = |known: &str| strsim::jaro_winkler(word, known);
    known
        .filter(|known| likeness(known) > 0.8 || strsim::osa_distance(word, known) == 1)
        .max_by(|one, other| likeness(one).total_cmp(&likeness(other)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn enums_are_lower_case_words() {
        assert_eq!(Cause::OutOfMemory.word().as_deref(), Some("out_of_memory"));
        assert_eq!(
            WaitReason::ResourcesCpu.word().as_deref(),
            Some("resources_cpu")
        );
        assert_eq!(JobState::Unspecified.word(), None);
        assert_eq!(job_state("running"), Ok(JobState::Running));
        assert!(job_state("done").is_err());
        assert!(job_state("unspecified").is_err());
        assert!(job_state("Running").is_err());
    }
}
