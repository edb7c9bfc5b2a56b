//! A job's settings, apart from its name and size. Jobs with equal settings share one copy.
//!
//! Each setting has the same field name in a submission and in a snapshot. This file has all conversions, and the checks.

use std::{collections::BTreeMap, sync::Arc};

use proto::{
    internal::{JobSubmission, JobTerms},
    v1::{self, Cause},
};

use crate::{
    Feature, Rejection, State, limits,
    resources::{requirements::Requirements, shape::Shape},
};

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct JobSettings {
    pub owner: Arc<str>,
    pub queue: Arc<str>,
    /// The tasks' requirements, shared by all settings with equal requirements.
    pub requirements: Arc<Requirements>,
    pub priority: i32,
    pub retries: u32,
    pub max_running: u32,
    pub max_failures: u32,
    pub min_backoff_ms: u64,
    pub max_backoff_ms: u64,
    /// The retry rules; empty: the default ones.
    pub rules: Box<[Rule]>,
    /// The longest wait for a task's first start; 0: no limit.
    pub queue_time_limit_ms: u64,
    /// The time limit of the whole job; 0: no limit.
    pub total_time_limit_ms: u64,
    /// The cost at which the job is held; 0: no limit.
    pub max_cost_nanos: u64,
    /// Each task waits for the success of the one before it.
    pub sequential: bool,
    pub at_most_once: bool,
    pub has_checkpoint: bool,
    pub has_webhook: bool,
    /// The exit code that asks for another attempt; 0: none.
    pub requeue_exit: u32,
    pub is_array: bool,
    /// Only node 0 of a multi-node job runs the command, and its success ends the other nodes.
    pub launches_first: bool,
    /// The time in which all nodes of a multi-node job must be ready.
    pub ready_time_ms: u64,
    pub labels: BTreeMap<String, String>,
}

impl JobSettings {
    /// The first choice of resources for a task.
    pub fn shape(&self) -> &Shape {
        self.requirements.shape()
    }

    /// The number of nodes of a multi-node job; 0 for any other job.
    pub fn nodes(&self) -> u32 {
        self.requirements.nodes
    }

    /// Whether an end interrupts a task's work instead of failing it: the task asked for another attempt, by itself or in
    /// answer to SIGTERM, or its machine was taken back and a checkpoint keeps what it has done.
    ///
    /// A stalled task can't ask, or one that always hangs would be requeued a thousand times.
    pub fn requeues(&self, cause: Cause, exit_code: i32) -> bool {
        let asked = self.requeue_exit != 0 && u32::try_from(exit_code) == Ok(self.requeue_exit);
        (asked
            && matches!(
                cause,
                Cause::ExitCode | Cause::TimeLimit | Cause::SpotReclaimed
            ))
            || (self.has_checkpoint && cause == Cause::SpotReclaimed)
    }

    /// The settings as stored in snapshots and in the history.
    pub fn message(&self) -> JobTerms {
        let requirements = &self.requirements;
        JobTerms {
            owner: self.owner.to_string(),
            queue: self.queue.to_string(),
            resources: Some((*self.shape()).into()),
            priority: self.priority,
            retries: self.retries,
            max_running: self.max_running,
            max_failures: self.max_failures,
            min_backoff_ms: self.min_backoff_ms,
            max_backoff_ms: self.max_backoff_ms,
            max_cost_nanos: self.max_cost_nanos,
            sequential: self.sequential,
            at_most_once: self.at_most_once,
            has_checkpoint: self.has_checkpoint,
            has_webhook: self.has_webhook,
            requeue_exit: self.requeue_exit,
            has_outputs: requirements.has_outputs,
            needs: requirements.needs.to_vec(),
            nodes: requirements.nodes,
            paused_workers: requirements
                .paused_workers
                .iter()
                .map(ToString::to_string)
                .collect(),
            launches_first: self.launches_first,
            ready_time_ms: self.ready_time_ms,
            is_array: self.is_array,
            labels: self.labels.clone(),
            alternatives: requirements.shapes[1..]
                .iter()
                .map(|shape| (*shape).into())
                .collect(),
            constraints: requirements.constraints.iter().map(Into::into).collect(),
            licenses: requirements
                .licenses
                .iter()
                .map(|(name, count)| (name.to_string(), *count))
                .collect(),
            time_limit_ms: requirements.time_limit_ms,
            queue_time_limit_ms: self.queue_time_limit_ms,
            total_time_limit_ms: self.total_time_limit_ms,
            retry_rules: self.rules.iter().map(Into::into).collect(),
        }
    }
}

