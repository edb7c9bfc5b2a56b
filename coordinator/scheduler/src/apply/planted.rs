//! Panics that tests plant by a job's label. Without debug assertions, as in every release, the label means nothing.

use proto::internal::command::Command;

use super::{Transition, name_of};
use crate::{Event, State};

/// The label whose value names where its job panics: a command such as `GrantTasks`, `Plan`, `Admission` (of a retry),
/// or [`SHARED_ENTRY`].
const LABEL: &str = "millgrid-test-panic";
/// The job's submit panics only behind another command of its entry that has changed a job.
const SHARED_ENTRY: &str = "SharedEntry";

/// The progress of an entry before one of its commands.
#[derive(Clone, Copy)]
pub(super) struct CommandStart {
    events: usize,
    next_job: u64,
    has_changed_jobs: bool,
}

impl State {
    /// In a build with debug assertions, panics if a test has planted a panic for this job at this place.
    pub fn panic_if_planted(&self, job: u64, place: &str) {
        if !cfg!(debug_assertions) {
            return;
        }

        let planted = self.labels(job).and_then(|labels| labels.get(LABEL));
        if planted.is_some_and(|planted| planted == place) {
            panic!("a test has planted this panic in {place}");
        }
    }

    pub(super) fn panic_if_planted_in_admission(&self, command: &Command) {
        if let Command::RetryTasks(retry) = command {
            self.panic_if_planted(retry.job_id, "Admission");
        }
    }
}

impl Transition<'_> {
    pub(super) fn command_start(&self) -> CommandStart {
        CommandStart {
            events: self.events.len(),
            next_job: self.state.jobs.len() + 1,
            has_changed_jobs: !self.changed_jobs.is_empty(),
        }
    }

    /// Runs the planted panics of a command's jobs, while the command is half applied.
    pub(super) fn panic_if_planted(&self, command: &Command, start: CommandStart) {
        if !cfg!(debug_assertions) {
            return;
        }

        for job in self.jobs_of(command, start) {
            self.state.panic_if_planted(job, name_of(command));
            if start.has_changed_jobs && job >= start.next_job {
                self.state.panic_if_planted(job, SHARED_ENTRY);
            }
        }
    }

    /// The jobs that a command has submitted, retried, granted, ended attempts of, archived or otherwise touched.
    fn jobs_of(&self, command: &Command, start: CommandStart) -> Vec<u64> {
        let job_of_event = |event: &Event| match event {
            Event::Granted { key, .. } | Event::AttemptEnded { key, .. } => Some(key.job_id),
            _ => None,
        };

        match command {
            Command::SubmitJobs(_) | Command::StreamJobs(_) | Command::FireSchedule(_) => {
                (start.next_job..=self.state.jobs.len()).collect()
            }
            Command::RetryTasks(retry) => vec![retry.job_id],
            Command::GrantTasks(_) | Command::WorkerReport(_) => {
                let events = &self.events[start.events..];
                events.iter().filter_map(job_of_event).collect()
            }
            Command::CutSegment(_) => self.state.history.cuts.keys().copied().collect(),
            _ => self.touched.clone(),
        }
    }
}
