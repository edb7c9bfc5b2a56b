//! Every span of time and every bound that the core uses and that a coordinator doesn't dictate.

/// A stream on which something has been unanswered for so long is given up (design, section 6).
pub const UNANSWERED_MS: u64 = 7_000;
/// A task that was granted ahead is returned if it can't start within this time.
pub const AHEAD_TIMEOUT_MS: u64 = 500;
/// Files that were prefetched this long ago are fetched again, mostly from the cache: inputs and rights may have changed.
pub const PREFETCH_LIFE_MS: u64 = 30_000;
/// A task is tiny if it ends within this time. While a job's tasks are, several are ordered behind each running one.
pub const TINY_MS: u64 = 10;
/// A task that uses no more CPU time than [`TINY_MS`] is still tiny if a busy machine stretches it to this time.
pub const STRETCHED_TINY_MS: u64 = 50;
/// Starts older than this are reported; shorter tasks carry their start in their end.
pub const STARTED_AFTER_MS: u64 = 500;
/// Unacknowledged items are sent again when no acknowledgement came for so long: a change of leader behind the
/// same stream can swallow a report.
pub const RESEND_AFTER_MS: u64 = 2_000;
/// Items are batched while this many reports are unacknowledged, or while attempts wait for a slot.
pub const REPORTS_IN_FLIGHT: usize = 2;
/// The batching delay: well below the 100 ms of work that are granted ahead, so that more comes in time.
pub const REPORT_DELAY_MS: u64 = 40;
/// The batching delay for successes of tiny tasks, whose log entry costs more CPU time than several of the tasks.
pub const TINY_REPORT_DELAY_MS: u64 = 150;
/// The fewest waiting attempts with which [`TINY_REPORT_DELAY_MS`] applies.
pub const TINY_BACKLOG: usize = 16;
/// Most items of one report.
pub const REPORT_ITEMS: usize = 1_000;
/// Most bytes of one report, roughly: it becomes a part of a log entry of at most 1 MiB.
pub const REPORT_BYTES: usize = 256 << 10;
/// First delay before another connection is tried; it doubles up to [`MAX_RECONNECT_MS`].
pub const MIN_RECONNECT_MS: u64 = 50;
/// The cap of the reconnect backoff; small against the 25 s of lost contact that running tasks survive.
pub const MAX_RECONNECT_MS: u64 = 1_000;
/// First delay before a publication that failed for a passing reason is tried again; it doubles up to
/// [`MAX_PUBLISH_RETRY_MS`].
pub const MIN_PUBLISH_RETRY_MS: u64 = 1_000;
/// Longest delay between two tries of one publication.
pub const MAX_PUBLISH_RETRY_MS: u64 = 30_000;
/// The most doublings of a backoff's first delay, so that the shift can't overflow.
pub(crate) const MAX_DOUBLINGS: u32 = 20;
/// Specs of jobs kept for grants to come. A grant whose spec is gone costs a new connection, no more.
pub const SPECS: usize = 16_384;
/// Bytes of these specs, four times what a coordinator takes a worker to remember.
pub const SPEC_BYTES: usize = 32 << 20;
/// Ended attempts remembered, so that a repeated grant of one starts nothing.
pub const ENDED_REMEMBERED: usize = 16_384;
/// Most bytes of an end's detail.
pub const DETAIL_BYTES: usize = 1_024;
/// The time between SIGTERM and SIGKILL before a reclaim; less where the notice is short.
pub const RECLAIM_GRACE_MS: u64 = 30_000;
/// Before the machine is taken back so much time remains for ends and logs...
pub const RECLAIM_MARGIN_MS: u64 = 5_000;
/// ...or this part of a short notice.
pub const RECLAIM_MARGIN_SHARE: u64 = 5;
/// The least interval between two returns of grants while a disk is full.
pub const FULL_DISK_RETURN_MS: u64 = 1_000;
/// The least interval between two returns of grants while a GPU has a fault.
pub const GPU_FAULT_RETURN_MS: u64 = 1_000;
/// The least time between two returns of one job's attempts for a failed health check.
pub const FAULT_RETURN_MS: u64 = 1_000;
/// A session that was ended younger than this makes the next one wait: two workers of one name would otherwise end
/// each other's sessions as fast as they can.
pub const SHORT_SESSION_MS: u64 = 10_000;

/// Whether a task with this run time and CPU time is tiny.
pub(crate) fn is_tiny(run_ms: u64, cpu_ms: u64) -> bool {
    let is_stretched = cpu_ms <= TINY_MS && run_ms <= STRETCHED_TINY_MS;
    run_ms <= TINY_MS || is_stretched
}