/// A message that carries a job's terms.
pub(crate) trait HasJobTerms {
    /// The tasks' requirements. The message's resources must have been validated.
    fn requirements(&self) -> Requirements;
    fn settings(
        &self,
        owner: Arc<str>,
        queue: Arc<str>,
        requirements: Arc<Requirements>,
    ) -> JobSettings;
}

macro_rules! asked {
    ($($message:ty: $needs:ident),*) => {$(
        impl HasJobTerms for $message {
            fn requirements(&self) -> Requirements {
                Requirements {
                    shapes: self.resources.iter().chain(&self.alternatives).map(Shape::from).collect(),
                    constraints: self.constraints.iter().map(Into::into).collect(),
                    licenses: self.licenses.iter().map(|(name, count)| (name.as_str().into(), *count)).collect(),
                    time_limit_ms: self.time_limit_ms,
                    has_outputs: self.has_outputs,
                    needs: $needs(self),
                    nodes: self.nodes,
                    paused_workers: Box::default(),
                    queue: if self.queue.is_empty() { crate::sharing::queue::DEFAULT } else { &self.queue }.into(),
                }
            }

            fn settings(&self, owner: Arc<str>, queue: Arc<str>, requirements: Arc<Requirements>) -> JobSettings {
                JobSettings {
                    owner,
                    queue,
                    requirements,
                    priority: self.priority,
                    retries: self.retries,
                    max_running: self.max_running,
                    max_failures: self.max_failures,
                    min_backoff_ms: self.min_backoff_ms,
                    max_backoff_ms: self.max_backoff_ms,
                    rules: self.retry_rules.iter().map(Rule::from).collect(),
                    queue_time_limit_ms: self.queue_time_limit_ms,
                    total_time_limit_ms: self.total_time_limit_ms,
                    max_cost_nanos: self.max_cost_nanos,
                    sequential: self.sequential,
                    at_most_once: self.at_most_once,
                    has_checkpoint: self.has_checkpoint,
                    has_webhook: self.has_webhook,
                    requeue_exit: self.requeue_exit,
                    is_array: self.is_array,
                    launches_first: self.launches_first,
                    ready_time_ms: self.ready_time_ms,
                    labels: self.labels.clone(),
                }
            }
        }
    )*};
}

asked!(JobSubmission: no_needs, JobTerms: stored_needs);

fn no_needs(_: &JobSubmission) -> Box<[String]> {
    Box::default()
}

fn stored_needs(terms: &JobTerms) -> Box<[String]> {
    terms.needs.as_slice().into()
}

/// A kind of end that is tried again.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Rule {
    /// The numeric value of a [`Cause`].
    cause: i32,
    /// The exit codes that match, where a signal counts as 128 plus its number; if empty, all do.
    exit_codes: Box<[u32]>,
    /// The growth factor in thousandths; 0: memory doesn't grow.
    memory_factor_milli: u32,
    /// The cap on the grown memory; 0: no bound.
    max_memory_mib: u64,
}

impl Rule {
    pub fn holds(&self, cause: Cause, exit_code: i32) -> bool {
        let named = || u32::try_from(exit_code).is_ok_and(|code| self.exit_codes.contains(&code));
        self.cause == cause as i32 && (self.exit_codes.is_empty() || named())
    }

