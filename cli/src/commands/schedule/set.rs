//! `millgrid schedule set`

use std::time::Duration;

use cli_base::{
    connection::context::Context,
    failure::Failure,
    grammar::duration::{self, proto_duration},
    view::schedule::Schedule,
};
use proto::v1::{self, Overlap, SetScheduleRequest};
use submission::{job_file::Flow, send, workload::Workload};

/// Arguments of schedule set.
#[derive(Debug, Clone, clap::Args)]
#[command(
    override_usage = "millgrid schedule set NAME --cron EXPRESSION [OPTIONS] -- COMMAND...\n       millgrid schedule set NAME --cron EXPRESSION [OPTIONS] SCRIPT|- [ARGUMENTS]...\n       millgrid schedule set [NAME] [OPTIONS] -f JOB.toml [--set NAME=VALUE]...",
    before_help = "Examples:
  millgrid schedule set nightly --cron '30 2 * * *' --tz Europe/Berlin -- ./report {slot.date}
  millgrid schedule set poll --cron '*/10 * * * MON-FRI' --overlap replace --time 9m -- ./poll
  millgrid schedule set leap --cron '0 0 29 2 *' --plan -- true        # only print the next times"
)]
pub struct Args {
    /// The schedule's name: letters, digits, `.`, `_` and `-`
    #[arg(id = "schedule", value_name = "NAME", help_heading = "Schedule")]
    schedule: Option<String>,
    /// When to run: 'MINUTE HOUR DAY MONTH WEEKDAY', or @hourly, @daily, @weekly, @monthly or @yearly
    #[arg(long, value_name = "EXPRESSION", help_heading = "Schedule")]
    cron: Option<String>,
    /// Time zone of the expression, e.g. Europe/Berlin [default: UTC]
    #[arg(long, value_name = "ZONE", help_heading = "Schedule")]
    tz: Option<String>,
    /// What to do at a slot while the previous run is unfinished [default: skip]
    #[arg(long, value_name = "RULE", value_parser = ["skip", "queue", "replace", "allow"], help_heading = "Schedule")]
    overlap: Option<String>,
    /// After an outage, still run the newest missed slot if it is at most this old [default: 1h]
    #[arg(long, value_name = "TIME", value_parser = duration::or_zero, allow_hyphen_values = true, help_heading = "Schedule")]
    catch_up: Option<Duration>,
    /// Check the schedule and print its next times, without setting it
    #[arg(long, help_heading = "Schedule")]
    plan: bool,
    #[command(flatten)]
    workload: Workload,
}

pub async fn run(args: Args, context: &Context) -> Result<(), Failure> {
    let Args {
        schedule,
        cron,
        tz,
        overlap,
        catch_up,
        plan,
        workload,
    } = args;
    if workload.given.file.is_none() {
        // A missing name or expression is reported before any file is read.
        required(schedule.as_ref(), cron.as_ref())?;
    }
    let mut flow = workload.scheduled(context).await?;
    let table = flow.schedule.get_or_insert_default();
    for (given, field) in [
        (schedule, &mut table.name),
        (cron, &mut table.cron),
        (tz, &mut table.tz),
        (overlap, &mut table.overlap),
    ] {
        *field = given.or(field.take());
    }
    table.catch_up = catch_up.or(table.catch_up);
    set_from_file(flow, plan, context).await.map(drop)
}

fn required<T>(name: Option<T>, cron: Option<T>) -> Result<(T, T), Failure> {
    const EXAMPLE: &str =
        "write e.g. `millgrid schedule set nightly --cron '30 2 * * *' -- ./report`";
    let name = name.ok_or_else(|| Failure::usage("", "the schedule has no name").hint(EXAMPLE))?;
    Ok((
        name,
        cron.ok_or_else(|| {
            Failure::usage("cron", "the schedule has no cron expression").hint(EXAMPLE)
        })?,
    ))
}

/// Sets the schedule that a flow's `[schedule]` table describes, or with `plan` only checks it. Returns the exit code.
pub async fn set_from_file(flow: Flow, plan: bool, context: &Context) -> Result<u8, Failure> {
    if flow.request_id.is_some() {
        let hint = "remove `request_id` from the file: each slot is submitted exactly once anyway";
        return Err(Failure::usage("", "a scheduled job can't have a request ID").hint(hint));
    }

    let table = flow.schedule.unwrap_or_default();
    let (name, cron) = required(table.name, table.cron)?;
    let overlap = table.overlap.as_deref().and_then(overlap_rule);

    let grid = context.grid()?;
    let specs = if plan {
        send::unstored(flow.jobs, &grid, context).await?
    } else {
        send::store(flow.jobs, &grid, context).await?
    };

    let request = SetScheduleRequest {
        request_id: String::new(),
        name,
        cron: cron.clone(),
        tz: table.tz.unwrap_or_default(),
        overlap: overlap.unwrap_or_default().into(),
        catch_up: table.catch_up.map(proto_duration),
        specs,
        edges: flow.edges,
        dry_run: plan,
    };
    let answer = grid
        .schedules()
        .set(request)
        .await
        .map_err(super::by_option)?;

    let schedule = Schedule::from(&answer);
    context.output.row(&schedule, || schedule.summary())?;
    print_notes(&answer, &cron, plan, context);
    Ok(0)
}

fn overlap_rule(word: &str) -> Option<Overlap> {
    Overlap::from_str_name(&format!("OVERLAP_{}", word.to_uppercase()))
}

/// Points out what the user may not expect of the schedule that the grid returned.
fn print_notes(schedule: &v1::Schedule, given_cron: &str, plan: bool, context: &Context) {
    let cron = &schedule.cron;
    let was_rewritten = given_cron.split_whitespace().ne(cron.split_whitespace());
    if was_rewritten {
        context.note(&format!(
            "the grid writes this expression as '{cron}', which has the same times"
        ));
    }

    for warning in &schedule.warnings {
        context.note(warning);
    }

    if plan {
        context.note("nothing was set; leave out `--plan` to set it");
    } else if schedule.paused {
        context.note(&format!(
            "it stays paused until you run `millgrid schedule resume {}`",
            schedule.name
        ));
    }
}
