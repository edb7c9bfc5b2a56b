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
        let trace = Trace::read(&bytes).map_err(malformed)?;
        return Ok((trace, Vec::new()));
    }

    let wanted = [&COLUMNS[..], &SACCT].concat();
    let content: Box<dyn Read> = Box::new(Cursor::new(bytes));
    let mut sheet = Sheet::open(origin.clone(), content, FormatOptions::default(), &wanted)?;
    let header = Header(sheet.columns.clone());

    let is_sacct = header.has("Submit") && !header.has(COLUMNS[0]);
    let required = &COLUMNS[..5];
    if !is_sacct && let Some(missing) = required.iter().find(|name| !header.has(name)) {
        let message = format!("`{}` has no column `{missing}`", origin.name);
        return Err(Failure::usage("trace", message).hint(HINT));
    }

    let mut jobs = Vec::new();
    let mut record = StringRecord::new();
    while let Some(line) = sheet.next(&mut record)? {
        let row = Row {
            header: &header,
            record: &record,
        };
        let fields = if is_sacct {
            of_sacct(&row).map_err(|what| malformed(Malformed::Line { line, what }))?
        } else {
            Some(COLUMNS.map(|name| row.text(name)))
        };
        let Some(fields) = fields else { continue };

        if jobs.len() == MOST_JOBS {
            return Err(malformed(Malformed::TooLong));
        }
        jobs.push(job_of(line, fields).map_err(malformed)?);
    }

    let trace = Trace::new(jobs).map_err(malformed)?;
    Ok((trace, sheet.into_notes()))
}

/// The job with these fields, in the order of [`COLUMNS`]. Its submit time may be a date.
fn job_of(line: u64, mut fields: [String; 6]) -> Result<Job, Malformed> {
    let [submit_time, ..] = &mut fields;
    if let Some(seconds) = moment(submit_time) {
        *submit_time = seconds.to_string();
    }

    Job::of_fields(line, fields.each_ref().map(String::as_str))
}

/// The names of a table's columns.
struct Header(Vec<Option<String>>);

impl Header {
    fn position(&self, name: &str) -> Option<usize> {
        self.0
            .iter()
            .position(|column| column.as_deref() == Some(name))
    }

    fn has(&self, name: &str) -> bool {
        self.position(name).is_some()
    }
}

/// One line of a table, whose fields are found by name.
struct Row<'a> {
    header: &'a Header,
    record: &'a StringRecord,
}

impl Row<'_> {
    fn field(&self, name: &str) -> Option<&str> {
        self.record.get(self.header.position(name)?)
    }

    /// A field, which is empty if the column is missing.
    fn text(&self, name: &str) -> String {
        self.field(name).unwrap_or_default().to_owned()
    }

    /// The field in the first of these columns that exists.
    fn first_of(&self, names: &[&str]) -> Option<&str> {
        names.iter().find_map(|name| self.field(name))
    }

    /// The number in the first of these columns that exists.
    fn number(&self, names: &[&str]) -> Result<f64, String> {
        let column = names[0];
        let Some(text) = self.first_of(names) else {
            return Err(format!("there is no column `{column}`"));
        };

        // Slurm shortens 2048 to `2K`.
        let number = match text.strip_suffix('K') {
            Some(digits) => digits.parse::<f64>().map(|number| number * 1024.0),
            None => text.parse::<f64>(),
        };
        number.map_err(|_| format!("{column}: `{text}` isn't a number"))
    }
}

/// The fields of a job in the order of [`COLUMNS`], with a task for each node; `None` for a step, or a job that never ran.
fn of_sacct(row: &Row<'_>) -> Result<Option<[String; 6]>, String> {
    let seconds = run_seconds(row)?;
    let cpus = row.number(&["AllocCPUS", "NCPUS"])?;

    let id = row.first_of(&["JobID", "JobIDRaw"]);
    let is_step = id.is_some_and(|id| id.contains('.'));
    let never_ran = seconds <= 0.0 || cpus == 0.0;
    if is_step || never_ran {
        return Ok(None);
    }

    let nodes = match row.field("NNodes") {
        Some(_) => row.number(&["NNodes"])?.max(1.0),
        None => 1.0,
    };
    let cpus_per_node = cpus / nodes;
    let memory_mib = memory_mib_per_node(row, nodes, cpus_per_node)?;

    Ok(Some([
        row.text("Submit"),
        nodes.to_string(),
        cpus_per_node.to_string(),
        memory_mib.to_string(),
        seconds.to_string(),
        row.text("Partition"),
    ]))
}

/// The run time of a job of `sacct`, from the first that exists of `Elapsed`, `Start` with `End`, and `ElapsedRaw`.
fn run_seconds(row: &Row<'_>) -> Result<f64, String> {
    if let Some(text) = row.field("Elapsed") {
        return elapsed(text)
            .ok_or_else(|| format!("Elapsed: `{text}` isn't a time like `1-02:30:00`"));
    }

    if let Some(start) = row.field("Start")
        && let Some(end) = row.field("End")
    {
        return match (moment(start), moment(end)) {
            (Some(start), Some(end)) => Ok(end - start),
            _ => Ok(0.0),
        };
    }

    row.number(&["ElapsedRaw"])
        .map_err(|problem| problem.replace("`ElapsedRaw`", "`Elapsed`"))
}

fn memory_mib_per_node(row: &Row<'_>, nodes: f64, cpus_per_node: f64) -> Result<f64, String> {
    let requested = row
        .field("ReqMem")
        .unwrap_or_default()
        .trim_end_matches('?');

    // Older releases mark the amount as one for each cpu or node.
    let factor = match requested.as_bytes().last() {
        Some(b'c') => cpus_per_node,
        Some(b'n') => 1.0,
        _ => 1.0 / nodes,
    };
    let mib = match requested.trim_end_matches(['c', 'n']) {
        "" => 0,
        amount => slurm::mib(amount)
            .map_err(|problem| format!("ReqMem: {problem}"))?
            .unwrap_or_default(),
    };

    Ok((mib as f64 * factor).ceil())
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
