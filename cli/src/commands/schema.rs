//! `millgrid schema`

use cli_base::{failure::Failure, view::output};
use submission::job_file;

/// The verbs of schema.
#[derive(Debug, Clone, clap::Subcommand)]
#[command(before_help = "Examples:
  millgrid schema job > job.schema.json     # for editors: `#:schema ./job.schema.json` on a job file's first line")]
pub enum Verb {
    /// The schema of the job files that `submit -f` reads
    Job,
}

/// Prints the schema.
pub fn run(Verb::Job: &Verb) -> Result<(), Failure> {
    output::document(&format!("{:#}", job_file::json_schema()))
}
