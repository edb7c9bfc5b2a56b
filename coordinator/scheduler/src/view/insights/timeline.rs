//! Attempts over time: one by one if they are few, else as the occupancy of each worker.

use std::{cmp::Reverse, collections::BTreeMap};

use proto::v1::{Cause, TaskState, Timeline, TimelineAttempt, WorkerOccupancy};

use crate::{
    State, Visibility,
    job::{CHUNK, EndedAttempt, Job, Phase, TaskPhase},
    limits,
    view::{state_of, timestamp},
};

/// The end of the year 9999. Workers and callers may name any time, so all are clamped to `0..=LAST_MS`.
const LAST_MS: i64 = 253_402_300_799_999;

/// The attempts that a timeline covers, and its resolution.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TimelineQuery {
    /// Only attempts of this job.
    pub job: Option<u64>,
    /// Only attempts on this worker.
    pub worker: Option<String>,
    /// Only attempts of jobs that the caller may see; absent: all.
    pub sight: Option<Visibility>,
    /// The window's start, in milliseconds since the Unix epoch.
    pub start_ms: Option<i64>,
    /// The window's end.
    pub end_ms: Option<i64>,
    /// The most attempts to list one by one.
    pub max_attempts: u32,
    /// The number of intervals of an occupancy; at least 1.
    pub intervals: u32,
}

/// The time for which an attempt ran. One that never started has an empty run, at its end.
struct Run {
    session: u64,
    start_ms: i64,
    end_ms: i64,
    failed: bool,
}

/// The attempts that were found so far.
struct Scan<'a> {
    state: &'a State,
    /// The sessions of the chosen worker, past and present, in ascending order.
    sessions: Option<Vec<u64>>,
    window: (i64, i64),
    max_attempts: usize,
    now_ms: i64,
    looks: usize,
    /// The earliest and the latest time of all attempts.
    extent: Option<(i64, i64)>,
    runs: Vec<Run>,
    /// The first `max_attempts` attempts.
    attempts: Vec<TimelineAttempt>,
}

impl State {
    /// The timeline of a job or a worker; `None` if the job is not in the state.
    pub fn timeline(&self, query: &TimelineQuery, now_ms: i64) -> Option<Timeline> {
        let (jobs, mut truncated) = match query.job {
            Some(id) => self
                .jobs
                .get(id)
                .map(|_| (self.jobs_with_ids(vec![id]), false))?,
            None => self.newest_jobs(),
        };
        let start_ms = query.start_ms.map(clamp);
        let end_ms = query.end_ms.map(clamp);
        let sessions_of = |worker: &str| {
            let sessions = self.sessions.worker_names().zip(1..);
            sessions
                .filter(|(name, _)| ***name == *worker)
                .map(|(_, session)| session)
                .collect()
        };
        let mut scan = Scan {
            state: self,
            sessions: query.worker.as_deref().map(sessions_of),
            window: (start_ms.unwrap_or(0), end_ms.unwrap_or(LAST_MS)),
            max_attempts: query.max_attempts as usize,
            now_ms,
            looks: 0,
            extent: None,
            runs: Vec::new(),
            attempts: Vec::new(),
        };
        let is_seen = |job: &Job| {
            query
                .sight
                .as_ref()
                .is_none_or(|s| s.includes(&job.settings.owner, &job.settings.queue))
        };
        let ended_before = |job: &Job| {
            job.ended_ms
                .get()
                .zip(start_ms)
                .is_some_and(|(end, start)| end < start)
        };
        for (id, job) in jobs.filter(|(_, job)| !ended_before(job) && is_seen(job)) {
            if !scan.add_job(id, job) {
                truncated = true;
                break;
            }
        }
        let start_ms = start_ms.or(scan.extent.map(|(first, _)| first));
        let end_ms = end_ms.or(scan.extent.map(|(_, last)| last));
        let mut timeline = Timeline {
            time: Some(timestamp(now_ms)),
            start_time: start_ms.map(timestamp),
            end_time: end_ms.map(timestamp),
            attempt_count: scan.runs.len() as u64,
            truncated,
            archived_jobs: if query.job.is_none() {
                self.moved_jobs()
            } else {
                0
            },
            ..Timeline::default()
        };
        if scan.runs.len() <= scan.max_attempts {
            timeline.attempts = scan.attempts;
            timeline.attempts.sort_by_key(|attempt| attempt.grant_ms);
        } else if let Some(window) = start_ms.zip(end_ms) {
            self.add_occupancy(&mut timeline, &scan.runs, window, query.intervals as usize);
        }
        Some(timeline)
    }

