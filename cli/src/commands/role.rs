//! `millgrid role`

use cli_base::{
    connection::context::Context, failure::Failure, grammar::role::Role, view::access::Binding,
};
use proto::v1::{ListRolesRequest, RoleBinding, SetRoleRequest, UserRole};

/// The verbs of role.
#[derive(Debug, Clone, clap::Subcommand)]
#[command(before_help = "Examples:
  millgrid role grant bob submitter
  millgrid role grant group:staff viewer --queue gpu
  millgrid role revoke bob submitter
  millgrid role ls")]
pub enum Verb {
    /// List the granted roles
    Ls,
    /// Grant a role to a user or a group
    Grant(BindingArgs),
    /// Revoke a role
    Revoke {
        #[command(flatten)]
        named: BindingArgs,
        /// Revoke it even if you are the last admin and lose access
        #[arg(long)]
        force: bool,
    },
}

#[derive(Debug, Clone, clap::Args)]
pub struct BindingArgs {
    /// A name as `whoami` shows it, or group:NAME
    name: String,
    /// The role
    #[arg(value_enum)]
    role: Role,
    /// Limit the role to this queue; all queues by default
    #[arg(long, value_name = "QUEUE")]
    queue: Option<String>,
}

/// Lists, gives and takes roles.
pub async fn run(verb: Verb, context: &Context) -> Result<(), Failure> {
    let grid = context.grid()?;
    let (named, revoked, force) = match verb {
        Verb::Ls => {
            let answer = grid.identities().roles(ListRolesRequest {}).await?;
            return context
                .output
                .rows(&answer.roles.iter().map(Binding::from).collect::<Vec<_>>());
        }
        Verb::Grant(named) => (named, false, false),
        Verb::Revoke { named, force } => (named, true, force),
    };
    let BindingArgs { name, role, queue } = named;
    let role = UserRole::from(role).into();
    let binding = Some(RoleBinding {
        subject: name.clone(),
        role,
        queue: queue.unwrap_or_default(),
    });
    let set = grid
        .identities()
        .set_role(SetRoleRequest {
            binding,
            revoked,
            force,
            ..SetRoleRequest::default()
        })
        .await?;
    let verb = if revoked { "isn't" } else { "is" };
    context.note(&format!("{name} {verb} {}", Binding::from(&set).phrase()));
    Ok(())
}
