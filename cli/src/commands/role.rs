//! `millgrid role`

use proto::v1::{ListRolesRequest, RoleBinding, SetRoleRequest, UserRole};

use crate::{context::Context, failure::Failure, grammar::role::Role, view::access::Binding};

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

/// Lists, gives and takes roles.
pub async fn run(verb: Verb, context: &Context) -> Result<(), Failure> {
    let grid = context.grid()?;
    let (named, revoked) = match verb {
        Verb::Ls => {
            let answer = grid.identities().roles(ListRolesRequest {}).await?;
            return context.output.rows(&answer.roles.iter().map(Binding::from).collect::<Vec<_>>());
        }
        Verb::Grant(named) => (named, false),
        Verb::Revoke(named) => (named, true),
    };
    let Named { name, role, queue } = named;
    let role = UserRole::from(role).into();
    let binding = Some(RoleBinding { subject: name.clone(), role, queue: queue.unwrap_or_default() });
    let set = grid.identities().set_role(SetRoleRequest { binding, revoked, ..SetRoleRequest::default() }).await?;
    let verb = if revoked { "isn't" } else { "is" };
    context.note(&format!("{name} {verb} {}", Binding::from(&set).phrase()));
    Ok(())
}
