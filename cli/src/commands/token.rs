//! `millgrid token`

use std::time::Duration;

use cli_base::{
    connection::context::Context,
    failure::Failure,
    grammar::{duration::proto_duration, numbers, pairs},
    view::access::Token,
};
use client::JoinToken;
use proto::v1::{CreateTokenRequest, ListTokensRequest, RevokeTokenRequest, UserRole};
use serde::Serialize;

/// The verbs of token.
#[derive(Debug, Clone, clap::Subcommand)]
#[command(before_help = "Examples:
  millgrid token create --role worker --pool cpu          # as `token` in the configuration of any number of workers
  millgrid token create --role worker --pool cpu --label data=clinical
  millgrid token create --role submitter --queue gpu --uses 1 --expires 1h
  millgrid token create --role submitter --name bob       # every token with this name logs in as token:bob
  millgrid login --token mg1.CgtodHRwczov...              # log in with a token
  millgrid token revoke 3f2a9c0b1d4e                      # revoke the token and its certificates")]
pub enum Verb {
    /// Create a token and print it; it is shown only once
    Create(CreateArgs),
    /// List the tokens that have not expired
    Ls,
    /// Revoke one token and the certificates issued for it; `cluster revoke token:NAME` revokes all of an identity
    Revoke {
        /// The token's ID, as shown by `token ls`
        id: String,
        /// Revoke it even if you are the last admin and lose access
        #[arg(long)]
        force: bool,
    },
}

#[derive(Debug, Clone, clap::Args)]
pub struct CreateArgs {
    /// The role of the token's holders
    #[arg(long, value_enum)]
    role: TokenRole,
    /// Log in as token:NAME, an identity that outlasts this token; an earlier token's ID adopts its jobs, roles and
    /// S3 prefix
    #[arg(long, value_name = "NAME", value_parser = identity_name)]
    name: Option<String>,
    /// The pool that its workers belong to [default: local]
    #[arg(long, value_name = "NAME")]
    pool: Option<String>,
    /// Limit the role, or the workers, to this queue; all queues by default
    #[arg(long, value_name = "QUEUE")]
    queue: Option<String>,
    /// A label of its workers, which can add only machine facts themselves; may be repeated
    #[arg(short, long, value_name = "KEY=VALUE", value_parser = pairs::label)]
    label: Vec<(String, String)>,
    /// Allow at most N logins by machines or users; unlimited by default
    #[arg(long, value_name = "N", value_parser = numbers::limit::<u32>, allow_hyphen_values = true)]
    uses: Option<u32>,
    /// Allow logins for this long [default: 30d]; issued certificates stay valid
    #[arg(long, value_name = "TIME", value_parser = numbers::span, allow_hyphen_values = true)]
    expires: Option<Duration>,
    /// A description, shown by `token ls`
    #[arg(long, value_name = "TEXT", default_value = "")]
    description: String,
}

/// The role of a token's holders.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum TokenRole {
    /// Machines that run tasks
    Worker,
    /// Sees the state of any job
    Viewer,
    /// Submits jobs
    Submitter,
    /// Changes any job, workers and queues
    Operator,
    /// Has all permissions
    Admin,
}

/// Accepts a name with or without the prefix that `whoami` prints.
fn identity_name(text: &str) -> Result<String, &'static str> {
    match text.strip_prefix("token:").unwrap_or(text) {
        "" => Err("the name is empty"),
        name => Ok(name.to_owned()),
    }
}

impl TokenRole {
    fn of_people(self) -> UserRole {
        match self {
            Self::Worker => UserRole::Unspecified,
            Self::Viewer => UserRole::Viewer,
            Self::Submitter => UserRole::Submitter,
            Self::Operator => UserRole::Operator,
            Self::Admin => UserRole::Admin,
        }
    }
}

#[derive(Serialize)]
struct CreatedToken {
    #[serde(flatten)]
    token: Token,
    secret: String,
}

/// Makes, lists and revokes tokens.
pub async fn run(verb: Verb, context: &Context) -> Result<(), Failure> {
    let grid = context.grid()?;
    match verb {
        Verb::Create(args) => create(args, &grid, context).await,
        Verb::Ls => list(&grid, context).await,
        Verb::Revoke { id, force } => {
            revoke(&id, force, &grid).await?;
            context.note(&format!(
                "revoked token {id} and the certificates issued for it"
            ));
            Ok(())
        }
    }
}

async fn create(args: CreateArgs, grid: &client::Grid, context: &Context) -> Result<(), Failure> {
    let pool = pool_for(args.role, args.pool)?;
    let settings = context.config.credentials()?;
    let token = JoinToken::draw(settings.endpoints, &settings.ca_pem).ok_or_else(|| {
        Failure::usage("ca", "the CA file contains no certificate").hint("pass the grid's `ca.pem`")
    })?;

    let request = CreateTokenRequest {
        secret_hash: token.secret_hash(),
        name: args.name.clone().unwrap_or_default(),
        description: args.description,
        pool,
        role: args.role.of_people().into(),
        queue: args.queue.unwrap_or_default(),
        uses: args.uses.unwrap_or(0),
        labels: args.label.into_iter().collect(),
        lifetime: args.expires.map(proto_duration),
        ..CreateTokenRequest::default()
    };
    let made = grid.identities().create_token(request).await?;

    // An older coordinator drops the field, and has made a token for a new identity.
    let was_name_dropped = args.name.is_some() && made.name.is_empty();
    if was_name_dropped {
        revoke(&made.id, false, grid).await?;
        let hint = "upgrade all coordinators, or omit `--name`";
        return Err(
            Failure::usage("name", "this grid doesn't support named tokens yet").hint(hint),
        );
    }

    let created = CreatedToken {
        token: Token::from(&made),
        secret: token.text(),
    };
    context
        .output
        .one(&created, &created.secret, || created.secret.clone())?;

    let identity = match args.name {
        Some(name) => format!(" for token:{name}"),
        None => String::new(),
    };
    context.note(&format!(
        "token {}{identity}; keep it secret, and save it: it isn't shown again",
        made.id
    ));
    Ok(())
}

/// The pool of a worker's token. It is empty for any other role.
fn pool_for(role: TokenRole, given: Option<String>) -> Result<String, Failure> {
    if role == TokenRole::Worker {
        return Ok(given.unwrap_or_else(|| "local".to_owned()));
    }
    if given.is_some() {
        let hint = "pass `--queue` or `--role worker`";
        return Err(Failure::usage("pool", "only workers have a pool").hint(hint));
    }
    Ok(String::new())
}

async fn list(grid: &client::Grid, context: &Context) -> Result<(), Failure> {
    let answer = grid.identities().tokens(ListTokensRequest {}).await?;
    let rows: Vec<Token> = answer.tokens.iter().map(Token::from).collect();
    context.output.rows(&rows)
}

async fn revoke(id: &str, force: bool, grid: &client::Grid) -> Result<(), Failure> {
    let request = RevokeTokenRequest {
        id: id.to_owned(),
        force,
        ..Default::default()
    };
    grid.identities().revoke_token(request).await?;
    Ok(())
}
