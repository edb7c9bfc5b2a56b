//! Settles segments, which removes their jobs from the state.

use proto::internal::{SetHistory, SettleSegments};
use proto::v1::JobState;

use super::Cut;
use crate::{
    Feature, Outcome, Rejection, State,
    apply::Transition,
    job::{Job, Tombstone},
    limits,
};

impl State {
    pub(crate) fn admit_settle(&self, settle: &SettleSegments) -> Result<(), Rejection> {
        if settle.through as usize > self.history.segments.len() {
            return Err(Rejection::invalid(
                "through",
                format!("there is no segment {}", settle.through),
            ));
        }
        Ok(())
    }

    pub(crate) fn admit_history(&self, set: &SetHistory) -> Result<(), Rejection> {
        if set
            .keep_ms
            .is_some_and(|keep_ms| keep_ms > limits::LONGEST_KEEP_MS)
        {
            return Err(Rejection::invalid(
                "keep",
                "ended jobs can't be kept for more than 10 years",
            ));
        }
        Ok(())
    }

    /// Notes a job that has moved to the history in its owner's jobs that it depends on, so that their retries can name it.
    /// An archived job's dependencies are no longer in the state, so a retry couldn't find it otherwise.
    fn note_archived_dependent(&mut self, id: u64, job: &Job) {
        for edge in job.after() {
            let awaited = self.jobs.get(edge.job);
            if awaited.is_none_or(|awaited| awaited.settings.owner != job.settings.owner) {
                continue;
            }
            let Some(awaited) = self.jobs.get_mut(edge.job) else {
                continue;
            };

            let archived = awaited
                .extra_mut()
                .archived_dependents
                .get_or_insert_default();
            let ids = if job.state() == JobState::Succeeded {
                &mut archived.succeeded
            } else {
                &mut archived.unsuccessful
            };
            if ids.len() < limits::ARCHIVED_DEPENDENTS && !ids.contains(&id) {
                ids.push(id);
            }
        }
    }
}

impl Transition<'_> {
    /// Removes the jobs of all segments up to `through` from the state; returns their number.
    pub fn settle_segments(&mut self, settle: &SettleSegments) -> Outcome {
        let history = &mut self.state.history;
        history.settled = history.settled.max(settle.through);
        let held = history
            .cuts
            .iter()
            .filter(|(_, cut)| cut.last_segment() <= settle.through);
        let leaving: Vec<(u64, Cut)> = held.map(|(id, cut)| (*id, *cut)).collect();
        let mut count = 0;
        for (id, cut) in leaving {
            self.state.history.void(
                id,
                self.state
                    .jobs
                    .get(id)
                    .expect("a job that was written is there"),
            );
            if self.state.is_bound(id) {
                // A task-by-task dependent was submitted after the job was written.
                self.state.weigh_for_history(id);
                continue;
            }
            self.leave(id, cut);
            count += 1;
        }
        self.state.indexes.drop_unused_settings();
        Outcome::Count(count)
    }

    /// Takes an ended job out of the state and its indexes.
    pub(crate) fn leave(&mut self, id: u64, cut: Cut) {
        let State {
            jobs,
            indexes,
            blobs,
            ..
        } = &mut *self.state;
        let job = jobs
            .get(id)
            .expect("what was written and not voided is there");
        let state = job.state();
        let exit_code = if state == JobState::Failed {
            job.exit_code()
        } else {
            None
        };
        let gone = Tombstone {
            state,
            exit_code,
            first_segment: cut.first_segment,
            segments: cut.segments,
        };
        let job = jobs.leave(id, gone).expect("it was found");
        indexes.remove_job(id, &job);
        for hash in job.extra.as_deref().map_or(&[][..], |extra| &extra.blobs) {
            blobs.give_back(hash);
        }
        // Arrays that this job depended on task by task may now move to the history.
        for edge in job.after().iter().filter(|edge| edge.is_by_task()) {
            self.state.weigh_for_history(edge.job);
        }
        if self.state.has(Feature::FairRetention) && !gone.is_removed() {
            self.state.note_archived_dependent(id, &job);
        }
    }

    pub fn set_history(&mut self, set: &SetHistory) -> Outcome {
        let history = &mut self.state.history;
        history.keep_ms = set.keep_ms.unwrap_or(history.keep_ms);
        history.keep_jobs = set.keep_jobs.unwrap_or(history.keep_jobs);
        Outcome::History
    }
}