    /// The next attempt's memory after an attempt with `memory_mib` ended by `cause`; unchanged if no growth applies.
    pub fn next_memory_after(&self, cause: Cause, memory_mib: u64) -> u64 {
        if self.memory_factor_milli == 0 || self.cause != cause as i32 {
            return memory_mib;
        }
        let grown = memory_mib
            .saturating_mul(u64::from(self.memory_factor_milli))
            .div_ceil(1000);
        let bound = if self.max_memory_mib == 0 {
            limits::MEMORY_MIB
        } else {
            self.max_memory_mib
        };
        grown.min(bound).max(memory_mib)
    }
}

impl From<&v1::RetryRule> for Rule {
    fn from(rule: &v1::RetryRule) -> Self {
        Self {
            cause: rule.cause,
            exit_codes: rule.exit_codes.as_slice().into(),
            memory_factor_milli: rule.memory_factor_milli,
            max_memory_mib: rule.max_memory_mib,
        }
    }
}

impl From<&Rule> for v1::RetryRule {
    fn from(rule: &Rule) -> Self {
        Self {
            cause: rule.cause,
            exit_codes: rule.exit_codes.to_vec(),
            memory_factor_milli: rule.memory_factor_milli,
            max_memory_mib: rule.max_memory_mib,
        }
    }
}

/// Refuses settings that are out of bounds or contradict each other.
pub(crate) fn admit_job_settings(state: &State, job: &JobSubmission) -> Result<(), Rejection> {
    admit_retries(state, job)?;
    admit_requeues(job)?;
    let limits = [
        ("time_limit", job.time_limit_ms),
        ("queue_time_limit", job.queue_time_limit_ms),
        ("total_time_limit", job.total_time_limit_ms),
    ];
    limits
        .into_iter()
        .try_for_each(|(field, limit)| admit_time_limit(field, limit))
}

impl State {
    /// Validates the settings that rules 9 introduced.
    pub(crate) fn admit_newer_settings(&self, job: &JobSubmission) -> Result<(), Rejection> {
        if job.max_cost_nanos > 0 {
            self.admit_since(Feature::Budgets.since())?;
            admit_max_cost(job.at_most_once)?;
        }
        if job.has_webhook {
            self.admit_since(Feature::Destinations.since())?;
        }
        if job.sequential {
            self.admit_since(Feature::BatchJobs.since())?;
            if !job.is_array {
                return Err(Rejection::invalid(
                    "sequential",
                    "only an array can be sequential",
                ));
            }
        }
        if job
            .retry_rules
            .iter()
            .any(|rule| rule.cause() == Cause::Signal && !rule.exit_codes.is_empty())
        {
            // Older members refuse such a rule as invalid, and all members must give the same answer.
            let as_invalid =
                |old: Rejection| Rejection::invalid("retry.rules", old.message).hint(old.hint);
            self.admit_since(Feature::BatchJobs.since())
                .map_err(as_invalid)?;
        }
        Ok(())
    }
}

/// Refuses a cost limit that couldn't be enforced.
pub(crate) fn admit_max_cost(at_most_once: bool) -> Result<(), Rejection> {
    if at_most_once {
        let message =
            "a cost limit requeues tasks, but a job with `at_most_once` has no next attempt";
        return Err(Rejection::invalid("max_cost", message).hint("give it a time limit instead"));
    }
    Ok(())
}

/// Shortest and longest wait before a retry.
pub(crate) fn backoff_of(job: &JobSubmission) -> (u64, u64) {
    let low = if job.min_backoff_ms == 0 {
        limits::MIN_BACKOFF_MS
    } else {
        job.min_backoff_ms
    };
    let high = if job.max_backoff_ms == 0 {
        limits::MAX_BACKOFF_MS.max(low)
    } else {
        job.max_backoff_ms
    };
    // A maximum below the default minimum lowers the minimum to match.
    let low = if job.min_backoff_ms == 0 {
        low.min(high)
    } else {
        low
    };
    (low, high)
}

