//! Versions of the rules: what entries of the log mean.
//!
//! A release supports all versions from [`OLDEST_RULES`] to [`NEWEST_RULES`]. The active version is in the state, and
//! an entry raises it. Members of two releases therefore apply a log identically: the leader doesn't raise the version
//! beyond what the oldest member supports.
//!
//! - **1**: jobs stay in the state for ever.
//! - **2**: jobs that ended long ago move to the history.
//! - **3**: bounds for each owner, a history that goes by log time, sessions that belong to a machine, proofs of logs,
//!   tasks named by steps, bounded work per tick, and braces in names of jobs that stay as written.
//! - **4**: tokens, roles and revocations.
//! - **5**: quotas of owners, who may have which secret, and pools.
//! - **6**: removal of jobs, requeues, 1,000 retries at most, workers of one queue, an outbox of ends, and for pools labels, a
//!   backlog, metrics mode and confirmed stops.
//! - **7**: images and their digests, reused outputs, labels of tokens, an outbox that takes each end once and within its
//!   owner's share, confirmed stops of deleted pools, a backlog and an automatic idle time for new pools, and changed
//!   prices that don't count as new ones. Sessions record their certificate's terms, and revocations outlast jobs.
//!   Owners have shares of the unpublished tasks, and the entries and ETags of a publication are bounded.
//! - **8**: tokens with names, and a quarantine that needs evidence, is capped and expires. Constraints with alternative
//!   labels, or on the names of workers. Declared pools. Directories as outputs, and a count of overwritten outputs.
//!   Archives and Python environments. Multi-node jobs.
//! - **9**: one kind of reservation, stops that can be tightened, schedules that outlast a passing refusal, and a memory limit.
//!   Revisions of jobs, the grid's place for results, budgets, cost limits, job definitions and sequential arrays.
//!   Outboxes for accounting and webhooks.
//! - **10**: results that name their attempt, one admission for all runnable work, outboxes that keep every end, reservations
//!   under shared limits, an allowance for children beyond a budget, and commands' own exit codes.
//! - **11**: evictions that make room under a shared limit, and superseded results that stay readable for `job:` inputs.
//!   Faults of workers' GPUs, and each attempt's use of its GPUs. Stall limits, the provenance of results, and dependencies
//!   on any end but success. Exits that free a slot during the upload, and budget stops that no change of prices postpones.
//! - **12**: workers that are paused for a job or unhealthy, descriptions that follow a restart, and cordons that outlast a session.
//!   Retries of failed builds, and fallback groups.
//! - **13**: steady trials for a job that has only paused workers, and successes that outweigh a streak. Retries that run reused
//!   tasks, manifests that name the record which a reuse renews, a field for throttled starts, and the phases of attempts.

use proto::{
    ErrorReason,
    capabilities::{self, Capability},
    internal::RaiseRules,
};

use crate::{Outcome, Rejection, State, apply::Transition, limits};

/// The oldest version that this release follows.
pub const OLDEST_RULES: u32 = 1;
/// The newest version that this release follows.
pub const NEWEST_RULES: u32 = 14;
const _: () = assert!(
    proto::skew::NEWEST_FIELD_RULES <= NEWEST_RULES,
    "a field of spec.proto needs newer rules"
);

