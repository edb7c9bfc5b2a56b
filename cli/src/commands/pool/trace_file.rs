//! Reads the trace of `pool simulate`: a table of jobs, an export of Slurm's `sacct`, or the Standard Workload Format.

use std::{
    io::{Cursor, Read},
    path::Path,
};

use cli_base::{
    connection::context::Context,
    failure::Failure,
    grammar::slurm,
    local::{
        sheet::{FormatOptions, Origin, Sheet},
        text,
    },
};
use csv::StringRecord;
use jiff::{Timestamp, civil::DateTime, tz::TimeZone};
use pool_sim::{COLUMNS, Job, MOST_JOBS, Malformed, Trace};

/// Bytes of a trace, compressed or not.
const TRACE_BYTES: usize = 256 << 20;
/// The columns of `sacct` that are read, in any case.
const SACCT: [&str; 12] = [
    "JobID",
    "JobIDRaw",
    "Submit",
    "Start",
    "End",
    "Elapsed",
    "ElapsedRaw",
    "AllocCPUS",
    "NCPUS",
    "NNodes",
    "ReqMem",
    "Partition",
];
const HINT: &str = "a trace has the columns `submit_seconds,tasks,cpus,memory_mib,seconds[,queue]`, or comes from \
                    `sacct -a -X -P -o JobID,Submit,Elapsed,AllocCPUS,NNodes,ReqMem,Partition`";

/// Reads a trace in any of its formats.
pub fn read(path: &Path, context: &Context) -> Result<Trace, Failure> {
    let origin = Origin {
        option: "trace",
        name: text::name(path),
    };
    let bytes = text::read_bounded(path, TRACE_BYTES)
        .map_err(|error| Failure::file("read", path, &error))?;
    if bytes.len() > TRACE_BYTES {
        let message = format!("`{}` has more than {} MiB", origin.name, TRACE_BYTES >> 20);
        return Err(Failure::usage("trace", message).hint("shorten it, e.g. to one month"));
    }
    let (trace, notes) = parse(&origin, bytes)?;
    notes.iter().for_each(|note| context.note(note));
    Ok(trace)
}

fn parse(origin: &Origin, bytes: Vec<u8>) -> Result<(Trace, Vec<String>), Failure> {
    let malformed = |problem: Malformed| {
        Failure::usage("trace", format!("`{}`: {problem}", origin.name)).hint(HINT)
    };
    if Trace::is_workload_log(&bytes) {
        return Ok((Trace::read(&bytes).map_err(malformed)?, Vec::new()));
    }
    let wanted = [&COLUMNS[..], &SACCT].concat();
    let content: Box<dyn Read> = Box::new(Cursor::new(bytes));
    let mut sheet = Sheet::open(origin.clone(), content, FormatOptions::default(), &wanted)?;
    let columns = sheet.columns.clone();
    let position = |name: &str| {
        columns
            .iter()
            .position(|column| column.as_deref() == Some(name))
    };
    let is_sacct = position("Submit").is_some() && position(COLUMNS[0]).is_none();
    if let Some(missing) = COLUMNS[..5]
        .iter()
        .find(|name| !is_sacct && position(name).is_none())
    {
        return Err(Failure::usage(
            "trace",
            format!("`{}` has no column `{missing}`", origin.name),
        )
        .hint(HINT));
    }
    let mut jobs = Vec::new();
    let mut record = StringRecord::new();
    while let Some(line) = sheet.next(&mut record)? {
        let field = |name: &str| position(name).and_then(|at| record.get(at));
        let fields = match is_sacct {
            true => of_sacct(&field).map_err(|what| malformed(Malformed::Line { line, what }))?,
            false => Some(COLUMNS.map(|name| field(name).unwrap_or_default().to_owned())),
        };
        let Some(mut fields) = fields else { continue };
        if let Some(seconds) = moment(&fields[0]) {
            fields[0] = seconds.to_string();
        }
        if jobs.len() == MOST_JOBS {
            return Err(malformed(Malformed::TooLong));
        }
        jobs.push(Job::of_fields(line, fields.each_ref().map(String::as_str)).map_err(malformed)?);
    }
    Ok((Trace::new(jobs).map_err(malformed)?, sheet.into_notes()))
}

