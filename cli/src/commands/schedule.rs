//! `millgrid schedule`

mod set;

use cli_base::{
    connection::context::Context,
    failure::Failure,
    grammar::{Malformed, duration, moment},
    view::{
        counted,
        output::{self, Format},
        schedule::Schedule,
    },
};
use jiff::{SignedDuration, Timestamp, civil::Date};
use proto::v1;

pub use self::set::set_from_file;

/// The verbs of schedule.
#[derive(Debug, Clone, clap::Subcommand)]
#[command(before_help = "Examples:
  millgrid schedule set nightly --cron '30 2 * * *' --tz Europe/Berlin -- ./report {slot.date}
  millgrid schedule ls
  millgrid schedule show nightly        # its next times and its last 100 slots
  millgrid schedule run nightly         # start an extra run now
  millgrid schedule backfill nightly --from -7d --to now
  millgrid schedule pause nightly
  millgrid schedule rm nightly")]
pub enum Verb {
    /// Create or replace a schedule, and print its next times
    Set(Box<set::Args>),
    /// List schedules
    Ls {
        /// Include other owners' schedules
        #[arg(short, long)]
        all: bool,
    },
    /// Show a schedule and what became of its last 100 slots
    Show(OwnedScheduleArgs),
    /// Stop a schedule from firing, and drop its backfill; its jobs continue
    Pause(OwnedScheduleArgs),
    /// Let a schedule fire again from its next slot on, and renew its credentials
    Resume(ScheduleArgs),
    /// Start an extra run now, and print its job IDs
    Run(ScheduleArgs),
    /// Run past slots, one after another
    Backfill {
        #[command(flatten)]
        schedule: ScheduleArgs,
        /// Start of the period, e.g. 2027-01-04, 2027-01-04T06:00Z or -7d; without an offset, in this machine's time zone
        #[arg(long, value_name = "TIME", value_parser = past, allow_hyphen_values = true)]
        from: Timestamp,
        /// End of the period, which is included; a date means that whole day
        #[arg(long, value_name = "TIME", value_parser = period_end, allow_hyphen_values = true, default_value = "now")]
        to: Timestamp,
    },
    /// Remove a schedule; its jobs continue
    Rm(OwnedScheduleArgs),
}

#[derive(Debug, Clone, clap::Args)]
pub struct ScheduleArgs {
    /// The schedule's name
    #[arg(value_name = "NAME")]
    name: String,
}

#[derive(Debug, Clone, clap::Args)]
pub struct OwnedScheduleArgs {
    /// The schedule's name
    #[arg(value_name = "NAME")]
    name: String,
    /// The schedule's owner [default: you]
    #[arg(long, value_name = "OWNER")]
    owner: Option<String>,
}

/// A point in time, or with a leading `-` the time since then.
fn past(text: &str) -> Result<Timestamp, Malformed> {
    let Some(span) = text.strip_prefix('-') else {
        return moment::parse(text);
    };
    Timestamp::now()
        .checked_sub(duration::or_zero(span)?)
        .map_err(|_| Malformed::new("too long ago; write e.g. `-7d`"))
}

/// Like [`past`], but a date without a time means the last second of that day.
fn period_end(text: &str) -> Result<Timestamp, Malformed> {
    let (date, zone) = text.split_at(text.find('[').unwrap_or(text.len()));
    match Date::strptime("%F", date).and_then(Date::tomorrow) {
        Ok(next) => Ok(past(&format!("{next}{zone}"))? - SignedDuration::from_secs(1)),
        Err(_) => past(text),
    }
}

/// Sets, lists, shows and controls schedules.
pub async fn run(verb: Verb, context: &Context) -> Result<(), Failure> {
    match verb {
        Verb::Set(args) => set::run(*args, context).await,
        Verb::Ls { all } => list(all, context).await,
        Verb::Show(args) => show(args, context).await,
        Verb::Run(ScheduleArgs { name }) => start(name, context).await,
        Verb::Rm(args) => remove(args, context).await,
        Verb::Pause(args) => pause(args, context).await,
        Verb::Resume(ScheduleArgs { name }) => resume(name, context).await,
        Verb::Backfill { schedule, from, to } => backfill(schedule.name, from, to, context).await,
    }
}

async fn show(args: OwnedScheduleArgs, context: &Context) -> Result<(), Failure> {
    let request = v1::GetScheduleRequest {
        name: args.name,
        owner: args.owner.unwrap_or_default(),
    };
    let schedule = Schedule::from(&context.grid()?.schedules().get(request).await?);

    context.output.row(&schedule, || schedule.screen())
}

