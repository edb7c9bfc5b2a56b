//! `millgrid aws` in a build without the feature `aws`. It takes the place of the crate `installer`.

use std::path::Path;

use cli_base::{connection::globals::Globals, failure::Failure};

/// Whatever follows `aws`.
#[derive(Debug, Clone, clap::Subcommand)]
pub enum Verb {
    #[command(external_subcommand)]
    Any(Vec<String>),
}

/// Says how to get the feature.
pub async fn run(_verb: Verb, _globals: &Globals) -> Result<u8, Failure> {
    Err(Failure::not_built("`millgrid aws`", "aws"))
}

/// Renews nothing: only the installer can read a grid's record.
pub fn renew_admin(_name: &str, _cert: &Path) -> Result<(), Failure> {
    Ok(())
}

/// Reminds of nothing, for the same reason.
pub fn cost_reminders() -> Vec<String> {
    Vec::new()
}