    fn add_occupancy(
        &self,
        timeline: &mut Timeline,
        runs: &[Run],
        (start_ms, end_ms): (i64, i64),
        intervals: usize,
    ) {
        let mut by_session: BTreeMap<u64, u64> = BTreeMap::new();
        runs.iter()
            .for_each(|run| *by_session.entry(run.session).or_default() += 1);
        let mut by_worker: BTreeMap<String, (u64, Vec<u64>)> = BTreeMap::new();
        for (session, count) in by_session {
            let (attempts, sessions) = by_worker.entry(self.worker_of(session)).or_default();
            *attempts += count;
            sessions.push(session);
        }
        let mut workers: Vec<_> = by_worker.into_iter().collect();
        workers.sort_by_key(|(_, (attempts, _))| Reverse(*attempts));
        let others = workers.split_off(workers.len().min(limits::TIMELINE_WORKERS));
        workers.sort();
        let mut row_of = BTreeMap::new();
        for (row, (_, (_, sessions))) in workers.iter().enumerate() {
            row_of.extend(sessions.iter().map(|session| (*session, row)));
        }
        // The last row is that of all other workers.
        let mut rows = vec![Row::new(intervals); workers.len() + 1];
        let scale = intervals as f64 / (end_ms - start_ms).max(1) as f64;
        let position =
            |time_ms: i64| ((time_ms - start_ms) as f64 * scale).clamp(0.0, intervals as f64);
        for run in runs {
            let row = &mut rows[row_of.get(&run.session).copied().unwrap_or(workers.len())];
            row.add(
                position(run.start_ms),
                position(run.end_ms),
                run.failed && run.end_ms <= end_ms,
            );
        }
        timeline.other_worker_count = others.len() as u32;
        timeline.other_workers = rows
            .pop()
            .filter(|_| !others.is_empty())
            .map(|row| row.view(String::new()));
        timeline.workers = rows
            .into_iter()
            .zip(workers)
            .map(|(row, (name, _))| row.view(name))
            .collect();
    }
}

impl Scan<'_> {
    /// Adds a job's attempts; returns false if the limit of examined attempts cut that short.
    fn add_job(&mut self, job_id: u64, job: &Job) -> bool {
        for (&ordinal, record) in &job.records {
            self.looks += 1;
            let (session, grant_ms, start_ms) = match &record.phase {
                Phase::Leased(lease) => (lease.session, lease.granted_wall_ms, lease.start_ms),
                Phase::Publishing(held) => (
                    held.fact.session,
                    held.fact.granted_wall_ms,
                    held.fact.start_ms,
                ),
                Phase::Ended(node) => (
                    node.fact.session,
                    node.fact.granted_wall_ms,
                    node.fact.start_ms,
                ),
                Phase::Pending | Phase::Backoff { .. } => continue,
            };
            let attempt = record.attempt;
            let state = state_of(job, ordinal) as i32;
            let open = TimelineAttempt {
                job_id,
                attempt,
                grant_ms,
                start_ms,
                state,
                ..TimelineAttempt::default()
            };
            self.add(job, ordinal, session, open);
        }
        for (number, chunk) in job.tasks.chunks_from(0) {
            if self.looks >= limits::INSIGHT_SCAN {
                return false;
            }
            let Some(facts) = chunk.facts.as_ref() else {
                self.looks += 1;
                continue;
            };
            for position in 0..facts.newest.len() {
                let mut count = 0;
                let mut is_wanted = false;
                for session in facts.sessions(position) {
                    count += 1;
                    is_wanted |= self.covers(session);
                }
                self.looks += usize::max(count, 1);
                if !is_wanted {
                    continue;
                }
                // A fact without a session stands for an attempt that was returned unstarted.
                for fact in facts
                    .all(position, job.created_ms)
                    .iter()
                    .filter(|fact| fact.session != 0)
                {
                    self.add(
                        job,
                        number * CHUNK + position as u32,
                        fact.session,
                        ended(job_id, fact),
                    );
                }
            }
        }
        true
    }

    fn covers(&self, session: u64) -> bool {
        self.sessions
            .as_ref()
            .is_none_or(|sessions| sessions.binary_search(&session).is_ok())
    }

    /// Adds an attempt if it is on the worker and in the window. Fills in its index and its worker.
    fn add(&mut self, job: &Job, ordinal: u32, session: u64, attempt: TimelineAttempt) {
        let grant_ms = clamp(attempt.grant_ms);
        let end_ms = clamp(attempt.end_ms.unwrap_or(self.now_ms)).max(grant_ms);
        if !self.covers(session) || end_ms < self.window.0 || grant_ms > self.window.1 {
            return;
        }
        // The start is by the worker's clock, and the grant by the leader's.
        let start_ms = attempt
            .start_ms
            .map(|start_ms| start_ms.clamp(grant_ms, end_ms));
        let (first, last) = self.extent.unwrap_or((grant_ms, end_ms));
        self.extent = Some((first.min(grant_ms), last.max(end_ms)));
        let failed = attempt.state == TaskState::Failed as i32;
        self.runs.push(Run {
            session,
            start_ms: start_ms.unwrap_or(end_ms),
            end_ms,
            failed,
        });
        if self.attempts.len() < self.max_attempts {
            let index = job.index_of(ordinal).unwrap_or_default();
            let worker = self.state.worker_of(session);
            let end_ms = attempt.end_ms.map(|_| end_ms);
            self.attempts.push(TimelineAttempt {
                index,
                worker,
                grant_ms,
                start_ms,
                end_ms,
                ..attempt
            });
        }
    }
}

