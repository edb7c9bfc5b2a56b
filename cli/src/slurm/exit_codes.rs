//! The exit codes by which `sbatch` and `srun` report their own errors.

use std::env;

use submission::sbatch::getopt::ParsedArgs;

use super::{batch::BatchRequest, step};

/// The exit code for an option that can't be read.
pub const BAD_OPTION: u8 = 255;
/// The options whose values Slurm checks only later, so that a wrong one is an ordinary error.
const CHECKED_LATER: [&str; 3] = ["array", "dependency", "propagate"];

/// The exit code of a command that has failed with these arguments.
pub fn of_failure(name: &str, words: Vec<String>) -> u8 {
    match name {
        "srun" if has_bad_option(words) => BAD_OPTION,
        "sbatch" | "srun" => chosen_error_code().unwrap_or(1),
        _ => 1,
    }
}

/// Whether an option has a value that Slurm's command would refuse while it reads its arguments.
pub fn has_unreadable_value(given: &ParsedArgs) -> bool {
    let invalid = BatchRequest::invalid_option(given.clone());
    invalid.is_some_and(|option| !CHECKED_LATER.contains(&option))
}

fn has_bad_option(words: Vec<String>) -> bool {
    // One `srun` starts another with an option of its own.
    if words
        .first()
        .is_some_and(|word| word.starts_with("--millgrid-"))
    {
        return false;
    }

    match step::SYNTAX.parse(words) {
        Ok(given) => has_unreadable_value(&given),
        Err(_) => true,
    }
}

/// `SLURM_EXIT_ERROR`, by which a script tells Slurm's errors from its program's.
fn chosen_error_code() -> Option<u8> {
    let code: u8 = env::var("SLURM_EXIT_ERROR").ok()?.parse().ok()?;
    (code != 0).then_some(code)
}
