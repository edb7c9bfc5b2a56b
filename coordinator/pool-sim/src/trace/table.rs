//! A trace as a table: `submit_seconds,tasks,cpus,memory_mib,seconds[,queue]`.

use super::{Job, MOST_JOBS, Malformed, milliseconds, moment_ms};

/// The columns of a trace; the last is optional.
pub const COLUMNS: [&str; 6] = [
    "submit_seconds",
    "tasks",
    "cpus",
    "memory_mib",
    "seconds",
    "queue",
];
/// Thousandths of a cpu that a task may ask for.
const MAX_CPU_MILLI: f64 = 1e9;
/// The maximum length of a queue's name.
const QUEUE_NAME: usize = 128;

pub fn read(text: &[u8]) -> Result<Vec<Job>, Malformed> {
    let mut reader = csv::ReaderBuilder::new()
        .trim(csv::Trim::All)
        .from_reader(text);
    let headers = reader.headers().map_err(|error| malformed(&error))?.clone();
    if headers != COLUMNS[..] && headers != COLUMNS[..5] {
        return Err(Malformed::line(
            1,
            format!("the columns are `{}[,queue]`", COLUMNS[..5].join(",")),
        ));
    }
    let mut jobs = Vec::new();
    for record in reader.records() {
        let record = record.map_err(|error| malformed(&error))?;
        if jobs.len() == MOST_JOBS {
            return Err(Malformed::TooLong);
        }
        let line = record.position().map_or(0, csv::Position::line);
        jobs.push(Job::of_fields(
            line,
            std::array::from_fn(|column| record.get(column).unwrap_or_default()),
        )?);
    }
    Ok(jobs)
}

impl Job {
    /// A job from the texts of its [`COLUMNS`].
    pub fn of_fields(line: u64, fields: [&str; 6]) -> Result<Self, Malformed> {
        let number = |column: usize| {
            let text = fields[column];
            let number = text
                .parse::<f64>()
                .ok()
                .filter(|number| number.is_finite() && *number >= 0.0);
            number.ok_or_else(|| {
                Malformed::line(
                    line,
                    format!("{}: `{text}` isn't a number from 0", COLUMNS[column]),
                )
            })
        };
        let whole = |column: usize, least: u64| {
            let number = number(column)?;
            let is_whole =
                number.fract() == 0.0 && number >= least as f64 && number <= f64::from(u32::MAX);
            let wrong = || {
                Malformed::line(
                    line,
                    format!(
                        "{}: {number} isn't a whole number from {least}",
                        COLUMNS[column]
                    ),
                )
            };
            is_whole.then_some(number as u64).ok_or_else(wrong)
        };
        let cpu_milli = number(2)? * 1e3;
        if !(1.0..=MAX_CPU_MILLI).contains(&cpu_milli) {
            return Err(Malformed::line(
                line,
                "cpus: a task needs 0.001 to 1000000".to_owned(),
            ));
        }
        let queue = fields[5];
        if queue.len() > QUEUE_NAME {
            return Err(Malformed::line(
                line,
                format!("queue: a name has at most {QUEUE_NAME} letters"),
            ));
        }
        Ok(Self {
            submit_ms: moment_ms(line, COLUMNS[0], number(0)?)?,
            tasks: whole(1, 1)? as u32,
            cpu_milli: cpu_milli.round() as u64,
            memory_mib: whole(3, 0)?,
            run_ms: milliseconds(line, COLUMNS[4], number(4)?)?,
            queue: queue.to_owned(),
        })
    }
}

fn malformed(error: &csv::Error) -> Malformed {
    let line = error.position().map_or(0, csv::Position::line);
    match error.kind() {
        csv::ErrorKind::UnequalLengths {
            expected_len, len, ..
        } => Malformed::line(
            line,
            format!("{len} fields, where the first line has {expected_len}"),
        ),
        csv::ErrorKind::Utf8 { .. } => Malformed::line(line, "not UTF-8"),
        _ => Malformed::line(line, "not CSV"),
    }
}
