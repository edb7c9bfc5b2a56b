//! Jobs with their times: the input of a forecast.

mod swf;
mod table;

use proto::v1::Capacity;

pub use self::table::COLUMNS;

/// The most jobs of one trace.
pub const MOST_JOBS: usize = 1_000_000;
/// The most tasks of one trace: each is played.
pub const MAX_TASKS: u64 = 10_000_000;
/// A trace is this long at most, and so is a task: ten years.
const MAX_SECONDS: f64 = 10.0 * 366.0 * 86_400.0;
/// The shortest run time of a task.
const MIN_MS: u64 = 100;

/// Jobs in the order in which they are submitted.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Trace {
    jobs: Vec<Job>,
}

/// One job: tasks that are submitted together, and ask for the same.
#[derive(Debug, Clone, PartialEq)]
pub struct Job {
    /// The submit time, from the trace's beginning.
    pub submit_ms: u64,
    /// The number of tasks; at least 1.
    pub tasks: u32,
    /// Thousandths of a cpu, of each task.
    pub cpu_milli: u64,
    /// The memory of each task; 0: none is reserved.
    pub memory_mib: u64,
    /// The run time of each task.
    pub run_ms: u64,
    /// The job's queue; empty: the default queue.
    pub queue: String,
}

/// A trace that can't be played.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Malformed {
    /// A line is invalid.
    #[error("line {line}: {what}")]
    Line {
        /// The line's number, from 1.
        line: u64,
        /// Names the field, and what is expected there.
        what: String,
    },
    /// The trace has too many jobs or tasks.
    #[error("a trace has at most {jobs} jobs and {tasks} tasks; cut it, e.g. to one month", jobs = MOST_JOBS, tasks = MAX_TASKS)]
    TooLong,
    /// The trace has no jobs.
    #[error("the trace has no jobs")]
    Empty,
    /// The trace's submits are too far apart.
    #[error("the first and the last submit are more than ten years apart; times are in seconds")]
    TooWide,
}

impl Malformed {
    fn line(line: u64, what: impl Into<String>) -> Self {
        Self::Line {
            line,
            what: what.into(),
        }
    }
}

impl Trace {
    /// Sorts jobs by their time, and has the first one begin at 0.
    pub fn new(mut jobs: Vec<Job>) -> Result<Self, Malformed> {
        let first_ms = jobs
            .iter()
            .map(|job| job.submit_ms)
            .min()
            .ok_or(Malformed::Empty)?;
        let tasks: u64 = jobs.iter().map(|job| u64::from(job.tasks)).sum();
        if jobs.len() > MOST_JOBS || tasks > MAX_TASKS {
            return Err(Malformed::TooLong);
        }
        for job in &mut jobs {
            job.submit_ms -= first_ms;
            job.run_ms = job.run_ms.max(MIN_MS);
        }
        jobs.sort_by_key(|job| job.submit_ms);
        if jobs
            .last()
            .is_some_and(|job| job.submit_ms as f64 > MAX_SECONDS * 1e3)
        {
            return Err(Malformed::TooWide);
        }
        Ok(Self { jobs })
    }

    /// Reads `submit_seconds,tasks,cpus,memory_mib,seconds[,queue]`, or the Standard Workload Format, whichever it is.
    pub fn read(text: &[u8]) -> Result<Self, Malformed> {
        Self::new(if Self::is_workload_log(text) {
            swf::read(text)?
        } else {
            table::read(text)?
        })
    }

    /// Whether a text is in the Standard Workload Format: its first line that is no comment has only numbers.
    pub fn is_workload_log(text: &[u8]) -> bool {
        let mut lines = text.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii);
        let is_numeric = |byte: &u8| {
            byte.is_ascii_digit() || byte.is_ascii_whitespace() || b".-+eE".contains(byte)
        };
        lines
            .find(|line| !line.is_empty() && !line.starts_with(b";"))
            .is_some_and(|line| line.iter().all(is_numeric))
    }

    /// The jobs, in the order in which they are submitted.
    pub fn jobs(&self) -> &[Job] {
        &self.jobs
    }

    /// Tasks of all jobs.
    pub fn tasks(&self) -> u64 {
        self.jobs.iter().map(|job| u64::from(job.tasks)).sum()
    }

    /// A lower bound on total machine time under any policy: the work's dominant resource, packed perfectly.
    pub fn least_machine_ms(&self, machine: &Capacity) -> u64 {
        let work = |share: fn(&Job) -> u64, of: u64| -> u128 {
            let jobs = self.jobs.iter().filter(|job| job.fits(machine));
            let sum = jobs
                .map(|job| u128::from(job.tasks) * u128::from(job.run_ms) * u128::from(share(job)))
                .sum::<u128>();
            sum.checked_div(u128::from(of)).unwrap_or_default()
        };
        let cpus = work(|job| job.cpu_milli, machine.cpu_milli);
        let memory = work(|job| job.memory_mib, machine.memory_mib);
        u64::try_from(cpus.max(memory)).unwrap_or(u64::MAX)
    }
}

impl Job {
    /// Whether an empty machine has room for one of the job's tasks.
    pub fn fits(&self, machine: &Capacity) -> bool {
        self.cpu_milli <= machine.cpu_milli && self.memory_mib <= machine.memory_mib
    }
}

/// Milliseconds of a submit's time, which counts from any moment, such as the Unix epoch.
fn moment_ms(line: u64, field: &str, seconds: f64) -> Result<u64, Malformed> {
    if !(0.0..=1e10).contains(&seconds) {
        return Err(Malformed::line(
            line,
            format!("{field}: {seconds} isn't a time in seconds"),
        ));
    }
    Ok((seconds * 1e3).round() as u64)
}

/// Milliseconds of a number of seconds that was read.
fn milliseconds(line: u64, field: &str, seconds: f64) -> Result<u64, Malformed> {
    if !(0.0..=MAX_SECONDS).contains(&seconds) {
        return Err(Malformed::line(
            line,
            format!("{field}: {seconds} isn't a time from 0 to ten years, in seconds"),
        ));
    }
    Ok((seconds * 1e3) as u64)
}
