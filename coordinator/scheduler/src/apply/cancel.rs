//! Cancellation. A queued task is cancelled at once; a leased task is asked to stop, and keeps its capacity until its
//! end is reported, whatever that end is.

use std::{collections::BTreeSet, sync::Arc};

use proto::{
    ErrorReason,
    internal::{CancelTasks, OrdinalRange},
    v1::{AttemptKey, Cause},
};

use super::Transition;
use crate::{
    Event, Note, Outcome, Rejection, State,
    job::{EndedAttempt, Job, Kill, Phase, Span, TaskPhase},
    limits,
};

/// The result of stopping tasks, by a cancel or by the limit of failures.
#[derive(Debug, Default)]
pub(super) struct Stopped {
    /// Tasks cancelled, or asked to stop.
    pub count: u32,
    pub publishing: u32,
    pub asked_before: u32,
}

impl State {
    pub(crate) fn admit_cancel(&self, cancel: &CancelTasks) -> Result<(), Rejection> {
        if cancel.max_grace_ms > Some(limits::LONGEST_MAX_GRACE_MS) {
            return Err(Rejection::invalid(
                "grace",
                "the time must be between 0 and an hour",
            ));
        }
        if cancel.only_unstarted && (cancel.cascade || cancel.max_grace_ms.is_some()) {
            let message =
                "a cancel that spares running tasks has neither a grace time nor a cascade";
            return Err(Rejection::invalid("only_unstarted", message));
        }
        match self.jobs.get(cancel.job_id) {
            Some(job) => admit_selection(job, &cancel.tasks)
                .and_then(|()| job.admit_all_nodes(&cancel.tasks, "cancel")),
            None if self.jobs.gone(cancel.job_id).is_some() => Ok(()),
            None => Err(Rejection::job_not_found("job_id", cancel.job_id)),
        }
    }
}

/// Refuses tasks that the job doesn't have.
pub(super) fn admit_selection(job: &Job, selection: &[OrdinalRange]) -> Result<(), Rejection> {
    let count = u64::from(job.tasks.count());
    let outside = |run: &&OrdinalRange| run.count == 0 || run.end() > count;
    match selection.iter().find(outside) {
        None => Ok(()),
        Some(run) => {
            let position = u64::from(run.first).max(count);
            let message = format!("the job has {count} tasks, none at position {position}");
            Err(Rejection::new(
                crate::Code::NotFound,
                ErrorReason::TaskNotFound,
                "ranges",
                message,
            ))
        }
    }
}

/// The selected tasks; all when nothing is selected.
pub(super) fn selected(job: &Job, selection: &[OrdinalRange]) -> Vec<Span> {
    if selection.is_empty() {
        return vec![Span::run(0, job.tasks.count())];
    }
    selection.iter().map(Span::from).collect()
}

/// Truncates a text to at most `bytes`, at a character boundary.
pub(super) fn cut(text: &str, bytes: usize) -> &str {
    if text.len() <= bytes {
        return text;
    }
    let end = (0..=bytes)
        .rev()
        .find(|end| text.is_char_boundary(*end))
        .unwrap_or(0);
    &text[..end]
}

