//! Submits: the jobs of a request are accepted all together or not at all.

mod admission;
mod blobs;
mod dependencies;

pub(super) use admission::admit_labels;

use std::sync::Arc;

use imbl::OrdMap;
use proto::{
    internal::{JobSubmission, SubmitJobs, dependency::On},
    template,
};

use super::Transition;
use crate::{
    Feature, Outcome,
    job::{
        Array, Counts, Edge, HasJobTerms, Indexed, Job, JobSettings, OptionalTime, RareFields,
        Runs, TaskPhase, Tasks, Text, backoff_of,
    },
    sharing::queue::DEFAULT,
    submission::blobs::Hash,
};

/// The name with `{job}` filled in, the one placeholder that has a value for a whole job.
fn name_of(asked: &str, job: u64, rules: u32) -> String {
    let value = |name: &str| (name == "job").then(|| job.to_string());
    let expanded = match rules {
        rules if rules >= Feature::LiteralBraces.since() => template::expand(asked, value),
        _ => template::expand_halving(asked, value),
    };
    expanded.unwrap_or_else(|_| asked.to_owned())
}

fn queue_of(job: &JobSubmission) -> &str {
    if job.queue.is_empty() {
        DEFAULT
    } else {
        &job.queue
    }
}

impl Transition<'_> {
    pub fn submit(&mut self, submit: &SubmitJobs) -> Outcome {
        let owner = submit.request.as_ref().map_or("", |request| &request.owner);
        let owner = self.state.indexes.owner(owner);
        let first = self.state.jobs.len() + 1;
        let jobs = self
            .state
            .jobs_in(submit)
            .expect("the parts were looked at");
        for job in jobs.iter() {
            self.accept(owner.clone(), first, job);
        }
        if self.state.has(Feature::MemoryLimit) {
            for hash in submit
                .parts
                .iter()
                .filter_map(|hash| Hash::try_from(&hash[..]).ok())
            {
                self.state.blobs.expire_soon(hash, self.state.time_ms);
            }
        }
        let count = jobs.len() as u32;
        Outcome::Jobs {
            first,
            count,
            duplicate: false,
        }
    }

    pub(super) fn accept(&mut self, owner: Arc<str>, first: u64, asked: &JobSubmission) {
        let state = &mut *self.state;
        let queue = state
            .queues
            .get_key_value(queue_of(asked))
            .expect("its queue was looked up")
            .0
            .clone();
        let (min_backoff_ms, max_backoff_ms) = backoff_of(asked);
        let requirements = state.indexes.intern_requirements(asked.requirements());
        let settings = JobSettings {
            min_backoff_ms,
            max_backoff_ms,
            ..asked.settings(owner, queue, requirements)
        };
        let settings = state.indexes.intern(settings);
        let count: u64 = asked.ranges.iter().map(proto::v1::IndexRange::count).sum();
        let count = u32::try_from(count).expect("an array's size was looked at");
        let edges: Vec<Edge> = asked
            .after
            .iter()
            .map(|dependency| Edge {
                job: match dependency.on {
                    Some(On::JobId(id)) => id,
                    Some(On::Position(position)) => first + u64::from(position),
                    None => unreachable!("dependencies were looked at"),
                },
                condition: dependency.condition(),
                exit_codes: dependency.exit_codes.as_slice().into(),
                met: false,
            })
            .collect();
        let blobs: Vec<Hash> = asked
            .blobs
            .iter()
            .filter_map(|hash| Hash::try_from(&hash[..]).ok())
            .collect();
        for hash in &blobs {
            state.blobs.take_up(hash);
        }
        // Tasks with a task-by-task dependency start out blocked.
        let by_task = asked.sequential || edges.iter().any(Edge::is_by_task);
        let (place, counts) = match by_task {
            true => (
                TaskPhase::Blocked,
                Counts {
                    blocked: count,
                    ..Counts::default()
                },
            ),
            false => (
                TaskPhase::Pending,
                Counts {
                    pending: count,
                    ..Counts::default()
                },
            ),
        };
        let ranges = (asked.is_array || asked.nodes > 0).then(|| Array::new(asked.ranges.clone()));
        let not_before_ms = asked.not_before_ms;
        let extra =
            (ranges.is_some() || not_before_ms.is_some() || !edges.is_empty() || !blobs.is_empty())
                .then(|| {
                    Box::new(RareFields {
                        ranges,
                        after: edges,
                        blobs,
                        not_before_ms,
                        ..RareFields::default()
                    })
                });
        let id = state.jobs.len() + 1;
        let mut job = Job {
            // The spec is copied: a slice would keep the whole entry in memory.
            text: Text::new(&name_of(&asked.name, id, state.rules), &asked.spec),
            settings,
            tasks: Tasks::new(count, place),
            records: OrdMap::new(),
            counts,
            created_ms: state.wall_ms,
            started_ms: OptionalTime::NONE,
            ended_ms: OptionalTime::NONE,
            ended_s: 0,
            highest_attempt: 0,
            runs: Runs::default(),
            held: asked.hold,
            released: asked.after.is_empty() && not_before_ms.is_none(),
            extra,
            indexed: Indexed::default(),
        };
        if job.released {
            job.start_limits(state.time_ms);
        }
        let newest_before = state.indexes.newest.get(&job.settings.owner).copied();
        let twins: Vec<u64> = job
            .after()
            .iter()
            .filter(|edge| edge.is_by_task())
            .map(|edge| edge.job)
            .collect();
        state.indexes.add_job(id, &job);
        state.jobs.push(job);
        // The owner's previous newest job may now move to the history; jobs that this job needs task by task may not.
        for other in newest_before.into_iter().chain(twins) {
            state.weigh_for_history(other);
        }
        self.touch_range(id, 0, count);
        // Jobs of the same submit come in order, so that what this one waits for is settled.
        self.settle();
        self.weigh_dependencies(id);
        if by_task {
            self.weigh_twins(id, 0, count);
        }
        self.settle();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_read_by_the_rules_that_hold() {
        for (asked, older, newer) in [
            ("fit-{job}", "fit-41", "fit-41"),
            ("{{job}}", "{job}", "{job}"),
            ("{\"a\":{\"b\":1}}", "{\"a\":{\"b\":1}", "{\"a\":{\"b\":1}}"),
        ] {
            assert_eq!(
                [2, 3].map(|rules| name_of(asked, 41, rules)),
                [older, newer],
                "{asked}"
            );
        }
    }
}
