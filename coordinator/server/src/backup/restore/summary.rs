//! The report that `restore` and `recover` print.

use std::{
    fmt,
    time::{Duration, SystemTime},
};

use scheduler::Interrupted;

/// The summary of a restore or recovery, for display.
#[derive(Debug, Default)]
pub struct RestoreSummary {
    pub(super) source: String,
    /// The time of the last known entry, in milliseconds since the Unix epoch.
    pub(super) last_ms: i64,
    pub(super) jobs: u64,
    pub(super) interrupted: Interrupted,
    /// Segments of the history that nobody has.
    pub(super) lost: Vec<u32>,
    pub(super) segments: usize,
    /// URLs of backups with writes that the new cluster lacks.
    pub(super) skipped: Vec<String>,
    /// What was dropped or set aside because of panics.
    pub(super) panics: Vec<String>,
    pub(super) awaited: Vec<String>,
    pub(super) first: String,
}

impl fmt::Display for RestoreSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let RestoreSummary {
            source,
            jobs,
            interrupted,
            lost,
            segments,
            first,
            ..
        } = self;
        let last = SystemTime::UNIX_EPOCH + Duration::from_millis(self.last_ms.max(0) as u64);
        let ago = humantime::format_duration(Duration::from_secs(
            last.elapsed().unwrap_or_default().as_secs(),
        ));
        let last = humantime::format_rfc3339_seconds(last);
        writeln!(f, "created a new cluster from {source}")?;
        writeln!(
            f,
            "  the last recovered write is from {last}, {ago} ago; later writes are lost"
        )?;
        writeln!(
            f,
            "  jobs that have not ended: {jobs}; running tasks that will run again: {}",
            interrupted.again
        )?;
        if interrupted.at_most_once > 0 {
            let failed = interrupted.at_most_once;
            writeln!(
                f,
                "  at-most-once tasks that failed (worker_lost) because they may have started: {failed}"
            )?;
        }
        if !lost.is_empty() {
            let missing = lost.len();
            writeln!(
                f,
                "  lost segments of the history: {missing} of {segments}; their jobs can't be shown"
            )?;
        }
        for report in &self.panics {
            writeln!(f, "warning: skipped a panic: {report}")?;
        }
        for url in &self.skipped {
            writeln!(f, "warning: {url} has writes that this cluster lacks")?;
            writeln!(
                f,
                "  to use it instead, move the data directory away and run `restore --from` with that URL"
            )?;
        }
        writeln!(f, "next steps:")?;
        writeln!(
            f,
            "  start {first} as usual; it is the only member at first"
        )?;
        if !self.awaited.is_empty() {
            let names = listed(&self.awaited);
            writeln!(
                f,
                "  start {names} with empty data directories, and with `join` if `grid_prefix` isn't set"
            )?;
        }
        write!(f, "  have every user run `millgrid cluster accept` once")
    }
}

/// Joins names as in "a, b and c".
pub(super) fn listed(names: &[String]) -> String {
    match names {
        [rest @ .., last] if !rest.is_empty() => format!("{} and {last}", rest.join(", ")),
        names => names.concat(),
    }
}