pub(crate) fn admit_time_limit(field: &'static str, limit_ms: u64) -> Result<(), Rejection> {
    if limit_ms <= limits::TIME_LIMIT_MS {
        return Ok(());
    }
    Err(Rejection::invalid(
        field,
        format!("{limit_ms} ms is more than a thousand years"),
    ))
}

fn admit_retries(state: &State, job: &JobSubmission) -> Result<(), Rejection> {
    Rejection::at_most(
        "retry.retries",
        job.retries,
        state.most_retries(),
        "{} retries are asked for",
    )?;
    let (low, high) = backoff_of(job);
    if low > high || high > limits::BACKOFF_MS {
        let message =
            format!("a back-off from {low} ms to {high} ms isn't a rising span up to one day");
        return Err(Rejection::invalid("retry.max_backoff", message));
    }
    Rejection::at_most(
        "retry.rules",
        job.retry_rules.len(),
        limits::RETRY_RULES,
        "{} rules of retry",
    )?;
    job.retry_rules
        .iter()
        .try_for_each(|rule| admit_rule(state, rule, job))
}

fn admit_requeues(job: &JobSubmission) -> Result<(), Rejection> {
    if job.requeue_exit > 255 {
        let message = format!("{} is no exit code", job.requeue_exit);
        return Err(Rejection::invalid("requeue_exit", message).hint("give one from 1 to 255"));
    }
    if job.at_most_once && (job.has_checkpoint || job.requeue_exit != 0) {
        let field = if job.has_checkpoint {
            "checkpoint"
        } else {
            "requeue_exit"
        };
        let message = "a job with `at_most_once` has no next attempt";
        return Err(Rejection::invalid(field, message).hint("give one of the two"));
    }
    Ok(())
}

fn admit_rule(state: &State, rule: &v1::RetryRule, job: &JobSubmission) -> Result<(), Rejection> {
    let invalid = |message: String| Err(Rejection::invalid("retry.rules", message));
    let cause = rule.cause();
    if cause == Cause::Stalled {
        // Older members refuse this cause as invalid, and all members must give the same answer.
        state
            .admit_since(Feature::Stalls.since())
            .map_err(|old| Rejection::invalid("retry.rules", old.message).hint(old.hint))?;
    }

    let own = [
        Cause::ExitCode,
        Cause::Signal,
        Cause::OutOfMemory,
        Cause::TimeLimit,
        Cause::Stalled,
    ];
    if !own.contains(&cause) {
        let word = cause
            .as_str_name()
            .trim_start_matches("CAUSE_")
            .to_lowercase();
        let message = format!("ends by {word} can't be retried by a rule");
        return Err(Rejection::invalid("retry.rules", message)
            .hint("name exit_code, signal, out_of_memory, time_limit or stalled; what the grid lost is tried again anyway"));
    }
    let takes_codes = matches!(cause, Cause::ExitCode | Cause::Signal)
        || (cause == Cause::OutOfMemory && state.has(Feature::OwnExitCodes));
    if !rule.exit_codes.is_empty() && !takes_codes {
        return invalid("exit codes belong to the causes exit_code and signal".to_owned());
    }
    if rule.exit_codes.len() > limits::EXIT_CODES
        || rule.exit_codes.iter().any(|code| !(1..=255).contains(code))
    {
        return invalid(format!(
            "a rule names 1 to {} exit codes, each from 1 to 255",
            limits::EXIT_CODES
        ));
    }
    if rule.memory_factor_milli == 0 {
        return Ok(());
    }
    if cause != Cause::OutOfMemory {
        return invalid("memory grows after out_of_memory alone".to_owned());
    }
    if !limits::MEMORY_FACTOR_MILLI.contains(&rule.memory_factor_milli) {
        return invalid("memory grows by a factor above 1, 100 at most".to_owned());
    }
    if job
        .resources
        .is_none_or(|resources| resources.memory_mib == 0)
    {
        return Err(
            Rejection::invalid("retry.rules", "memory can't grow that isn't asked for")
                .hint("say with `--mem` how much the first attempt gets"),
        );
    }
    Ok(())
}
