//! The result of checking a proof of identity.

use std::collections::BTreeMap;

use proto::v1::Role;

/// An identity that a proof has established.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Proven {
    /// The role that the certificate will carry.
    pub role: Role,
    /// The name, e.g. `oidc:ALIAS/SUBJECT`. The prefix of its source prevents taking a name of another source.
    pub name: String,
    /// The caller's groups, to which roles may be bound as well.
    pub groups: Vec<String>,
    /// A worker's pool; empty for anybody else.
    pub pool: String,
    /// A worker's labels; empty for other roles.
    pub labels: BTreeMap<String, String>,
}

/// The refusal of a proof.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct ProofError {
    /// The problem, in lower case and without a full stop.
    pub message: String,
    /// Advice on what to do; empty if there is none.
    pub hint: String,
    /// The failure is transient: a retry may succeed.
    pub passing: bool,
}

/// A refusal that another try would not change.
pub fn refused(message: impl Into<String>, hint: impl Into<String>) -> ProofError {
    ProofError {
        message: message.into(),
        hint: hint.into(),
        passing: false,
    }
}