/// A behaviour that a version of the rules introduced. Older versions keep the behaviour that they had.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Feature {
    /// Jobs that ended long ago move to the history.
    History,
    /// A session belongs to a machine, and a worker's own faults are in the state.
    MachineSessions,
    /// Tasks are cancelled and retried by ranges with steps.
    SteppedRanges,
    /// The work of a tick is bounded.
    BoundedTicks,
    /// A job's end re-evaluates only the edges to that job, while a dependent has other open edges.
    SingleEdgeEvaluation,
    /// Each owner is limited to a share of the grid.
    OwnerShares,
    /// No decision depends on a wall clock.
    LogTime,
    /// An attempt keeps the proof of its log.
    LogProofs,
    /// Doubled braces are an escape only in `{{name}}`.
    LiteralBraces,
    /// Tokens, roles and revocations.
    AccessControl,
    /// Quotas per owner.
    Quotas,
    /// Grants of secrets.
    SecretGrants,
    /// Ends of jobs and tasks enter an outbox.
    Outbox,
    /// A worker may serve a single queue.
    QueueWorkers,
    /// The rules have the same bound on retries as clients have.
    RetryLimit,
    /// Pools have labels, a backlog and a metrics mode, and stops of machines are confirmed.
    PoolLabels,
    /// An end enters the outbox once, and counts against its owner's share.
    OutboxShares,
    /// A task may succeed with the outputs of an earlier one.
    Reuse,
    /// Tasks may run in images.
    Images,
    /// A token names the labels of its workers.
    TokenLabels,
    /// A session records what its worker's certificate entitled it to.
    CertifiedSessions,
    /// A token stays revoked while it has jobs, and a revocation is never shortened.
    LastingRevocations,
    /// New pools have a backlog and an automatic idle time.
    AutoIdle,
    /// The stops of a deleted pool are still confirmed.
    DeletedPoolStops,
    /// A changed price doesn't count as another one.
    PriceChanges,
    /// Unpublished tasks hold up only their own owner.
    UnpublishedShares,
    /// The entries of an inline manifest and the ETags of a publication are bounded.
    BoundedOutputs,
    /// A token may name an identity that outlasts it.
    NamedTokens,
    /// Schedules, and jobs with a start time.
    Schedules,
    /// A quarantine needs evidence against the worker, is limited to a share of the workers, and expires.
    QuarantineEvidence,
    /// A constraint may name workers.
    WorkerNames,
    /// New jobs publish directories and execute bits, and outputs that tasks overwrite are counted.
    CompleteOutputs,
    /// Multi-node jobs.
    Gangs,
    /// Queues have tiers and GPU limits, and tasks may be evicted or requeued.
    Preemption,
    /// Reservations form one list, queues have a patience, and pools remember the zones of their machines.
    Reservations,
    /// A stop can be tightened, and neither a requeue nor an idle node fails by a time limit.
    /// An agent's restart counts as a requeue of a multi-node job.
    TighterStops,
    /// A schedule keeps its slot and its current run while a submit is refused for a passing reason.
    PatientSchedules,
    /// The state has a limit in bytes, which follows the memory of the smallest voter.
    MemoryLimit,
    /// A retry may change a job's spec and time limit, and each attempt records the job's revision.
    Revisions,
    /// Pools fetch prices and share limits, and a machine remembers the jobs for which it was chosen.
    MachineChoice,
    /// Running attempts are metered, and budgets and cost limits bound the spending.
    Budgets,
    /// Sequential arrays, cancels that spare running tasks, and retry rules for single signals.
    BatchJobs,
    /// Accounting and webhooks have outboxes, and ends may leave an outbox in any order.
    Destinations,
    /// A result belongs to one attempt, and neither a retry nor a cancel destroys it.
    AttemptResults,
    /// Retries and changes of a job pass the admission of a submit.
    OneAdmission,
    /// Limits count exactly what they bound: claims count against quotas and licenses, and a full table of roles,
    /// revocations or prices accepts a change that doesn't add to it.
    ExactLimits,
    /// Every end of a job enters the outboxes, and stays there through a retry or a removal.
    EveryEnd,
    /// One owner's jobs don't move another owner's failed or skipped jobs to the history.
    FairRetention,
    /// Capacity under a shared limit is held by ordinary reservations.
    SharedLimitReservations,
    /// The children of running tasks exceed a budget only by an allowance, and only machines that exist are charged.
    BoundedOverruns,
    /// A job may ask for the exit code of its main process, even if it was stopped or lost a child for lack of memory.
    OwnExitCodes,
    /// Inputs may be a job's table of rows or a task's own local files.
    /// A reused task names the index whose outputs it took.
    TaskInputs,
    /// A lease's age counts from when it gets capacity, and a cancel of unstarted tasks stops those that 0.4.0 has parked.
    Parking,
    /// The exit of a successful process frees its capacity and ends its charge, while its outputs are uploaded.
    Exits,
    /// Tasks are evicted from machines that keep a shared limit from allowing the claimant's.
    SharedLimitPreemption,
    /// A `job:` input may get a superseded result, and that result records how its task's rerun has ended.
    ReadableSuperseded,
    /// A manifest labels unchanged inputs and names its provenance. A retry may discard checkpoints.
    Provenance,
    /// A job may wait for another to fail, be cancelled or be skipped.
    AfterUnsuccessful,
    /// A worker with a faulty GPU gets no tasks with GPUs, and its pool learns nothing from it.
    GpuFaults,
    /// An attempt keeps its use of its GPUs.
    GpuUsage,
    /// Attempts may end as `stalled`.
    Stalls,
    /// A change of prices or budgets doesn't postpone the search for tasks that overrun a spent budget.
    TimelyBudgetStops,
    /// A worker on which a job keeps failing is paused for that job.
    FailureStreaks,
    /// A failed build of an environment is retried until a second worker agrees.
    BuildRetries,
    /// Archives may be stored in pieces, which the admission adds to a job's spec.
    Pieces,
    /// A worker reports what keeps it from working, and its pool replaces it.
    WorkerHealth,
    /// A resumed session takes its worker's current description.
    CurrentDescriptions,
    /// A cordon belongs to a worker's name, and outlasts its session.
    LastingCordons,
    /// A pool may have On-Demand groups that stand in while there is no Spot capacity.
    FallbackGroups,
    /// A retry of reused tasks needs workers that run them, and a manifest names the record that its reuse renews.
    Reruns,
    /// A failed start has a field for whether it was throttled.
    ThrottledStarts,
    /// A job without another worker keeps trying its paused ones, and its successes on a worker outweigh a shorter streak.
    SteadyTrials,
    /// The end of an attempt has the durations of its phases, what it waited for, and its mapped files.
    Profiles,
    /// A reservation may have the mark `is_for_pool`, which only the planner of release 0.7.0 sets and reads.
    LimitsForPools,
}

