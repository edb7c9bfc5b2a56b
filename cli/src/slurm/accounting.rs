//! `sacct`: the accounting records of jobs.

use cli_base::{
    connection::context::Context, failure::Failure, grammar::moment::with_two_digit_hour,
    view::output,
};
use jiff::{Span, Timestamp, ToSpan, ZonedDateTime, civil};
use submission::sbatch::getopt::Syntax;

use super::{
    columns::{self, Column, ColumnStyle},
    layout::{self, Cell},
    listing::{self, Filter, Line},
    state::{self, States},
};

pub(super) const SYNTAX: Syntax = Syntax {
    program: "sacct",
    command_follows: false,
    options: "accounts,A= allclusters,L allocations,X allusers,a array batch-script brief,b cluster= clusters,M= completion,c \
        constraints,C= delimiter= duplicates,D endtime,E= env-vars federation flags,F= format,o= gid,g= group= helpformat,e \
        jobs,j= local long,l name= ncpus,I= nnodes,i= noconvert nodelist,N= noheader,n parsable,p parsable2,P partition,r= qos,q= \
        reason,R= starttime,S= state,s= timelimit-max,K= timelimit-min,k= truncate,T uid= units= user,u= use-local-uid verbose,v \
        wckeys,W= whole-hetjob?",
};

const FORMAT: &str = "JobID,JobName,Partition,Account,AllocCPUS,State,ExitCode";
const BRIEF: &str = "JobID,State,ExitCode";
const LONG: &str = "JobID,JobName,Partition,MaxRSS,NTasks,AllocCPUS,Elapsed,State,ExitCode,ReqMem,Submit,Start,End,NodeList";

/// The way in which the cells of a line are joined.
enum Join {
    Aligned,
    /// Joined by a delimiter; the flag says whether it also follows the last cell.
    By(String, bool),
}

/// Runs `sacct`.
pub async fn run(words: Vec<String>, context: &Context) -> Result<u8, Failure> {
    let mut given = SYNTAX.parse(words)?.without_words()?;
    if given.flag("helpformat") {
        let names: Vec<&str> = columns::ACCOUNTING.iter().map(|(name, ..)| *name).collect();
        output::line(&names.join(" "))?;
        return Ok(0);
    }
    let mut fields = given.list("format");
    fields.extend(
        [("brief", BRIEF), ("long", LONG)]
            .into_iter()
            .filter(|(flag, _)| given.flag(flag))
            .map(|(_, list)| list.to_owned()),
    );
    if fields.is_empty() {
        fields.push(std::env::var("SACCT_FORMAT").unwrap_or_else(|_| FORMAT.to_owned()));
    }
    let cells = layout::list(&fields.join(","), field)?;
    let in_mib = given.flag("noconvert");
    let first = given.flag("parsable");
    let second = given.flag("parsable2");
    let delimiter = given.take("delimiter").unwrap_or_else(|| "|".to_owned());
    let join = if first | second {
        Join::By(delimiter, !second)
    } else {
        Join::Aligned
    };
    let jobs = given.list("jobs");
    // Steps of `srun` have no records here, and `42.0` asks for no other step.
    let is_numbered = |job: &String| job.split_once('.').is_some_and(|(_, step)| step != "batch");
    let without_script = !jobs.is_empty() && jobs.iter().all(is_numbered);
    let selectors = listing::selectors(
        jobs.iter()
            .map(|job| job.split('.').next().unwrap_or_default()),
    )?;
    let names = given.list("name");
    let partitions = given.list("partition");
    let mut users = given.list("user");
    // The default is the caller's own jobs of today.
    if users.is_empty() && selectors.is_empty() && !given.flag("allusers") {
        users.push(cli_base::local::user::name());
    }
    let now = ZonedDateTime::now();
    let time = |text: Option<String>| text.map(|text| moment(&text, &now)).transpose();
    let start = time(given.take("starttime"))?;
    let end = time(given.take("endtime"))?;
    let today = now
        .start_of_day()
        .map_or(now.timestamp(), |today| today.timestamp());
    let states = given
        .take("state")
        .map_or(Ok(States::ALL), |states| States::parse(&states))?;
    let whole = given.flag("allocations");
    let spread = given.flag("array");
    let headers = !given.flag("noheader");
    let accounts = given.list("accounts");
    let nodes = listing::nodes(&mut given, "nodelist")?;
    given.pass_own_cluster();
    given.finish("sacct", "allclusters allusers local verbose");
    let filter = Filter {
        ended_since: start.unwrap_or(today),
        reasons: cells.iter().any(|cell| cell.column.1 == Column::Reason),
        selectors,
        states,
        users,
        names,
        partitions,
        accounts,
        nodes,
        spread,
    };
    let mut lines = listing::lines(&context.grid()?, &filter).await?;
    let submitted = |line: &Line| cli_base::view::times::moment(line.job.create_time);
    lines.retain(|line| end.is_none_or(|end| submitted(line).is_none_or(|time| time <= end)));
    if headers {
        write(&cells, &join, |(name, _)| name.to_owned())?;
        if let Join::Aligned = join {
            output::line(
                &cells
                    .iter()
                    .map(|cell| "-".repeat(cell.width) + " ")
                    .collect::<String>(),
            )?;
        }
    }
    for line in &lines {
        write(&cells, &join, |(_, column)| match column {
            // Slurm reports used memory on the lines of steps only.
            Column::MemoryUsed => String::new(),
            _ => columns::value(line, column.unconverted(in_mib), ColumnStyle::Accounting),
        })?;
        if !whole && !without_script && line.state() != state::PENDING {
            write(&cells, &join, |(_, column)| step(line, column))?;
        }
    }
    Ok(0)
}

