//! The roles of users.

use proto::v1::UserRole;

/// What somebody may do.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Role {
    /// Can see the state of any job, but not its environment or logs
    Viewer,
    /// Can submit jobs, and see and change their own
    Submitter,
    /// Can see and change any job; if granted for all queues, can also manage workers and queues
    Operator,
    /// Can do everything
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