impl Feature {
    /// The first version of the rules that has this feature.
    pub const fn since(self) -> u32 {
        match self {
            Self::History => 2,
            Self::MachineSessions
            | Self::SteppedRanges
            | Self::BoundedTicks
            | Self::SingleEdgeEvaluation
            | Self::OwnerShares
            | Self::LogTime
            | Self::LogProofs
            | Self::LiteralBraces => 3,
            Self::AccessControl => 4,
            Self::Quotas | Self::SecretGrants => 5,
            Self::Outbox | Self::QueueWorkers | Self::RetryLimit | Self::PoolLabels => 6,
            Self::OutboxShares
            | Self::Reuse
            | Self::Images
            | Self::TokenLabels
            | Self::CertifiedSessions
            | Self::LastingRevocations
            | Self::AutoIdle
            | Self::DeletedPoolStops
            | Self::PriceChanges
            | Self::UnpublishedShares
            | Self::BoundedOutputs => 7,
            Self::NamedTokens
            | Self::Schedules
            | Self::QuarantineEvidence
            | Self::WorkerNames
            | Self::CompleteOutputs
            | Self::Preemption
            | Self::Gangs => 8,
            Self::Reservations
            | Self::TighterStops
            | Self::PatientSchedules
            | Self::MemoryLimit
            | Self::MachineChoice
            | Self::Revisions
            | Self::Budgets
            | Self::BatchJobs
            | Self::Destinations => 9,
            Self::AttemptResults
            | Self::OneAdmission
            | Self::ExactLimits
            | Self::EveryEnd
            | Self::FairRetention
            | Self::SharedLimitReservations
            | Self::BoundedOverruns
            | Self::TaskInputs
            | Self::Parking
            | Self::OwnExitCodes => 10,
            Self::Exits
            | Self::AfterUnsuccessful
            | Self::SharedLimitPreemption
            | Self::Provenance
            | Self::ReadableSuperseded
            | Self::GpuFaults
            | Self::Stalls
            | Self::TimelyBudgetStops
            | Self::GpuUsage => 11,
            Self::FailureStreaks
            | Self::BuildRetries
            | Self::Pieces
            | Self::WorkerHealth
            | Self::CurrentDescriptions
            | Self::FallbackGroups
            | Self::LastingCordons => 12,
            Self::Reruns
            | Self::ThrottledStarts
            | Self::SteadyTrials
            | Self::Profiles
            | Self::LimitsForPools => 13,
        }
    }
}

