//! A member's measurements of its own disk, and what they say about it.
//!
//! Time is counted in ticks, so a machine that is paused doesn't take its disk for hung.

use std::collections::VecDeque;

use proto::internal::DiskReport;

/// A disk is hung once one write has taken three seconds.
pub(crate) const HUNG_TICKS: u32 = 60;
/// A disk is slow while the median of its latest syncs, by count or by time, is 200 ms or more.
const SLOW_TICKS: u32 = 4;
/// The number of syncs in the median by count.
const LATEST_SYNCS: usize = 7;
/// The span of the median by time: twenty seconds.
const WINDOW_TICKS: u64 = 400;

/// The condition of a member's disk, ordered from the best for a leader to the worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DiskState {
    /// Nothing is known against the disk.
    Ok,
    /// Most syncs take 200 ms or more, or the log waits for such syncs most of the time.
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
    /// The ticks of the window at which the log waited for a slow write, oldest first.
    late_ticks: VecDeque<LateTick>,
    is_full: bool,
}

struct LateTick {
    tick: u64,
    waited_ticks: u32,
}

impl DiskHealth {
    pub(crate) fn tick(&mut self, now: u64, is_log_busy: bool) {
        if is_log_busy {
            self.log_ticks = self.log_ticks.saturating_add(1);
        }
        if let Some(ticks) = &mut self.probe_ticks {
            *ticks = ticks.saturating_add(1);
        }

        self.late_ticks
            .pop_front_if(|late| late.tick + WINDOW_TICKS <= now);
        if self.log_ticks >= SLOW_TICKS {
            self.late_ticks.push_back(LateTick {
                tick: now,
                waited_ticks: self.log_ticks,
            });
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
            sync_ticks: syncs[LATEST_SYNCS / 2].max(self.median_wait_ticks()),
            stalled_ticks: self.log_ticks.max(self.probe_ticks.unwrap_or(0)),
            full: self.is_full,
        }
    }

    /// The log's median wait over the window; 0 unless that is slow. By count, quick probes or quick syncs between stalls
    /// would hide a few long syncs that take most of the time.
    fn median_wait_ticks(&self) -> u32 {
        let half = WINDOW_TICKS as usize / 2;
        let Some(rank) = self.late_ticks.len().checked_sub(half + 1) else {
            return 0;
        };

        let mut waits: Vec<u32> = self
            .late_ticks
            .iter()
            .map(|late| late.waited_ticks)
            .collect();
        *waits.select_nth_unstable(rank).1
    }

    fn record_sync(&mut self, ticks: u32) {
        self.latest_syncs.rotate_right(1);
        self.latest_syncs[0] = ticks;
    }
}