/// The fields of a job in the order of [`COLUMNS`], with a task for each node; `None` for a step, or a job that never ran.
fn of_sacct<'r>(field: &impl Fn(&str) -> Option<&'r str>) -> Result<Option<[String; 6]>, String> {
    let any = |names: &[&str]| names.iter().find_map(|name| field(name));
    let number = |names: &[&str]| {
        let text = any(names).ok_or_else(|| format!("there is no column `{}`", names[0]))?;
        // Slurm shortens 2048 to `2K`.
        let (digits, factor) = text
            .strip_suffix('K')
            .map_or((text, 1.0), |digits| (digits, 1024.0));
        digits
            .parse::<f64>()
            .map(|number| number * factor)
            .map_err(|_| format!("{}: `{text}` isn't a number", names[0]))
    };
    let seconds = match (field("Elapsed"), field("Start"), field("End")) {
        (Some(text), ..) => elapsed(text)
            .ok_or_else(|| format!("Elapsed: `{text}` isn't a time like `1-02:30:00`"))?,
        (None, Some(start), Some(end)) => moment(start)
            .zip(moment(end))
            .map_or(0.0, |(start, end)| end - start),
        _ => number(&["ElapsedRaw"])
            .map_err(|problem| problem.replace("`ElapsedRaw`", "`Elapsed`"))?,
    };
    let cpus = number(&["AllocCPUS", "NCPUS"])?;
    if any(&["JobID", "JobIDRaw"]).is_some_and(|id| id.contains('.'))
        || seconds <= 0.0
        || cpus == 0.0
    {
        return Ok(None);
    }
    let nodes = if field("NNodes").is_some() {
        number(&["NNodes"])?.max(1.0)
    } else {
        1.0
    };
    // Older releases mark the amount as one for each cpu or node.
    let memory = field("ReqMem").unwrap_or_default().trim_end_matches('?');
    let factor = match memory.as_bytes().last() {
        Some(b'c') => cpus / nodes,
        Some(b'n') => 1.0,
        _ => 1.0 / nodes,
    };
    let mib = match memory.trim_end_matches(['c', 'n']) {
        "" => 0,
        amount => slurm::mib(amount)
            .map_err(|problem| format!("ReqMem: {problem}"))?
            .unwrap_or_default(),
    };
    let text = |name: &str| field(name).unwrap_or_default().to_owned();
    let [tasks, cpus, mib, seconds] = [nodes, cpus / nodes, (mib as f64 * factor).ceil(), seconds]
        .map(|number| number.to_string());
    Ok(Some([
        text("Submit"),
        tasks,
        cpus,
        mib,
        seconds,
        text("Partition"),
    ]))
}

/// The seconds of `[D-][HH:]MM:SS`.
fn elapsed(text: &str) -> Option<f64> {
    let (days, clock) = text.split_once('-').unwrap_or(("0", text));
    let seconds = clock.split(':').try_fold(0.0, |sum, part| {
        Some(sum * 60.0 + part.parse::<f64>().ok()?)
    })?;
    Some(days.parse::<f64>().ok()? * 86_400.0 + seconds)
}

/// The seconds since 1970 of a date with its time. Only differences matter, so a time without a zone counts as UTC.
fn moment(text: &str) -> Option<f64> {
    let civil = || {
        text.parse::<DateTime>()
            .ok()?
            .to_zoned_datetime(TimeZone::UTC)
            .ok()
            .map(|zoned| zoned.timestamp())
    };
    let time = text
        .contains('-')
        .then(|| text.parse::<Timestamp>().ok().or_else(civil))??;
    Some(time.as_millisecond() as f64 / 1e3)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn jobs(text: &str) -> Result<Vec<Job>, String> {
        let parsed = parse(
            &Origin {
                option: "trace",
                name: "f".to_owned(),
            },
            text.as_bytes().to_vec(),
        );
        parsed
            .map(|(trace, _)| trace.jobs().to_vec())
            .map_err(|failure| failure.to_string())
    }

    #[test]
    fn every_format_gives_the_same_jobs() {
        let job = |submit_ms, tasks, cpu_milli, memory_mib, run_ms| Job {
            submit_ms,
            tasks,
            cpu_milli,
            memory_mib,
            run_ms,
            queue: "q".to_owned(),
        };
        for text in [
            "submit_seconds,tasks,cpus,memory_mib,seconds,queue\n0,1,4,2048,90,q\n60,2,8,1024,90000,q\n".to_owned(),
            "2024 jobs\nQueue;seconds;user;cpus;tasks;memory_mib;submit_seconds\nq;90;ann;4;1;2048;1700000000\nq;90000;bo;8;2;1024;1700000060\n".to_owned(),
            "submit_seconds,tasks,cpus,memory_mib,seconds,queue\n2024-03-01 10:00:00,1,4,2048,90,q\n2024-03-01T10:01:00Z,2,8,1024,90000,q\n".to_owned(),
            "JobID|Submit|Elapsed|AllocCPUS|NNodes|ReqMem|Partition\n7|2024-03-01T10:00:00|00:01:30|4|1|512Mc|q\n\
             7.batch|2024-03-01T10:00:05|00:01:30|4|1||\n8|2024-03-01T10:00:30|00:00:00|0|1|1G|q\n\
             9|2024-03-01T10:01:00|1-01:00:00|16|2|2G|q\n".to_owned(),
        ] {
            assert_eq!(jobs(&text), Ok(vec![job(0, 1, 4000, 2048, 90_000), job(60_000, 2, 8000, 1024, 90_000_000)]), "{text}");
        }
    }

    #[test]
    fn what_is_missing_or_wrong_is_named() {
        for (text, expected) in [
            ("submit_seconds,tasks\n1,2\n", "no column `cpus`"),
            (
                "JobID|Submit|NCPUS\n1|2024-03-01T10:00:00|1\n",
                "line 2: there is no column `Elapsed`",
            ),
            (
                "submit_seconds,tasks,cpus,memory_mib,seconds\n1700000000000,1,1,0,5\n",
                "line 2: submit_seconds",
            ),
        ] {
            assert!(jobs(text).unwrap_err().contains(expected), "{text}");
        }
    }
}
