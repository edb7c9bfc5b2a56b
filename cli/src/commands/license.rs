//! `millgrid license`

use cli_base::{
    connection::context::Context, failure::Failure, grammar::numbers, view::license::License,
};
use proto::v1::{ListLicensesRequest, SetLicenseRequest};

/// The verbs of license.
#[derive(Debug, Clone, clap::Subcommand)]
#[command(before_help = "Examples:
  millgrid license set matlab --total 10      # tasks submitted with `--license matlab` share these 10
  millgrid license ls
  millgrid license set matlab --total 0       # remove the license")]
pub enum Verb {
    /// List all licenses, and how many are in use
    Ls,
    /// Set the grid-wide count of a license; running tasks keep theirs
    Set {
        /// The license name: letters, digits, `_`, `-` and `.`
        #[arg(value_name = "NAME")]
        name: String,
        /// The total count; 0 removes the license
        #[arg(long, value_name = "N", value_parser = numbers::limit::<u64>, allow_hyphen_values = true)]
        total: u64,
    },
}

/// Lists and sets licenses.
pub async fn run(verb: Verb, context: &Context) -> Result<(), Failure> {
    let grid = context.grid()?;
    match verb {
        Verb::Ls => {
            let answer = grid.queues().licenses(ListLicensesRequest {}).await?;
            let rows: Vec<License> = answer.licenses.iter().map(License::from).collect();
            context.output.rows(&rows)?;
        }
        Verb::Set { name, total } => {
            let request = SetLicenseRequest {
                request_id: String::new(),
                name: name.clone(),
                total,
            };
            let row = License::from(&grid.queues().set_license(request).await?);
            context.done(&format!("the total of license {name} is {total}"));
            context.output.changed(&[row])?;
        }
    }
    Ok(())
}
