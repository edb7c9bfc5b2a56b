//! `millgrid accounting`

use cli_base::{connection::context::Context, failure::Failure, terminal::progress, view::counted};
use proto::{ErrorReason, v1::LoadAccountingRequest};
use serde::Serialize;
use tonic::Code;

/// The verbs of accounting.
#[derive(Debug, Clone, clap::Subcommand)]
#[command(before_help = "Examples:\n  millgrid accounting load")]
pub enum Verb {
    /// Write all finished jobs, including those in the history, to the accounting database
    ///
    /// Run it after turning accounting on, and to repair a gap. It never adds a row twice. The coordinators do the writing,
    /// so this machine needs no access to the database.
    Load,
}

/// The numbers of rows in a load.
#[derive(Default, Serialize)]
struct LoadReport {
    jobs: u64,
    tasks: u64,
    refused_rows: u64,
}

/// Loads page after page. Each call is retried by itself, so a load continues across a failover.
pub async fn run(Verb::Load: Verb, context: &Context) -> Result<(), Failure> {
    let grid = context.grid()?;
    let bar = progress::bar(
        !context.globals.quiet,
        0,
        "{spinner} {human_pos} rows loaded",
    );

    let mut report = LoadReport::default();
    let mut first_refusal = None;
    let mut next = Some(LoadAccountingRequest::default());
    while let Some(request) = next {
        let page = grid.cluster().load_accounting(request).await?;

        report.jobs += page.jobs;
        report.tasks += page.tasks;
        report.refused_rows += page.refused_rows;
        if page.refused_rows > 0 && first_refusal.is_none() {
            first_refusal = Some(page.refusal);
        }

        next = page.next;
        bar.set_position(report.jobs + report.tasks);
    }
    bar.finish_and_clear();

    context
        .output
        .one(&report, &report.jobs.to_string(), || report.summary())?;
    match first_refusal {
        Some(refusal) => Err(rows_refused(report.refused_rows, &refusal)),
        None => Ok(()),
    }
}

impl LoadReport {
    fn summary(&self) -> String {
        let jobs = counted(self.jobs, "job");
        match self.tasks {
            0 => format!("loaded {jobs}"),
            tasks => format!("loaded {jobs} and {}", counted(tasks, "task")),
        }
    }
}

fn rows_refused(count: u64, refusal: &str) -> Failure {
    let message = format!("the database refused {}: {refusal}", counted(count, "row"));
    Failure::new(
        Code::FailedPrecondition,
        ErrorReason::AccountingFailed,
        message,
    )
    .hint("change the table's constraints or triggers, and load again")
}
