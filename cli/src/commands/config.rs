//! `millgrid config`

use cli_base::{connection::context::Context, failure::Failure};

/// The verbs of config.
#[derive(Debug, Clone, clap::Subcommand)]
#[command(before_help = "Examples:
  millgrid config explain")]
pub enum Verb {
    /// Show each setting and its source. Precedence: flag, variable, ./.millgrid.toml, your config file, default
    Explain,
}

/// Explains the configuration, without talking to a grid.
pub fn run(Verb::Explain: &Verb, context: &Context) -> Result<(), Failure> {
    if let Some(remark) = context.config.doubt_remark() {
        context.note(&remark);
    }
    context
        .output
        .rows(&context.config.explain(&context.globals))
}
