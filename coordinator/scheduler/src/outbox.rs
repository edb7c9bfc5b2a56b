//! The outbox: ends of jobs and tasks, and slots without a run, that have not been sent to the outside yet
//! (`docs/operate/events.md`).
//!
//! An end enters with the entry that causes it and leaves with a later entry that confirms it as sent, so every leader
//! continues where the last one stopped. Only numbers are kept: the sender reads the rest from the job, which is free to
//! move to the history meanwhile.

use std::{collections::BTreeMap, sync::Arc};

use imbl::{OrdMap, Vector};
use proto::internal::{SetOutbox, StateOutbox};

use crate::{
    Feature, Outcome, SnapshotError, State,
    apply::{Step, ordinals_in},
    job::{Job, Span, TaskPhase, Tasks},
    limits,
};

/// The label, name and value, with which a job asks for the ends of its tasks to be sent too.
const TASKS_LABEL: (&str, &str) = ("events", "tasks");
/// Ends in one piece of a snapshot.
const ENDS_PER_PIECE: usize = 65_536;

/// An end that waits in the outbox.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UnsentEnd {
    /// The job's number.
    pub job: u64,
    /// The task's ordinal; absent for the end of the job itself.
    pub task: Option<u32>,
}

/// An item of the outbox.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Notice {
    /// A job or a task has ended.
    End(UnsentEnd),
    /// A slot of a schedule got no run.
    Slot {
        /// The schedule's id.
        schedule: u64,
        /// The number of the slot's record among the schedule's runs.
        run: u32,
    },
}

impl From<UnsentEnd> for Notice {
    fn from(end: UnsentEnd) -> Self {
        Self::End(end)
    }
}

/// Ends in the order of the log. Each has a position, counted from 0 over the grid's whole life.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Outbox {
    open: bool,
    first: u64,
    /// The ends, each with the owner against whose share it counts; ends from rules 6 have none.
    ends: Vector<(Notice, Option<Arc<str>>)>,
    /// Derived: how many of `ends` each owner has.
    shares: OrdMap<Arc<str>, usize>,
    dropped: u64,
}

/// A job's tasks before a change that ends some of a range.
pub(crate) struct TasksBeforeChange {
    job: u64,
    tasks: Tasks,
    unended: u32,
}

impl Outbox {
    /// Whether ends are collected.
    pub fn is_open(&self) -> bool {
        self.open
    }

    /// The position of the oldest end that waits.
    pub fn first(&self) -> u64 {
        self.first
    }

    /// The number of waiting ends.
    pub fn waiting(&self) -> u64 {
        self.ends.len() as u64
    }

    /// The total number of ends that found the outbox full.
    pub fn dropped(&self) -> u64 {
        self.dropped
    }