async fn remove(args: OwnedScheduleArgs, context: &Context) -> Result<(), Failure> {
    let request = v1::DeleteScheduleRequest {
        request_id: String::new(),
        name: args.name.clone(),
        owner: args.owner.unwrap_or_default(),
    };
    context.grid()?.schedules().delete(request).await?;

    context.note(&format!("schedule {} was removed", args.name));
    Ok(())
}

async fn pause(args: OwnedScheduleArgs, context: &Context) -> Result<(), Failure> {
    let request = v1::PauseScheduleRequest {
        request_id: String::new(),
        name: args.name,
        owner: args.owner.unwrap_or_default(),
    };
    let schedule = context.grid()?.schedules().pause(request).await?;

    report_change(&schedule, "is paused", context)
}

async fn resume(name: String, context: &Context) -> Result<(), Failure> {
    let request = v1::ResumeScheduleRequest {
        request_id: String::new(),
        name,
    };
    let schedule = context.grid()?.schedules().resume(request).await?;

    let next = Schedule::from(&schedule).next_time();
    let done = format!("is active; its next slot is {next}");
    report_change(&schedule, &done, context)
}

async fn backfill(
    name: String,
    from: Timestamp,
    to: Timestamp,
    context: &Context,
) -> Result<(), Failure> {
    let request = v1::BackfillScheduleRequest {
        request_id: String::new(),
        name,
        start_time: Some(proto_timestamp(from)),
        end_time: Some(proto_timestamp(to)),
    };
    let answer = context.grid()?.schedules().backfill(request).await;
    let schedule = answer.map_err(by_option)?;

    let slots = counted(schedule.backfill_slots.into(), "slot");
    let name = &schedule.name;
    let done = format!("backfills {slots}, one after another; see `millgrid schedule show {name}`");
    report_change(&schedule, &done, context)
}

fn proto_timestamp(time: Timestamp) -> proto::Timestamp {
    proto::Timestamp {
        seconds: time.as_second(),
        nanos: time.subsec_nanosecond(),
    }
}

/// Prints what was `done` to a schedule, and the grid's warnings about it.
fn report_change(schedule: &v1::Schedule, done: &str, context: &Context) -> Result<(), Failure> {
    context.done(&format!("schedule {} {done}", schedule.name));
    for warning in &schedule.warnings {
        context.note(warning);
    }

    context.output.changed(&[Schedule::from(schedule)])
}

/// Names the option, in place of the API's field, in the grid's refusal.
fn by_option(mut error: client::Error) -> client::Error {
    if let client::Error::Refused(answer) = &mut error {
        let options = [
            ("tz", "--tz"),
            ("catch_up", "--catch-up"),
            ("after", "--after"),
            ("not_before", "--at"),
            ("start_time", "--from"),
            ("end_time", "--to"),
        ];
        if let Some((field, why)) = answer.message.split_once(": ")
            && let Some((_, option)) = options.into_iter().find(|(known, _)| *known == field)
        {
            answer.message = format!("{option}: {why}");
        }
    }
    error
}

async fn list(all: bool, context: &Context) -> Result<(), Failure> {
    let grid = context.grid()?;
    let mut rows = Vec::new();
    let mut request = v1::ListSchedulesRequest {
        all,
        ..v1::ListSchedulesRequest::default()
    };
    loop {
        let page = grid.schedules().list(request.clone()).await?;
        rows.extend(page.schedules.iter().map(Schedule::from));
        if page.next_page_token.is_empty() {
            return context.output.rows(&rows);
        }
        request.page_token = page.next_page_token;
    }
}

/// Prints the IDs of the new run's jobs, as `submit` does, so that `millgrid wait` can take them.
async fn start(name: String, context: &Context) -> Result<(), Failure> {
    let request = v1::RunScheduleRequest {
        request_id: String::new(),
        name,
    };
    let schedule = context.grid()?.schedules().run(request).await?;
    let run = schedule.runs.first().cloned().unwrap_or_default();
    if run.job_id == 0 {
        let name = &schedule.name;
        context.note(&format!(
            "the run starts when the previous one has ended; see `millgrid schedule show {name}`"
        ));
    }
    match context.output.asked() {
        None | Some(Format::Id) => (0..run.job_count)
            .try_for_each(|at| output::line(&(run.job_id + u64::from(at)).to_string())),
        Some(_) => context.output.named(&[Schedule::from(&schedule)]),
    }
}
