//! `millgrid token`

use std::time::Duration;

use client::JoinToken;
use proto::v1::{CreateTokenRequest, ListTokensRequest, RevokeTokenRequest, UserRole};
use serde::Serialize;

use crate::{
    context::Context,
    failure::Failure,
    grammar::{numbers, pairs},
    submission::build::proto_duration,
    view::access::Token,
};

/// The verbs of token.
#[derive(Debug, Clone, clap::Subcommand)]
#[command(before_help = "Examples:
  millgrid token create --role worker --pool cpu          # as `token` in the configuration of any number of workers
  millgrid token create --role worker --pool cpu --label data=clinical
  millgrid token create --role submitter --queue gpu --uses 1 --expires 1h
  millgrid login --token mg1.CgtodHRwczov...              # who has one comes in by it
  millgrid token revoke 3f2a9c0b1d4e                      # and is put out again")]
pub enum Verb {
    /// Make a token, and print it; it is shown this once
    Create {
        /// What comes in by it: worker, or viewer, submitter, operator, admin
        #[arg(long, value_enum)]
        role: TokenRole,
        /// The pool that its workers belong to [default: local]
        #[arg(long, value_name = "NAME")]
        pool: Option<String>,
        /// The queue in which people have that role, or that alone workers serve; all by default
        #[arg(long, value_name = "QUEUE")]
        queue: Option<String>,
        /// A label of its workers, who can't give themselves any but facts of their machines; may be repeated
        #[arg(short, long, value_name = "KEY=VALUE", value_parser = pairs::label)]
        label: Vec<(String, String)>,
        /// How many machines or people come in by it; any number by default
        #[arg(long, value_name = "N", value_parser = numbers::limit::<u32>, allow_hyphen_values = true)]
        uses: Option<u32>,
        /// How long it lets anybody in [default: 30d]; whoever is in stays
        #[arg(long, value_name = "TIME", value_parser = numbers::span, allow_hyphen_values = true)]
        expires: Option<Duration>,
        /// What it is for, to know it by in `token ls`
        #[arg(long, value_name = "TEXT", default_value = "")]
        description: String,
    },
    /// List tokens that still let somebody in
    Ls,
    /// Let nobody in by a token any more, and put out whoever came by it
    Revoke {
        /// As `token ls` shows it
        id: String,
    },
}

/// Who comes in by a token.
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
    /// Does everything
    Admin,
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
struct Created {
    #[serde(flatten)]
    token: Token,
    secret: String,
}

/// Makes, lists and revokes tokens.
pub async fn run(verb: Verb, context: &Context) -> Result<(), Failure> {
    let grid = context.grid()?;
    match verb {
        Verb::Create { role, pool, queue, label, uses, expires, description } => {
            let is_worker = role == TokenRole::Worker;
            if !is_worker && pool.is_some() {
                return Err(
                    Failure::usage("pool", "only workers have a pool").hint("give `--queue`, or `--role worker`")
                );
            }
            let settings = context.config.settings()?;
            let token = JoinToken::draw(settings.endpoints, &settings.ca_pem).ok_or_else(|| {
                Failure::usage("ca", "there is no certificate in the authority's file").hint("name the grid's `ca.pem`")
            })?;
            let request = CreateTokenRequest {
                secret_hash: token.secret_hash(),
                description,
                pool: if is_worker { pool.unwrap_or_else(|| "local".to_owned()) } else { String::new() },
                role: role.of_people().into(),
                queue: queue.unwrap_or_default(),
                uses: uses.unwrap_or(0),
                labels: label.into_iter().collect(),
                lifetime: expires.map(proto_duration),
                ..CreateTokenRequest::default()
            };
            let made = grid.identities().create_token(request).await?;
            let created = Created { token: Token::from(&made), secret: token.text() };
            context.output.one(&created, &created.secret, || created.secret.clone())?;
            context.note(&format!("token {}; whoever has this text comes in by it, and it isn't shown again", made.id));
        }
        Verb::Ls => {
            let answer = grid.identities().tokens(ListTokensRequest {}).await?;
            context.output.rows(&answer.tokens.iter().map(Token::from).collect::<Vec<_>>())?;
        }
        Verb::Revoke { id } => {
            grid.identities().revoke_token(RevokeTokenRequest { id: id.clone(), ..Default::default() }).await?;
            context.note(&format!("token {id} lets nobody in any more, and whoever came by it is out"));
        }
    }
    Ok(())
}