    /// The ends that wait from this position on, each with its position.
    pub fn since(&self, position: u64) -> impl Iterator<Item = (u64, Notice)> + '_ {
        let positions = position.max(self.first)..self.first + self.waiting();
        positions.map(|position| (position, self.ends[(position - self.first) as usize].0))
    }

    /// Under rules 6: adds all ended tasks of a changed range, also those that had ended before.
    pub(crate) fn add_changed(&mut self, id: u64, job: &Job, changed: Span) {
        if !wants_task_ends(job) {
            return;
        }
        let spans = [changed];
        for place in TaskPhase::ENDS {
            self.add_tasks(id, None, ordinals_in(job, &spans, place), job.tasks.count_of(&changed, place));
        }
    }

    fn add_tasks(&mut self, job: u64, owner: Option<&Arc<str>>, ordinals: impl Iterator<Item = u32>, count: u32) {
        let ends = ordinals.map(|ordinal| UnsentEnd { job, task: Some(ordinal) });
        self.add(owner, ends, count as usize, limits::UNSENT_TASK_ENDS);
    }

    /// Takes `count` ends while fewer than `most` wait and their owner has no more than remains free. Those without room are
    /// counted and never iterated.
    fn add(
        &mut self,
        owner: Option<&Arc<str>>,
        ends: impl Iterator<Item = impl Into<Notice>>,
        count: usize,
        most: usize,
    ) {
        let free = most.saturating_sub(self.ends.len());
        let room = owner.map_or(free, |owner| free.saturating_sub(self.shares.get(owner).copied().unwrap_or(0)) / 2);
        let taken = count.min(room);
        ends.take(taken).for_each(|end| self.push(end.into(), owner));
        self.dropped = self.dropped.saturating_add((count - taken) as u64);
    }

    fn push(&mut self, end: Notice, owner: Option<&Arc<str>>) {
        if let Some(owner) = owner {
            *self.shares.entry(owner.clone()).or_default() += 1;
        }
        self.ends.push_back((end, owner.cloned()));
    }

    fn pop(&mut self) {
        let Some((_, Some(owner))) = self.ends.pop_front() else { return };
        let share = self.shares.get_mut(&owner).expect("the end was counted");
        *share -= 1;
        if *share == 0 {
            self.shares.remove(&owner);
        }
    }

    /// The outbox's snapshot pieces. A never used outbox has none, so older releases can read that snapshot.
    pub(crate) fn pieces(&self) -> impl Iterator<Item = StateOutbox> + '_ {
        let count = if *self == Self::default() { 0 } else { self.ends.len().div_ceil(ENDS_PER_PIECE).max(1) };
        let mut ends = self.ends.iter();
        (0..count).map(move |_| {
            let mut piece =
                StateOutbox { open: self.open, first: self.first, dropped: self.dropped, ..StateOutbox::default() };
            let mut numbers = BTreeMap::new();
            for (end, owner) in ends.by_ref().take(ENDS_PER_PIECE) {
                let (job, task) = match *end {
                    Notice::End(end) => (end.job, end.task.map_or(0, |ordinal| ordinal + 1)),
                    Notice::Slot { schedule, run } => {
                        piece.slots.push(piece.jobs.len() as u32);
                        (schedule, run)
                    }
                };
                piece.jobs.push(job);
                piece.tasks.push(task);
                piece.owner_numbers.push(owner.as_deref().map_or(0, |owner| {
                    *numbers.entry(owner).or_insert_with(|| {
                        piece.owners.push(owner.to_owned());
                        piece.owners.len() as u32
                    })
                }));
            }
            if piece.owners.is_empty() {
                piece.owner_numbers.clear();
            }
            piece
        })
    }

    pub(crate) fn read(&mut self, piece: StateOutbox) -> Result<(), SnapshotError> {
        if piece.jobs.len() != piece.tasks.len() || piece.first > u64::MAX / 2 {
            return Err(SnapshotError("an outbox that no grid has written"));
        }
        (self.open, self.first, self.dropped) = (piece.open, piece.first, piece.dropped);
        let owners: Vec<Arc<str>> = piece.owners.into_iter().map(Arc::from).collect();
        let mut numbers = piece.owner_numbers.into_iter();
        let mut slots = piece.slots.into_iter().peekable();
        for ((job, task), position) in piece.jobs.into_iter().zip(piece.tasks).zip(0..) {
            let owner = numbers.next().and_then(|number| owners.get(number.checked_sub(1)? as usize));
            let notice = match slots.next_if_eq(&position) {
                Some(_) => Notice::Slot { schedule: job, run: task },
                None => Notice::End(UnsentEnd { job, task: task.checked_sub(1) }),
            };
            self.push(notice, owner);
        }
        Ok(())
    }
}

fn wants_task_ends(job: &Job) -> bool {
    job.terms.labels.get(TASKS_LABEL.0).is_some_and(|value| value == TASKS_LABEL.1)
}

impl State {
    /// The ends that have not been sent yet.
    pub fn outbox(&self) -> &Outbox {
        &self.outbox
    }

    /// Whether the outbox is open, and takes each end once and within its owner's share.
    pub(crate) fn shares_outbox(&self) -> bool {
        self.outbox.open && self.has(Feature::OutboxShares)
    }

    pub(crate) fn post_job_end(&mut self, id: u64) {
        if self.outbox.open {
            let owner = self.jobs.get(id).filter(|_| self.shares_outbox()).map(|job| &job.terms.owner);
            self.outbox.add(owner, std::iter::once(UnsentEnd { job: id, task: None }), 1, limits::UNSENT_ENDS);
        }
    }

