//! `millgrid config`

use crate::{failure::Failure, scope::Scope};

/// The verbs of config.
#[derive(Debug, Clone, clap::Subcommand)]
#[command(before_help = "Examples:
  millgrid config explain")]
pub enum Verb {
    /// Show each setting and its source: flag, variable, ./.millgrid.toml, your own file or the default, in this order
    Explain,
}

/// Explains the configuration, without talking to a grid.
pub fn run(Verb::Explain: &Verb, scope: &Scope) -> Result<(), Failure> {
    if let Some(remark) = scope.config.doubt_remark() {
        scope.note(&remark);
    }
    scope.output.rows(&scope.config.explain(&scope.globals))
}
