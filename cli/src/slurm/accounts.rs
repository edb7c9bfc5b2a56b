//! `sacctmgr` and `sshare`. A grid has no accounts, so their lists are empty; Snakemake asks both before it uses an account,
//! and accepts any when they are.

use cli_base::{failure::Failure, terminal::tell};

/// The commands, by name.
pub const NAMES: [&str; 2] = ["sacctmgr", "sshare"];

/// Lists nothing and says why; refuses changes.
pub fn run(name: &str, words: &[String]) -> Result<u8, Failure> {
    let verb = words
        .iter()
        .find(|word| !word.starts_with('-'))
        .map(|verb| verb.to_ascii_lowercase());
    if name == "sacctmgr" && !matches!(verb.as_deref(), Some("list" | "show")) {
        return Err(Failure::usage("", "a grid has no accounts to manage")
            .hint("shares and limits are set by `millgrid queue`, rights by `millgrid role`"));
    }
    tell!(
        "{name}: a grid has no accounts: `--account` takes any name and labels the job; for shares see `millgrid queue ls`"
    );
    Ok(0)
}