    pub(crate) fn post_skipped_slot(&mut self, schedule: u64, run: u32) {
        if self.outbox.open {
            let owner = self.schedule_by_id(schedule).map(|schedule| self.indexes.owner(&schedule.owner));
            self.outbox.add(owner.as_ref(), std::iter::once(Notice::Slot { schedule, run }), 1, limits::UNSENT_ENDS);
        }
    }

    /// Posts the ends of a run of tasks that have all just moved to one place, if that place is an end.
    pub(crate) fn post_task_ends(&mut self, id: u64, run: Span) {
        if self.shares_outbox()
            && let Some(job) = self.jobs.get(id)
            && wants_task_ends(job)
            && TaskPhase::ENDS.contains(&job.tasks.place(run.first))
        {
            self.outbox.add_tasks(id, Some(&job.terms.owner), run.first..run.end, run.end - run.first);
        }
    }

    /// The baseline that [`Self::post_ends_since`] compares with; absent if the ends of this job's tasks aren't sent.
    pub(crate) fn before_ends(&self, id: u64) -> Option<TasksBeforeChange> {
        let job = self.jobs.get(id).filter(|job| self.shares_outbox() && wants_task_ends(job))?;
        Some(TasksBeforeChange { job: id, tasks: job.tasks.clone(), unended: job.counts.unended() })
    }

    /// Posts the tasks that have ended since `before`, all of which lie in `span`.
    pub(crate) fn post_ends_since(&mut self, before: Option<TasksBeforeChange>, span: Span) {
        let Some(TasksBeforeChange { job: id, tasks, unended }) = before else { return };
        let job = self.jobs.get(id).expect("the job was there before");
        let count = unended - job.counts.unended();
        self.outbox.add_tasks(id, Some(&job.terms.owner), job.tasks.ended_since(&tasks, span), count);
    }
}

impl Step<'_> {
    /// Removes what was sent, or everything when the outbox is closed; returns how many ends left.
    pub fn set_outbox(&mut self, set: &SetOutbox) -> Outcome {
        let outbox = &mut self.state.outbox;
        let sent = if set.open { set.sent.saturating_sub(outbox.first) } else { u64::MAX };
        let leaving = sent.min(outbox.waiting());
        for _ in 0..leaving {
            outbox.pop();
        }
        outbox.first += leaving;
        outbox.open = set.open;
        Outcome::Count(leaving as u32)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_of_tasks_leaves_room_for_jobs_and_survives_a_snapshot() {
        let mut outbox = Outbox { open: true, ..Outbox::default() };
        let flood = (0..).map(|ordinal| UnsentEnd { job: 1, task: Some(ordinal) });
        outbox.add(None, flood, 100_000, 70_000);
        outbox.add(Some(&"ann".into()), std::iter::once(UnsentEnd { job: 1, task: None }), 1, limits::UNSENT_ENDS);
        assert_eq!((outbox.waiting(), outbox.dropped()), (70_001, 30_000));
        let mut read = Outbox::default();
        assert!(outbox.pieces().all(|piece| read.read(piece).is_ok()));
        assert!(read == outbox);
        assert_eq!(Outbox::default().pieces().count(), 0);
    }

    #[test]
    fn an_owner_leaves_room_for_the_next_and_gets_back_what_was_sent() {
        let mut outbox = Outbox::default();
        let flood = |outbox: &mut Outbox, owner: &str| {
            let before = outbox.waiting();
            outbox.add(Some(&owner.into()), std::iter::repeat(UnsentEnd { job: 1, task: None }), 1_000, 100);
            outbox.waiting() - before
        };
        assert_eq!(["ann", "ann", "bob", "cat"].map(|owner| flood(&mut outbox, owner)), [50, 0, 25, 12]);
        (0..75).for_each(|_| outbox.pop());
        assert_eq!(outbox.shares.len(), 1);
        assert_eq!(flood(&mut outbox, "ann"), 44);
    }
}
