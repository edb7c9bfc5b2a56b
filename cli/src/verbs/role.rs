//! `millgrid role`

use proto::v1::{ListRolesRequest, RoleBinding, SetRoleRequest, UserRole};

use crate::{failure::Failure, scope::Scope, view::access::Binding};

/// The verbs of role.
#[derive(Debug, Clone, clap::Subcommand)]
#[command(before_help = "Examples:
  millgrid role grant bob submitter
  millgrid role grant group:staff viewer --queue gpu
  millgrid role revoke bob submitter
  millgrid role ls")]
pub enum Verb {
    /// List who has which role
    Ls,
    /// Give a role to somebody, or to a group
    Grant(Named),
    /// Take a role away
    Revoke(Named),
}

#[derive(Debug, Clone, clap::Args)]
pub struct Named {
    /// A name as `whoami` shows it, or group:NAME
    name: String,
    /// What they may do
    #[arg(value_enum)]
    role: Role,
    /// In this queue alone; in all by default
    #[arg(long, value_name = "QUEUE")]
    queue: Option<String>,
}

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

/// Lists, gives and takes roles.
pub async fn run(verb: Verb, scope: &Scope) -> Result<(), Failure> {
    let grid = scope.grid()?;
    let (named, revoked) = match verb {
        Verb::Ls => {
            let answer = grid.identities().roles(ListRolesRequest {}).await?;
            return scope.output.rows(&answer.roles.iter().map(Binding::from).collect::<Vec<_>>());
        }
        Verb::Grant(named) => (named, false),
        Verb::Revoke(named) => (named, true),
    };
    let Named { name, role, queue } = named;
    let role = UserRole::from(role).into();
    let binding = Some(RoleBinding { subject: name.clone(), role, queue: queue.unwrap_or_default() });
    let set = grid.identities().set_role(SetRoleRequest { binding, revoked, ..SetRoleRequest::default() }).await?;
    let verb = if revoked { "isn't" } else { "is" };
    scope.note(&format!("{name} {verb} {}", Binding::from(&set).phrase()));
    Ok(())
}