/// A cell of the `.batch` line: Slurm lists a job's script as a step of its own.
fn step(line: &Line, column: Column) -> String {
    match column {
        Column::Id => format!("{}.batch", line.id()),
        Column::TresAllocated => columns::tres(
            line.job
                .spec
                .as_ref()
                .and_then(|spec| spec.resources)
                .unwrap_or_default(),
            1,
        ),
        // The script runs on the first node alone.
        Column::NodeCount | Column::Processes => "1".to_owned(),
        Column::Cpus => columns::value(line, Column::CpusPerNode, ColumnStyle::Accounting),
        Column::Nodes if line.job.nodes > 1 => line
            .tasks()
            .first()
            .map(|task| task.worker.clone())
            .unwrap_or_default(),
        Column::Name => "batch".to_owned(),
        Column::Partition
        | Column::User
        | Column::TimeLimit
        | Column::TimeLimitMinutes
        | Column::Memory
        | Column::TresRequested
        | Column::Features => String::new(),
        _ => columns::value(line, column, ColumnStyle::Accounting),
    }
}

type Field = (&'static str, Column);

impl layout::Field for Field {
    fn is_free_text(self) -> bool {
        layout::Field::is_free_text(self.1)
    }
}

fn field(name: &str) -> Option<(Field, usize, bool)> {
    let found = columns::ACCOUNTING
        .iter()
        .find(|(one, ..)| one.eq_ignore_ascii_case(name));
    // Only job ids are left-aligned.
    found.map(|(name, width, column)| ((*name, *column), *width, !name.starts_with("JobID")))
}

fn write(
    cells: &[Cell<Field>],
    join: &Join,
    value: impl Fn(Field) -> String,
) -> Result<(), Failure> {
    output::line(&match join {
        Join::Aligned => cells
            .iter()
            .map(|cell| cell.write(&value(cell.column), true) + " ")
            .collect::<String>(),
        Join::By(delimiter, last) => {
            layout::delimited(cells, delimiter, value) + if *last { delimiter } else { "" }
        }
    })
}

/// `now`, `now-2days`, `today`, `2026-12-22`, `2026-12-22T10:00`, `10:00`.
fn moment(text: &str, now: &ZonedDateTime) -> Result<Timestamp, Failure> {
    let invalid = || {
        Failure::usage("", format!("Invalid time specification: {text}"))
            .hint("e.g. 2026-12-22T10:00, today, now-2days")
    };
    let text = &with_two_digit_hour(text);
    let day = now.start_of_day().map_err(|_| invalid())?;
    let found = match text.to_ascii_lowercase().as_str() {
        "now" => Some(now.clone()),
        "today" | "midnight" => Some(day),
        other => match other.strip_prefix("now-") {
            Some(span) => ago(span).and_then(|span| now.checked_sub(span).ok()),
            None => {
                let zone = now.time_zone().clone();
                let date = text.parse::<civil::DateTime>().or_else(|_| {
                    text.parse::<civil::Date>()
                        .map(|date| date.to_datetime(civil::Time::midnight()))
                });
                date.or_else(|_| {
                    text.parse::<civil::Time>()
                        .map(|time| now.date().to_datetime(time))
                })
                .ok()
                .and_then(|date| date.to_zoned_datetime(zone).ok())
            }
        },
    };
    found.map(|zoned| zoned.timestamp()).ok_or_else(invalid)
}

/// `2days`, `30minutes`, `90`: seconds without a unit.
fn ago(text: &str) -> Option<Span> {
    let digits = text.bytes().take_while(u8::is_ascii_digit).count();
    let count = text[..digits]
        .parse::<i64>()
        .ok()
        .filter(|count| *count < 1_000_000)?;
    match text[digits..].trim_end_matches('s') {
        "" | "second" => Some(count.seconds()),
        "minute" => Some(count.minutes()),
        "hour" => Some(count.hours()),
        "day" => Some((count * 24).hours()),
        "week" => Some((count * 7 * 24).hours()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_read_as_there() {
        let now: ZonedDateTime = "2026-12-22T10:30:00+00:00[UTC]".parse().unwrap();
        for (text, expected) in [
            ("now", Some("2026-12-22T10:30:00Z")),
            ("now-2days", Some("2026-12-20T10:30:00Z")),
            ("now-90", Some("2026-12-22T10:28:30Z")),
            ("today", Some("2026-12-22T00:00:00Z")),
            ("2026-12-20T18:00", Some("2026-12-20T18:00:00Z")),
            ("2026-12-20", Some("2026-12-20T00:00:00Z")),
            ("09:15", Some("2026-12-22T09:15:00Z")),
            ("yesterdayish", None),
        ] {
            assert_eq!(
                moment(text, &now)
                    .ok()
                    .map(|time| time.to_string())
                    .as_deref(),
                expected,
                "{text}"
            );
        }
    }
}
