//! The roles of users.

use proto::v1::UserRole;

/// What somebody may do.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Role {
    /// Sees the state of any job, never its environment or logs
    Viewer,
    /// Submits jobs; sees and changes their own
    Submitter,
    /// Sees and changes any job; in all queues: workers and queues, too
    Operator,
    /// Does everything
    Admin,
}

impl From<Role> for UserRole {
    fn from(role: Role) -> Self {
        match role {
            Role::Viewer => Self::Viewer,
            Role::Submitter => Self::Submitter,
            Role::Operator => Self::Operator,
            Role::Admin => Self::Admin,
        }
    }
}
