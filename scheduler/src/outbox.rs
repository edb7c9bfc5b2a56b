//! The outbox: ends of jobs and tasks that have not been sent to the outside yet (`docs/events.md`).
//!
//! An end enters with the entry that causes it and leaves with a later entry that confirms it as sent, so every leader
//! continues where the last one stopped. Only numbers are kept: the sender reads the rest from the job, which is free to
//! move to the history meanwhile.

use imbl::Vector;
use proto::internal::{SetOutbox, StateOutbox};

use crate::{
    Malformed, Outcome, State,
    apply::{Step, ordinals_in},
    job::{Job, Place, Span},
    limits,
};

/// The label, name and value, with which a job asks for the ends of its tasks to be sent too.
const TASKS_LABEL: (&str, &str) = ("events", "tasks");
/// Ends in one piece of a snapshot.
const ENDS_IN_A_PIECE: usize = 65_536;

/// An end that waits in the outbox.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Unsent {
    /// The job's number.
    pub job: u64,
    /// The task's ordinal; absent for the end of the job itself.
    pub task: Option<u32>,
}

/// Ends in the order of the log. Each has a position, counted from 0 over the grid's whole life.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Outbox {
    open: bool,
    first: u64,
    ends: Vector<Unsent>,
    dropped: u64,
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

    /// How many ends wait.
    pub fn waiting(&self) -> u64 {
        self.ends.len() as u64
    }

    /// How many ends found the outbox full, ever.
    pub fn dropped(&self) -> u64 {
        self.dropped
    }

    /// The ends that wait from this position on, each with its position.
    pub fn since(&self, position: u64) -> impl Iterator<Item = (u64, Unsent)> + '_ {
        let positions = position.max(self.first)..self.first + self.waiting();
        positions.map(|position| (position, self.ends[(position - self.first) as usize]))
    }

    pub(crate) fn add_job(&mut self, job: u64) {
        if self.open {
            self.add(std::iter::once(Unsent { job, task: None }), 1, limits::UNSENT_ENDS);
        }
    }

    /// Adds those of these changed tasks that have ended, if their job asks for it.
    pub(crate) fn add_tasks(&mut self, id: u64, job: &Job, changed: Span) {
        if job.terms.labels.get(TASKS_LABEL.0).is_none_or(|value| value != TASKS_LABEL.1) {
            return;
        }
        let spans = [changed];
        for place in Place::ENDS {
            let ends = ordinals_in(job, &spans, place).map(|ordinal| Unsent { job: id, task: Some(ordinal) });
            self.add(ends, job.tasks.count_of(&changed, place) as usize, limits::UNSENT_TASK_ENDS);
        }
    }

    /// Takes `count` ends while fewer than `most` wait. Those without room are counted and never iterated.
    fn add(&mut self, ends: impl Iterator<Item = Unsent>, count: usize, most: usize) {
        let taken = count.min(most.saturating_sub(self.ends.len()));
        self.ends.extend(ends.take(taken));
        self.dropped = self.dropped.saturating_add((count - taken) as u64);
    }

    /// Its pieces of a snapshot. An outbox that was never used has none, so older releases can read that snapshot.
    pub(crate) fn pieces(&self) -> impl Iterator<Item = StateOutbox> + '_ {
        let count = if *self == Self::default() { 0 } else { self.ends.len().div_ceil(ENDS_IN_A_PIECE).max(1) };
        let mut ends = self.ends.iter().map(|end| (end.job, end.task.map_or(0, |ordinal| ordinal + 1)));
        (0..count).map(move |_| {
            let (jobs, tasks) = ends.by_ref().take(ENDS_IN_A_PIECE).unzip();
            StateOutbox { open: self.open, first: self.first, dropped: self.dropped, jobs, tasks }
        })
    }

    pub(crate) fn read(&mut self, piece: StateOutbox) -> Result<(), Malformed> {
        if piece.jobs.len() != piece.tasks.len() || piece.first > u64::MAX / 2 {
            return Err(Malformed("an outbox that no grid has written"));
        }
        (self.open, self.first, self.dropped) = (piece.open, piece.first, piece.dropped);
        let ends = piece.jobs.into_iter().zip(piece.tasks);
        self.ends.extend(ends.map(|(job, task)| Unsent { job, task: task.checked_sub(1) }));
        Ok(())
    }
}

impl State {
    /// The ends that have not been sent yet.
    pub fn outbox(&self) -> &Outbox {
        &self.outbox
    }
}

impl Step<'_> {
    /// Removes what was sent, or everything when the outbox is closed; returns how many ends left.
    pub fn set_outbox(&mut self, set: &SetOutbox) -> Outcome {
        let outbox = &mut self.state.outbox;
        let sent = if set.open { set.sent.saturating_sub(outbox.first) } else { u64::MAX };
        let leaving = sent.min(outbox.waiting());
        for _ in 0..leaving {
            outbox.ends.pop_front();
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
        let flood = (0..).map(|ordinal| Unsent { job: 1, task: Some(ordinal) });
        outbox.add(flood, 100_000, 70_000);
        outbox.add_job(1);
        assert_eq!((outbox.waiting(), outbox.dropped()), (70_001, 30_000));
        let mut read = Outbox::default();
        assert!(outbox.pieces().all(|piece| read.read(piece).is_ok()));
        assert!(read == outbox);
        assert_eq!(Outbox::default().pieces().count(), 0);
    }
}
