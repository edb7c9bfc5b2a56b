//! What comes of a proof.

use std::collections::BTreeMap;

use proto::v1::Role;

/// Who has proved to be somebody, as the grid knows them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Proven {
    /// What a certificate may say that they are.
    pub role: Role,
    /// With its source in front, so that nobody takes another's by choosing it: `oidc:ALIAS/SUBJECT`.
    pub name: String,
    /// To which roles may be bound as well.
    pub groups: Vec<String>,
    /// Of a worker; empty for anybody else.
    pub pool: String,
    /// Of a worker, likewise.
    pub labels: BTreeMap<String, String>,
}

/// Why a proof isn't believed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Refused {
    /// What is wrong, in lower case and without a full stop.
    pub message: String,
    /// The way out; empty if there is none.
    pub hint: String,
    /// It may be believed in a moment.
    pub passing: bool,
}
