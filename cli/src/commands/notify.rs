//! `millgrid progress` and `millgrid notify`: a task says how far it is.

use std::time::Duration;

use cli_base::{connection::context::Context, failure::Failure, grammar::Malformed};
use proto::v1::ReportProgressRequest;
use tokio::time::Instant;

/// The default timeout of a report, so that an unreachable grid doesn't hold up the task.
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);

/// Arguments of progress.
#[derive(Debug, Clone, clap::Args)]
#[command(before_help = "Examples, inside a task:
  millgrid progress 40/100            # shown by ls, show and wait while the task runs
  millgrid progress 75% 'loss 0.31'")]
pub struct Progress {
    /// How much is done: 40/100 or 40%
    #[arg(value_name = "DONE/TOTAL", value_parser = fraction)]
    fraction: (u64, u64),
    /// A status message, shown until the next one
    message: Vec<String>,
}

/// Arguments of notify.
#[derive(Debug, Clone, clap::Args)]
#[command(before_help = "Examples, inside a task:
  millgrid notify 'phase 2: aligning'  # shown by show and wait while the task runs")]
pub struct Notify {
    /// A status message, shown until the next one
    #[arg(required = true)]
    message: Vec<String>,
}

/// Reports numbers, and perhaps a message.
pub async fn progress(args: Progress, context: &Context) -> Result<(), Failure> {
    let (done, total) = args.fraction;
    report(
        ReportProgressRequest {
            done,
            total,
            message: args.message.join(" "),
        },
        context,
    )
    .await
}

/// Reports a message.
pub async fn notify(args: Notify, context: &Context) -> Result<(), Failure> {
    report(
        ReportProgressRequest {
            done: 0,
            total: 0,
            message: args.message.join(" "),
        },
        context,
    )
    .await
}

async fn report(request: ReportProgressRequest, context: &Context) -> Result<(), Failure> {
    if !context.config.is_inside() {
        return Err(Failure::usage("", "only a task can report progress")
            .hint("call this in a job's command or script; `millgrid show JOB` shows what it has reported"));
    }
    let grid = context
        .grid()?
        .until(Instant::now() + context.globals.timeout.unwrap_or(REPORT_TIMEOUT));
    // A script under `set -e` must not lose its work to an election.
    if let Err(error) = grid.jobs().report_progress(request).await {
        context.note(&format!("progress was not reported: {error}"));
    }
    Ok(())
}

fn fraction(text: &str) -> Result<(u64, u64), Malformed> {
    let words = text
        .split_once('/')
        .or_else(|| Some((text.strip_suffix('%')?, "100")));
    let numbers = words.and_then(|(done, total)| Some((done.parse().ok()?, total.parse().ok()?)));
    let malformed = || {
        Malformed::new(
            "write whole numbers, `40/100` or `40%`; TOTAL must be above 0, and DONE at most TOTAL",
        )
    };
    numbers
        .filter(|(done, total)| *total > 0 && done <= total)
        .ok_or_else(malformed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fraction_has_a_total_and_no_more_done() {
        assert_eq!(
            [fraction("0/7").unwrap(), fraction("100%").unwrap()],
            [(0, 7), (100, 100)]
        );
        for wrong in ["", "40", "0/0", "8/7", "101%", "-1/7", "0.5/1", "1/2/3"] {
            assert!(fraction(wrong).is_err(), "{wrong}");
        }
    }
}
