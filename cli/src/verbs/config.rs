//! `millgrid config`

use crate::{failure::Failure, scope::Scope};

/// Arguments of config.
#[derive(Debug, Clone, clap::Args)]
#[command(before_help = "Examples:
  millgrid config explain")]
pub struct Args {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Clone, clap::Subcommand)]
enum Verb {
    /// Show each setting and its source: flag, variable, ./.millgrid.toml, your own file or the default, in this order
    Explain,
}

/// Explains the configuration, without talking to a grid.
pub fn run(Args { verb: Verb::Explain }: &Args, scope: &Scope) -> Result<u8, Failure> {
    if let Some(remark) = scope.config.doubt_remark() {
        scope.note(&remark);
    }
    scope.output.rows(&scope.config.explain(&scope.globals))?;
    Ok(0)
}
