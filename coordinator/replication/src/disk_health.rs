//! A member's measurements of its own disk, and what they say about it.
//!
//! Time is counted in ticks, so a machine that is paused doesn't take its disk for hung.

use proto::internal::DiskReport;

/// A disk is hung once one write has taken three seconds.
pub(crate) const HUNG_TICKS: u32 = 60;
/// A disk is slow while the median of its latest syncs is 200 ms or more.
const SLOW_TICKS: u32 = 4;
/// The number of syncs in that median.
const LATEST_SYNCS: usize = 7;

/// The condition of a member's disk, ordered from the best for a leader to the worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DiskState {
    /// Nothing is known against the disk.
    Ok,
    /// Most syncs take 200 ms or more.
    Slow,
    /// The disk has too little space for new jobs.
    Full,
    /// A write has been under way for three seconds.
    Hung,
}

impl DiskState {
    /// The state's name in `cluster status`.
    pub fn name(self) -> &'static str {
        match self {
            DiskState::Ok => "ok",
            DiskState::Slow => "slow",
            DiskState::Full => "full",
            DiskState::Hung => "hung",
        }
    }

    pub(crate) fn of(report: &DiskReport) -> DiskState {
        if report.stalled_ticks >= HUNG_TICKS {
            DiskState::Hung
        } else if report.full {
            DiskState::Full
        } else if report.sync_ticks >= SLOW_TICKS {
            DiskState::Slow
        } else {
            DiskState::Ok
        }
    }
}

/// An observation of the disk that the log's own writes don't provide.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskEvent {
    /// The driver begins to write and sync a file beside the log, so that an idle member knows its disk too.
    ProbeBegun,
    /// That write has returned.
    ProbeEnded,
    /// Whether the disk has too little space for new jobs.
    Full(bool),
}

/// Times the log's writes and the driver's probes.
#[derive(Default)]
pub(crate) struct DiskHealth {
    /// Ticks for which the log has had work and completed none.
    log_ticks: u32,
    /// The age of the probe that is under way.
    probe_ticks: Option<u32>,
    /// The durations of the latest syncs, newest first.
    latest_syncs: [u32; LATEST_SYNCS],
    is_full: bool,
}

impl DiskHealth {
    pub(crate) fn tick(&mut self, is_log_busy: bool) {
        if is_log_busy {
            self.log_ticks = self.log_ticks.saturating_add(1);
        }
        if let Some(ticks) = &mut self.probe_ticks {
            *ticks = ticks.saturating_add(1);
        }
    }

    /// The log has completed some writes. Without a sync they only reached the page cache, which is always quick.
    pub(crate) fn log_written(&mut self, was_synced: bool) {
        let ticks = std::mem::take(&mut self.log_ticks);
        if was_synced {
            self.record_sync(ticks);
        }
    }

    pub(crate) fn observe(&mut self, event: DiskEvent) {
        match event {
            DiskEvent::ProbeBegun => self.probe_ticks = Some(0),
            DiskEvent::ProbeEnded => {
                if let Some(ticks) = self.probe_ticks.take() {
                    self.record_sync(ticks);
                }
            }
            DiskEvent::Full(is_full) => self.is_full = is_full,
        }
    }

    /// Ticks for which the log has had work and completed none.
    pub(crate) fn log_ticks(&self) -> u32 {
        self.log_ticks
    }

    pub(crate) fn state(&self) -> DiskState {
        DiskState::of(&self.report())
    }

    pub(crate) fn report(&self) -> DiskReport {
        let mut syncs = self.latest_syncs;
        syncs.sort_unstable();

        DiskReport {
            sync_ticks: syncs[LATEST_SYNCS / 2],
            stalled_ticks: self.log_ticks.max(self.probe_ticks.unwrap_or(0)),
            full: self.is_full,
        }
    }

    fn record_sync(&mut self, ticks: u32) {
        self.latest_syncs.rotate_right(1);
        self.latest_syncs[0] = ticks;
    }
}