fn ended(job_id: u64, fact: &EndedAttempt) -> TimelineAttempt {
    let state = match fact.place {
        TaskPhase::Succeeded => TaskState::Succeeded,
        TaskPhase::Cancelled => TaskState::Cancelled,
        TaskPhase::Failed
        | TaskPhase::Pending
        | TaskPhase::Active
        | TaskPhase::Blocked
        | TaskPhase::Skipped => TaskState::Failed,
    };
    TimelineAttempt {
        job_id,
        attempt: fact.attempt,
        grant_ms: fact.granted_wall_ms,
        start_ms: fact.start_ms,
        end_ms: Some(fact.end_ms),
        state: state as i32,
        cause: fact.cause as i32,
        exit_code: (fact.cause == Cause::ExitCode).then_some(fact.exit_code),
        ..TimelineAttempt::default()
    }
}

fn clamp(time_ms: i64) -> i64 {
    time_ms.clamp(0, LAST_MS)
}

/// One worker's occupancy. Adding a run takes constant time, however many intervals it spans.
#[derive(Clone)]
struct Row {
    attempts: u64,
    /// By interval: the change of the occupancy against the interval before. Two spare entries follow.
    steps: Vec<f64>,
    failed: Vec<u32>,
}

impl Row {
    fn new(intervals: usize) -> Self {
        Self {
            attempts: 0,
            steps: vec![0.0; intervals + 2],
            failed: vec![0; intervals],
        }
    }

    /// Adds a run between two positions, which count intervals from the window's start.
    fn add(&mut self, start: f64, end: f64, failed: bool) {
        self.attempts += 1;
        for (position, change) in [(start, 1.0), (end, -1.0)] {
            self.steps[position as usize] += change * (1.0 - position.fract());
            self.steps[position as usize + 1] += change * position.fract();
        }
        let last = self.failed.len() - 1;
        self.failed[(end as usize).min(last)] += u32::from(failed);
    }

    fn view(self, worker: String) -> WorkerOccupancy {
        let running = self.steps[..self.failed.len()]
            .iter()
            .scan(0.0, |level: &mut f64, step| {
                *level += step;
                // Rounding errors must not make an idle worker look busy.
                Some(if *level < 1e-9 { 0.0 } else { *level as f32 })
            });
        WorkerOccupancy {
            worker,
            attempt_count: self.attempts,
            running: running.collect(),
            failed: self.failed,
        }
    }
}