impl State {
    /// The version of the rules that the next command is read by.
    pub fn rules_version(&self) -> u32 {
        self.rules
    }

    /// Whether the active rules have this feature.
    pub fn has(&self, feature: Feature) -> bool {
        self.rules >= feature.since()
    }

    /// Whether the active rules know a capability of workers.
    pub fn knows(&self, capability: &Capability) -> bool {
        self.rules >= capability.rules
    }

    /// Whether a job with this encoded spec is written in the syntax of rules 2. The job may be in the history.
    pub fn has_legacy_syntax(&self, job: u64, spec: &[u8]) -> bool {
        (!self.has(Feature::LiteralBraces) || job <= self.last_legacy_job)
            && !proto::legacy::is_marked_current(spec)
    }

    pub(crate) fn most_retries(&self) -> u32 {
        if self.has(Feature::RetryLimit) {
            limits::RETRIES
        } else {
            limits::FORMER_RETRIES
        }
    }

    pub(crate) fn admit_raise(&self, raise: &RaiseRules) -> Result<(), Rejection> {
        if raise.version == self.rules + 1 && raise.version <= NEWEST_RULES {
            return Ok(());
        }
        let message = format!(
            "the rules are at version {}, and can't be raised to {}",
            self.rules, raise.version
        );
        Err(Rejection::conflict(ErrorReason::RulesVersion, message))
    }

    /// Refuses a command unless the active rules are at least version `needed`.
    pub(crate) fn admit_since(&self, needed: u32) -> Result<(), Rejection> {
        if self.rules >= needed {
            return Ok(());
        }
        let message = format!(
            "the grid follows rules {}, and this needs {needed}",
            self.rules
        );
        Err(Rejection::conflict(ErrorReason::RulesTooOld, message)
            .hint("it rises by itself once all coordinators run a release that knows it"))
    }
}

impl Transition<'_> {
    pub fn raise_rules(&mut self, raise: &RaiseRules) -> Outcome {
        self.state.rules = raise.version;
        self.state.requests.by_owner = self.state.has(Feature::OwnerShares);
        if raise.keeps_job_syntax && raise.version == Feature::LiteralBraces.since() {
            self.state.last_legacy_job = self.state.jobs.len();
        }
        if raise.version == Feature::LogTime.since() {
            self.state.date_ends_by_log_time();
        }
        if raise.version == Feature::QuarantineEvidence.since() {
            self.state.limit_open_quarantines();
        }
        if raise.version == Feature::Reservations.since() {
            self.state.migrate_reservations();
        }
        for capability in expected_from(raise.version) {
            self.state.expect_upgraded_workers(capability.label);
        }
        if raise.version == Feature::GpuFaults.since() {
            self.state.expect_declared_gpus();
        }
        if raise.version == Feature::Budgets.since() {
            self.meter();
        }
        Outcome::Nothing
    }
}

/// The capabilities that pools begin to expect of their next workers when the rules rise to this version.
fn expected_from(version: u32) -> impl Iterator<Item = &'static Capability> {
    // The raise to rules 8 leaves pools as they are.
    capabilities::built_in().filter(move |capability| capability.rules == version && version > 8)
}