impl Transition<'_> {
    pub fn cancel(&mut self, cancel: &CancelTasks) -> Outcome {
        let id = cancel.job_id;
        let open = self.state.jobs.get(id).filter(|job| !job.ended());
        let (stopped, note) = match open.map(|job| selected(job, &cancel.tasks)) {
            None => (Stopped::default(), Note::JobEnded),
            Some(spans) => {
                let mut stopped = if cancel.only_unstarted {
                    self.stop_spans(id, &spans, true)
                } else {
                    self.stop(id, &spans)
                };
                self.limit_grace(id, cancel);
                if cancel.max_grace_ms.is_some() {
                    stopped.count += std::mem::take(&mut stopped.asked_before);
                }
                let whole = cancel.tasks.is_empty();
                if cancel.cascade && whole {
                    self.cancel_dependents(id, cancel);
                }
                if whole && stopped.count > 0 && !cancel.reason.is_empty() {
                    let reason: Arc<str> = cut(&cancel.reason, limits::REASON_BYTES).into();
                    self.state
                        .jobs
                        .get_mut(id)
                        .expect("it was looked up")
                        .extra_mut()
                        .reason = Some(reason);
                }
                let note = match &stopped {
                    Stopped {
                        publishing: 1.., ..
                    } => Note::Publishing,
                    Stopped { count: 1.., .. } => Note::None,
                    Stopped {
                        asked_before: 1.., ..
                    } => Note::AskedBefore,
                    Stopped { .. } if cancel.only_unstarted => Note::None,
                    Stopped { .. } => Note::TasksEnded,
                };
                (stopped, note)
            }
        };
        Outcome::Cancelled {
            job: id,
            count: stopped.count,
            note,
        }
    }

    /// Cancels all jobs that wait for this one, and those that wait for them.
    fn cancel_dependents(&mut self, id: u64, cancel: &CancelTasks) {
        let mut reached = BTreeSet::from([id]);
        let mut next = vec![id];
        while let Some(of) = next.pop() {
            let waiting: Vec<u64> = self
                .state
                .indexes
                .dependents
                .range((of, 0)..=(of, u64::MAX))
                .map(|(_, waiting)| *waiting)
                .collect();
            for waiting in waiting {
                if !reached.insert(waiting) {
                    continue;
                }
                next.push(waiting);
                let job = self.state.jobs.get(waiting).expect("what waits is a job");
                let count = job.tasks.count();
                if job.ended() {
                    continue;
                }
                let reason: Arc<str> =
                    format!("job {id}, for which it waited, was cancelled with all behind it")
                        .into();
                self.stop(waiting, &[Span::run(0, count)]);
                self.limit_grace(waiting, cancel);
                self.state
                    .jobs
                    .get_mut(waiting)
                    .expect("it was found")
                    .extra_mut()
                    .reason = Some(reason);
            }
        }
    }

    /// Stops the tasks of a job that lie in these spans.
    pub(super) fn stop(&mut self, id: u64, spans: &[Span]) -> Stopped {
        if let Some(count) = self.stop_gang(id, Cause::Cancelled) {
            return Stopped {
                count,
                publishing: 0,
                asked_before: u32::from(count == 0),
            };
        }
        self.stop_spans(id, spans, false)
    }

    fn stop_spans(&mut self, id: u64, spans: &[Span], spares_leased: bool) -> Stopped {
        let mut stopped = Stopped::default();
        for span in spans {
            let before = self.state.before_ends(id);
            self.stop_records(id, span, spares_leased, &mut stopped);
            let wall_ms = self.state.wall_ms;
            let job = self.state.jobs.get_mut(id).expect("it was looked up");
            let moved = job
                .tasks
                .shift_span(span, TaskPhase::Pending, TaskPhase::Cancelled);
            job.counts.pending -= moved;
            let blocked = job
                .tasks
                .shift_span(span, TaskPhase::Blocked, TaskPhase::Cancelled);
            job.counts.blocked -= blocked;
            job.counts.cancelled += moved + blocked;
            stopped.count += moved + blocked;
            job.extra_mut().stopped_ms = Some(wall_ms);
            self.state.post_ends_since(before, *span);
            self.touch_range(id, span.first, span.end - span.first);
        }
        stopped
    }

    /// Stops the tasks of a span that have records. Requeued tasks in `TaskPhase::Pending` are left for the caller to move.
    fn stop_records(&mut self, id: u64, span: &Span, spares_leased: bool, stopped: &mut Stopped) {
        let State {
            jobs,
            indexes,
            index,
            wall_ms,
            ..
        } = &mut *self.state;
        let job = jobs.get_mut(id).expect("it was looked up");
        let within = job
            .records
            .range(span.first..span.end)
            .map(|(ordinal, _)| *ordinal);
        let ordinals: Vec<u32> = within.filter(|ordinal| span.has(*ordinal)).collect();
        for ordinal in ordinals {
            let record = job.records.get_mut(&ordinal).expect("it was listed");
            let attempt = record.attempt;
            match &mut record.phase {
                Phase::Leased(_) | Phase::Ended(_) if spares_leased => {}
                Phase::Leased(lease) if lease.is_stopped_for_good() => stopped.asked_before += 1,
                Phase::Leased(lease) => {
                    lease.kill = Some(Kill {
                        index: *index,
                        cause: Cause::Cancelled,
                    });
                    let key = AttemptKey {
                        job_id: id,
                        ordinal,
                        attempt,
                    };
                    self.events.push(Event::KillAsked {
                        session: lease.session,
                        key,
                        cause: Cause::Cancelled,
                    });
                    stopped.count += 1;
                }
                Phase::Publishing(_) => stopped.publishing += 1,
                Phase::Ended(_) => unreachable!("the nodes of an attempt are stopped together"),
                Phase::Backoff { until_ms } => {
                    indexes.timers.remove(&(*until_ms, id, ordinal));
                    job.records.remove(&ordinal);
                    job.tasks.set(ordinal, TaskPhase::Cancelled);
                    job.counts.backoff -= 1;
                    job.counts.cancelled += 1;
                    stopped.count += 1;
                }
                Phase::Pending => {
                    let memory_mib = record.memory_mib;
                    if memory_mib > 0 {
                        indexes.set_grown(id, job, ordinal, memory_mib, false);
                        job.tasks.set(ordinal, TaskPhase::Cancelled);
                        job.counts.grown -= 1;
                        job.counts.cancelled += 1;
                        stopped.count += 1;
                    }
                    job.records.remove(&ordinal);
                    // The task's last attempt was returned unstarted; the fact keeps a retry from reusing its number.
                    if attempt > job.tasks.newest_attempt(ordinal) {
                        job.record_fact(ordinal, given_back(attempt, *wall_ms));
                    }
                }
            }
        }
    }
}

/// The fact of an attempt that never started and whose task was cancelled after.
pub(super) fn given_back(attempt: u32, wall_ms: i64) -> EndedAttempt {
    EndedAttempt {
        attempt,
        session: 0,
        place: TaskPhase::Cancelled,
        cause: Cause::Cancelled,
        exit_code: 0,
        signal: 0,
        granted_wall_ms: wall_ms,
        revision: 0,
        start_ms: None,
        end_ms: wall_ms,
        run_ms: 0,
        cpu_ms: 0,
        max_memory_kib: 0,
        stdout_bytes: 0,
        stderr_bytes: 0,
        log_bundle: 0,
        log_proof: None,
        image: None,
        detail: "".into(),
    }
}
