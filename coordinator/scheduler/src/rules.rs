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

use proto::internal::RaiseRules;

use crate::{Outcome, Rejection, State, apply::Step, limits};

/// The oldest version that this release follows.
pub const OLDEST_RULES: u32 = 1;
/// The newest version that this release follows.
pub const NEWEST_RULES: u32 = 7;
const _: () = assert!(proto::skew::NEWEST_FIELD_RULES <= NEWEST_RULES, "a field of spec.proto needs newer rules");

/// The first version that knows a history.
pub(crate) const HISTORY_RULES: u32 = 2;
/// The first version with an outbox of ends.
pub const OUTBOX_RULES: u32 = 6;
/// The first version in which an end enters the outbox once, and counts against its owner's share.
pub(crate) const OUTBOX_SHARE_RULES: u32 = 7;
/// The first version in which a task may succeed with the outputs of an earlier one.
const REUSE_RULES: u32 = 7;
/// The first version by which a session belongs to a machine, and a worker's own troubles are in the state.
pub const MACHINE_RULES: u32 = 3;
/// The first version in which tasks are cancelled and retried by ranges with steps.
const STEP_RULES: u32 = 3;
/// The first version in which the work of a tick is bounded.
const BOUNDED_TICK_RULES: u32 = 3;
/// The first version in which a job's end re-evaluates only the edges to that job, while a dependent has other open
/// edges.
const LONE_EDGE_RULES: u32 = 3;
/// The first version in which an owner has a share of the grid and no more.
pub(crate) const SHARE_RULES: u32 = 3;
/// The first version in which no decision depends on a wall clock.
pub(crate) const LOG_TIME_RULES: u32 = 3;
/// The first version that keeps the log proof of an attempt.
pub const PROOF_RULES: u32 = 3;
/// The first version that knows images.
pub const IMAGE_RULES: u32 = 7;
/// The first version in which doubled braces are an escape only in `{{name}}`.
pub(crate) const BRACES_RULES: u32 = 3;
/// The first version with tokens, roles and revocations.
pub const ACCESS_RULES: u32 = 4;
/// The first version in which a token names the labels of its workers.
pub(crate) const TOKEN_LABEL_RULES: u32 = 7;
/// The first version in which a session records what its worker's certificate entitled it to.
pub const CERTIFIED_RULES: u32 = 7;
/// The first version in which a token stays revoked while it has jobs, and a revocation is never shortened.
pub(crate) const LASTING_REVOCATION_RULES: u32 = 7;
/// The first version that knows workers that serve one queue alone.
pub(crate) const QUEUE_WORKER_RULES: u32 = 6;
/// The first version with quotas per owner.
pub(crate) const QUOTA_RULES: u32 = 5;
/// The first version with the same bound on retries as clients have.
const RETRY_RULES: u32 = 6;
/// The first version in which pools have labels, a backlog and a metrics mode, and stops of machines are confirmed.
pub(crate) const POOL_LABEL_RULES: u32 = 6;
/// The first version in which new pools have a backlog and an automatic idle time.
pub(crate) const AUTO_IDLE_RULES: u32 = 7;
/// The first version in which the stops of a deleted pool are still confirmed.
pub(crate) const DELETED_POOL_RULES: u32 = 7;
/// The first version in which a changed price doesn't count as another one.
pub(crate) const CHANGED_PRICE_RULES: u32 = 7;
/// The first version in which unpublished tasks hold up their own owner alone.
pub(crate) const UNPUBLISHED_SHARE_RULES: u32 = 7;
/// The first version that bounds the entries of an inline manifest, and the ETags of a publication.
pub(crate) const BOUNDED_OUTPUT_RULES: u32 = 7;
/// The first version with grants of secrets.
pub const SECRET_RULES: u32 = 5;

impl State {
    /// The version of the rules that the next command is read by.
    pub fn rules_version(&self) -> u32 {
        self.rules
    }

    /// Whether commands may name tasks by ranges with steps.
    pub fn knows_steps(&self) -> bool {
        self.rules >= STEP_RULES
    }

    pub(crate) fn most_retries(&self) -> u32 {
        if self.rules >= RETRY_RULES { limits::RETRIES } else { limits::FORMER_RETRIES }
    }

    pub(crate) fn bounds_ticks(&self) -> bool {
        self.rules >= BOUNDED_TICK_RULES
    }

    /// Whether jobs may ask for `reuse`.
    pub fn knows_reuse(&self) -> bool {
        self.rules >= REUSE_RULES
    }

    pub(crate) fn weighs_edges_alone(&self) -> bool {
        self.rules >= LONE_EDGE_RULES
    }

    pub(crate) fn admit_raise(&self, raise: &RaiseRules) -> Result<(), Rejection> {
        if raise.version == self.rules + 1 && raise.version <= NEWEST_RULES {
            return Ok(());
        }
        let message = format!("the rules are at version {}, and can't be raised to {}", self.rules, raise.version);
        Err(Rejection::conflict("RULES_VERSION", message))
    }

    /// Refuses a command unless the active rules are at least version `needed`.
    pub(crate) fn admit_since(&self, needed: u32) -> Result<(), Rejection> {
        if self.rules >= needed {
            return Ok(());
        }
        let message = format!("the grid follows rules {}, and this needs {needed}", self.rules);
        Err(Rejection::conflict("RULES_TOO_OLD", message)
            .hint("it rises by itself once all coordinators run a release that knows it"))
    }
}

impl Step<'_> {
    pub fn raise_rules(&mut self, raise: &RaiseRules) -> Outcome {
        self.state.rules = raise.version;
        self.state.requests.by_owner = self.state.has_shares();
        if raise.version == LOG_TIME_RULES {
            self.state.date_ends_by_log_time();
        }
        Outcome::Nothing
    }
}
