//! The Standard Workload Format of the Parallel Workloads Archive (Feitelson et al.): a line for each job with 18 numbers, -1
//! where one isn't known, and comments that begin with `;`.

use super::{Job, MOST_JOBS, Malformed, milliseconds, moment_ms};

/// Fields by their place, from 0.
const SUBMIT: usize = 1;
const RUN: usize = 3;
const PROCESSORS: usize = 4;
const ASKED_PROCESSORS: usize = 7;
const ASKED_MEMORY: usize = 9;
const USED_MEMORY: usize = 6;
const FIELDS: usize = 18;

/// A job's processors are tasks of one cpu each: a job that is wider than a machine spreads over several, and one that is wider
/// than the pool runs in waves, as an array would. Jobs that never ran are left out.
pub fn read(text: &[u8]) -> Result<Vec<Job>, Malformed> {
    let mut jobs = Vec::new();
    for (line, text) in (1..).zip(text.split(|byte| *byte == b'\n')) {
        let text = text.trim_ascii();
        if text.is_empty() || text.starts_with(b";") {
            continue;
        }
        if jobs.len() == MOST_JOBS {
            return Err(Malformed::TooLong);
        }
        jobs.extend(job(line, text)?);
    }
    Ok(jobs)
}

fn job(line: u64, text: &[u8]) -> Result<Option<Job>, Malformed> {
    let wrong = || {
        Malformed::line(
            line,
            format!("not the {FIELDS} numbers of the Standard Workload Format"),
        )
    };
    let text = std::str::from_utf8(text).map_err(|_| wrong())?;
    let fields: Vec<f64> = text
        .split_ascii_whitespace()
        .map_while(|word| word.parse().ok())
        .take(FIELDS)
        .collect();
    if fields.len() < FIELDS {
        return Err(wrong());
    }
    let known = |places: [usize; 2]| {
        places
            .iter()
            .map(|place| fields[*place])
            .find(|number| *number > 0.0)
    };
    let Some(processors) = known([PROCESSORS, ASKED_PROCESSORS]).filter(|_| fields[RUN] > 0.0)
    else {
        return Ok(None);
    };
    if processors > f64::from(u32::MAX) {
        return Err(Malformed::line(line, format!("{processors} processors")));
    }
    Ok(Some(Job {
        submit_ms: moment_ms(line, "submit time", fields[SUBMIT])?,
        tasks: processors.ceil() as u32,
        cpu_milli: 1_000,
        // Kilobytes for each processor.
        memory_mib: known([ASKED_MEMORY, USED_MEMORY]).map_or(0, |kib| (kib / 1_024.0) as u64),
        run_ms: milliseconds(line, "run time", fields[RUN])?,
        queue: String::new(),
    }))
}
