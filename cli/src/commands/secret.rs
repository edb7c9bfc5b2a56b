//! `millgrid secret`

use cli_base::{connection::context::Context, failure::Failure, view::access::Secret};
use proto::v1::{ListSecretsRequest, SecretGrant, SetSecretRequest};

/// The verbs of secret.
#[derive(Debug, Clone, clap::Subcommand)]
#[command(before_help = "Examples:
  millgrid secret grant ssm:/lab/db ann               # then: submit --secret DB=ssm:/lab/db
  millgrid secret grant file:license-key --queue gpu
  millgrid secret revoke ssm:/lab/db ann
  millgrid secret ls")]
pub enum Verb {
    /// List secret grants
    Ls,
    /// Allow jobs to use a secret
    Grant(GrantArgs),
    /// Revoke a grant; tasks that start afterwards don't get the secret
    Revoke(GrantArgs),
}

#[derive(Debug, Clone, clap::Args)]
pub struct GrantArgs {
    /// The secret's source: ssm:/PATH (AWS Systems Manager), or file:NAME in the `secrets_dir` of workers or, for webhooks, coordinators
    source: String,
    /// The job owner, as `whoami` shows it; omit it for all jobs in the queue
    #[arg(required_unless_present = "queue")]
    owner: Option<String>,
    /// Only in this queue [default: all queues]
    #[arg(long, value_name = "QUEUE")]
    queue: Option<String>,
}

/// Lists, grants and takes back secrets.
pub async fn run(verb: Verb, context: &Context) -> Result<(), Failure> {
    let grid = context.grid()?;
    let (named, revoked) = match verb {
        Verb::Ls => {
            let answer = grid.identities().secrets(ListSecretsRequest {}).await?;
            return context
                .output
                .rows(&answer.secrets.iter().map(Secret::from).collect::<Vec<_>>());
        }
        Verb::Grant(named) => (named, false),
        Verb::Revoke(named) => (named, true),
    };
    let GrantArgs {
        source,
        owner,
        queue,
    } = named;
    let grant = Some(SecretGrant {
        source,
        owner: owner.unwrap_or_default(),
        queue: queue.unwrap_or_default(),
    });
    let set = grid
        .identities()
        .set_secret(SetSecretRequest {
            grant,
            revoked,
            ..SetSecretRequest::default()
        })
        .await?;
    let verb = if revoked { "no longer use" } else { "use" };
    context.note(&format!(
        "{} may {verb} {}",
        Secret::from(&set).whose(),
        set.source
    ));
    Ok(())
}
