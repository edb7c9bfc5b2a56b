//! Indexes derived from the state. They are not in snapshots, and are rebuilt when a snapshot is read.

mod pauses;
mod ready_queue;

use std::sync::Arc;

use imbl::{OrdMap, OrdSet};

pub(crate) use self::{pauses::PauseIndex, ready_queue::ReadyQueue};
use crate::{
    job::{Job, JobSettings, Jobs, Phase, Readiness},
    resources::requirements::Requirements,
    retention::{
        memory::Ledger,
        owners::{Holdings, Owners, bytes_of},
    },
};

#[derive(Debug, Clone, Default)]
pub(crate) struct Indexes {
    /// Jobs that may be granted from, in the order of their queue, by what their tasks need.
    pub ready: OrdMap<Bucket, ReadyQueue>,
    /// Queued tasks whose memory request has grown beyond their job's, listed one by one with their ordinals.
    pub grown: OrdMap<Bucket, OrdSet<(QueuePosition, u32)>>,
    /// Queues with quotas. Their buckets are split by owner, so that a plan can skip an owner whose quota is used up.
    pub by_owner: OrdSet<Arc<str>>,
    /// Log time at which a back-off is over: time, job, ordinal.
    pub timers: OrdSet<(u64, u64, u32)>,
    /// Log time at which a time limit is over: time, job, which of its deadlines.
    pub deadlines: OrdSet<(u64, u64, u8)>,
    pub pauses: PauseIndex,
    /// Job, and a job that waits for it.
    pub dependents: OrdSet<(u64, u64)>,
    /// The pairs of `dependents` whose second job has not ended.
    pub open_dependents: OrdSet<(u64, u64)>,
    /// Job, and a job that waits for it task by task.
    pub twins: OrdSet<(u64, u64)>,
    /// Publications whose session has ended.
    pub orphans: OrdSet<(u64, u32)>,
    /// Jobs that a task has submitted and that have not ended: that task's job and index, job.
    pub children: OrdSet<(u64, u64, u64)>,
    /// Jobs that have not ended, by owner; all of one priority.
    pub open: OrdMap<Arc<str>, ReadyQueue>,
    /// Newest job of each owner. Entries of removed jobs can't be derived, and are in the header of a snapshot.
    pub newest: OrdMap<Arc<str>, u64>,
    /// All settings in use, so that equal ones are shared.
    pub settings: OrdSet<Arc<JobSettings>>,
    /// All requirements in use, so that equal ones are shared.
    pub requirements: OrdSet<Arc<Requirements>>,
    /// Settings of jobs that left the state, to be dropped once no other job uses them.
    left_settings: OrdSet<Arc<JobSettings>>,
    /// The number of changes of settings since unused ones were last dropped.
    replaced_settings: usize,
    /// Bytes of all specs.
    pub spec_bytes: u64,
    /// Each owner's holdings.
    pub owners: Owners,
    pub ledger: Ledger,
}

/// The key of jobs whose tasks are interchangeable for the planner: where one task doesn't fit, none does.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Bucket {
    pub queue: Arc<str>,
    pub requirements: Arc<Requirements>,
    /// The jobs' owner, where one owner may be held up alone: in queues with quotas, and for jobs with outputs.
    pub owner: Option<Arc<str>>,
}

/// A job's place in its queue: priority (negated, so that higher comes first), then number.
pub(crate) type QueuePosition = (i32, u64);

pub(crate) fn turn_of(settings: &JobSettings, id: u64) -> QueuePosition {
    (-settings.priority, id)
}

/// The amounts that one job adds to its owner's holdings. Tasks are counted separately, because they end one by one.
fn one_job(job: &Job) -> Holdings {
    Holdings {
        jobs: 1,
        job_bytes: bytes_of(job),
        ..Holdings::default()
    }
}

impl Indexes {
    /// The bucket of jobs with these settings.
    pub fn bucket(&self, settings: &JobSettings) -> Bucket {
        self.bucket_for(settings, settings.requirements.clone())
    }

    /// The bucket of a job's tasks whose requirements differ from the job's.
    pub fn bucket_for(&self, settings: &JobSettings, requirements: Arc<Requirements>) -> Bucket {
        let owner = (requirements.has_outputs || self.by_owner.contains(&settings.queue))
            .then(|| settings.owner.clone());
        Bucket {
            queue: settings.queue.clone(),
            requirements,
            owner,
        }
    }

    /// Splits a queue's buckets by owner, or merges them. Takes time linear in the queue's waiting jobs.
    pub fn part_by_owner(&mut self, queue: &Arc<str>, parted: bool, jobs: &Jobs) {
        if parted == self.by_owner.contains(queue) {
            return;
        }
        if parted {
            self.by_owner.insert(queue.clone());
        } else {
            self.by_owner.remove(queue);
        }
        let in_it = |bucket: &&Bucket| bucket.queue == *queue;
        let settings = |(_, id): QueuePosition| {
            jobs.get(id)
                .expect("what stands in a line is a job")
                .settings
                .clone()
        };
        let ready: Vec<Bucket> = self.ready.keys().filter(in_it).cloned().collect();
        let ready: Vec<_> = ready
            .into_iter()
            .filter_map(|bucket| self.ready.remove_with_key(&bucket))
            .collect();
        for turn in ready.iter().flat_map(|(_, line)| line.iter()) {
            let bucket = self.bucket(&settings(turn));
            self.ready.entry(bucket).or_default().insert(turn);
        }
        let grown: Vec<Bucket> = self.grown.keys().filter(in_it).cloned().collect();
        let grown: Vec<_> = grown
            .into_iter()
            .filter_map(|bucket| self.grown.remove_with_key(&bucket))
            .collect();
        for (before, line) in grown {
            for (turn, ordinal) in line {
                let bucket = self.bucket_for(&settings(turn), before.requirements.clone());
                self.grown
                    .entry(bucket)
                    .or_default()
                    .insert((turn, ordinal));
            }
        }
    }

    /// Updates an owner's count of unended tasks when a job's count changes from `before` to `now`.
    pub fn count_unended(&mut self, settings: &JobSettings, before: u32, now: u32) {
        if before != now {
            let tasks =
                |tasks: u32| Holdings::of_tasks(tasks.into(), settings.requirements.has_outputs);
            self.owners
                .change(&settings.owner, tasks(before), tasks(now));
        }
    }

    /// Updates an owner's count of unpublished tasks when a job's count changes from `before` to `now`.
    pub fn count_unpublished(&mut self, owner: &Arc<str>, before: u32, now: u32) {
        if before != now {
            let tasks = |tasks: u32| Holdings {
                unpublished: tasks.into(),
                ..Holdings::default()
            };
            self.owners.change(owner, tasks(before), tasks(now));
        }
    }

    /// The shared copy of these settings.
    pub fn intern(&mut self, settings: JobSettings) -> Arc<JobSettings> {
        if let Some(known) = self.settings.get(&settings) {
            return known.clone();
        }
        let settings = Arc::new(settings);
        self.settings.insert(settings.clone());
        settings
    }

    /// Notes that a job has changed its settings. Unused ones are dropped when they may be half of all, so that the cost of a
    /// change stays constant on average.
    pub fn note_replaced_settings(&mut self) {
        self.replaced_settings += 1;
        if self.replaced_settings * 2 > self.settings.len() {
            self.replaced_settings = 0;
            drop_unshared(&mut self.settings);
            drop_unshared(&mut self.requirements);
        }
    }

    /// The shared copy of these requirements.
    pub fn intern_requirements(&mut self, requirements: Requirements) -> Arc<Requirements> {
        if let Some(known) = self.requirements.get(&requirements) {
            return known.clone();
        }
        let requirements = Arc::new(requirements);
        self.requirements.insert(requirements.clone());
        requirements
    }

    /// Puts a task that is queued with more memory into its line, or takes it out.
    pub fn set_grown(&mut self, id: u64, job: &Job, ordinal: u32, memory_mib: u64, queued: bool) {
        let requirements = self.intern_requirements(job.settings.requirements.grown(memory_mib));
        let bucket = self.bucket_for(&job.settings, requirements);
        let turn = turn_of(&job.settings, id);
        if queued {
            self.grown
                .entry(bucket)
                .or_default()
                .insert((turn, ordinal));
        } else {
            let line = self
                .grown
                .get_mut(&bucket)
                .expect("a grown task stands in its line");
            line.remove(&(turn, ordinal));
            if line.is_empty() {
                self.grown.remove(&bucket);
            }
        }
    }

    /// Sets the timers of a job's time limits as they are now.
    pub fn set_deadlines(&mut self, id: u64, job: &mut Job) {
        let due = job.deadlines();
        let Some(extra) = job.extra.as_deref_mut() else {
            return;
        };
        for (at, which) in [(0, 0u8), (1, 1), (2, 2)] {
            if extra.armed[at] != due[at] {
                self.deadlines.extend(due[at].map(|due| (due, id, which)));
                if let Some(before) = extra.armed[at] {
                    self.deadlines.remove(&(before, id, which));
                }
                extra.armed[at] = due[at];
            }
        }
    }

    /// The shared copy of an owner's name.
    pub fn owner(&self, name: &str) -> Arc<str> {
        self.newest
            .get_key_value(name)
            .map_or_else(|| name.into(), |(known, _)| known.clone())
    }

    pub fn set_ready(&mut self, id: u64, job: &mut Job, ready: bool) {
        if (job.indexed.readiness == Readiness::Ready) == ready {
            return;
        }
        job.indexed.readiness = if ready {
            Readiness::Ready
        } else {
            Readiness::Unready
        };
        let bucket = self.bucket(&job.settings);
        let turn = turn_of(&job.settings, id);
        if ready {
            self.ready.entry(bucket).or_default().insert(turn);
        } else {
            let line = self
                .ready
                .get_mut(&bucket)
                .expect("a ready job stands in its bucket");
            line.remove(turn);
            if line.is_empty() {
                self.ready.remove(&bucket);
            }
        }
    }

    /// The jobs that tasks of a job have submitted, and that have not ended.
    pub fn children_of(&self, id: u64) -> impl Iterator<Item = u64> {
        self.children
            .range((id, 0, 0)..(id + 1, 0, 0))
            .map(|(.., child)| *child)
    }

    pub fn set_open(&mut self, id: u64, job: &mut Job, open: bool) {
        if job.indexed.open == open {
            return;
        }
        self.count_footprint(job, job.indexed.footprint, 0);
        job.indexed.open = open;
        if (open || !self.children.is_empty())
            && let Some(parent) =
                proto::parent::of(job.text.spec()).filter(|parent| parent.job_id < id)
        {
            let link = (parent.job_id, parent.index, id);
            if open {
                self.children.insert(link)
            } else {
                self.children.remove(&link)
            };
        }
        self.count_footprint(job, 0, job.indexed.footprint);
        for edge in job.after() {
            if open {
                self.open_dependents.insert((edge.job, id));
            } else {
                self.open_dependents.remove(&(edge.job, id));
            }
        }
        let owner = &job.settings.owner;
        if open {
            self.open.entry(owner.clone()).or_default().insert((0, id));
            self.pauses.insert(id, job);
        } else {
            self.pauses.remove(id, job);
            let jobs = self
                .open
                .get_mut(owner)
                .expect("an open job is among its owner's");
            jobs.remove((0, id));
            if jobs.is_empty() {
                self.open.remove(owner);
            }
        }
    }

    /// Forgets a job that has ended.
    pub fn remove_job(&mut self, id: u64, job: &Job) {
        self.spec_bytes -= job.text.spec().len() as u64;
        self.owners.take(&job.settings.owner, one_job(job));
        self.count_footprint(job, job.indexed.footprint, 0);
        self.release_settings(&job.settings);
        for edge in job.after() {
            self.dependents.remove(&(edge.job, id));
            if edge.is_by_task() {
                self.twins.remove(&(edge.job, id));
            }
        }
        self.left_settings.insert(job.settings.clone());
    }

    /// Drops the settings and requirements of departed jobs that only these tables refer to. Values that a snapshot still
    /// refers to are checked again on the next call.
    pub fn drop_unused_settings(&mut self) {
        let unused: Vec<_> = self
            .left_settings
            .iter()
            .filter(|settings| Arc::strong_count(settings) == 2)
            .cloned()
            .collect();
        unused
            .into_iter()
            .for_each(|settings| self.drop_if_unused(settings));
    }

    /// Drops the settings of one job that has left, unless another job or a snapshot has them.
    pub fn drop_if_unused(&mut self, settings: Arc<JobSettings>) {
        // Three references remain when unused: the two tables and the argument.
        if Arc::strong_count(&settings) == 3 {
            self.left_settings.remove(&settings);
            self.settings.remove(&settings);
            // Two references remain when unused: the table and these settings.
            if Arc::strong_count(&settings.requirements) == 2 {
                self.requirements.remove(&settings.requirements);
            }
        }
    }

    /// Indexes a job, at its submit or when a snapshot is read.
    pub fn add_job(&mut self, id: u64, job: &Job) {
        self.spec_bytes += job.text.spec().len() as u64;
        self.owners.add(&job.settings.owner, one_job(job));
        self.use_settings(&job.settings);
        let newest = self.newest.entry(job.settings.owner.clone()).or_default();
        *newest = id.max(*newest);
        for edge in job.after() {
            self.dependents.insert((edge.job, id));
            if edge.is_by_task() {
                self.twins.insert((edge.job, id));
            }
        }
        for (ordinal, record) in &job.records {
            match &record.phase {
                Phase::Backoff { until_ms } => {
                    self.timers.insert((*until_ms, id, *ordinal));
                }
                Phase::Publishing(publication) if publication.assigned.is_none() => {
                    self.orphans.insert((id, *ordinal));
                }
                Phase::Pending if record.memory_mib > 0 => {
                    self.set_grown(id, job, *ordinal, record.memory_mib, true)
                }
                Phase::Publishing(_) | Phase::Pending | Phase::Leased(_) | Phase::Ended(_) => {}
            }
        }
    }
}

fn drop_unshared<T: Ord>(table: &mut OrdSet<Arc<T>>) {
    let unused: Vec<_> = table
        .iter()
        .filter(|value| Arc::strong_count(value) == 1)
        .cloned()
        .collect();
    for value in unused {
        table.remove(&value);
    }
}

#[cfg(test)]
mod tests {
    use proto::internal::JobSubmission;

    use super::*;
    use crate::job::HasJobTerms;

    #[test]
    fn settings_that_a_job_has_replaced_do_not_pile_up() {
        let mut indexes = Indexes::default();
        for priority in 0..1_000 {
            let asked = JobSubmission {
                priority,
                ..JobSubmission::default()
            };
            let _present = indexes.intern(asked.settings(
                "ann".into(),
                "default".into(),
                asked.requirements().into(),
            ));
            indexes.note_replaced_settings();
            assert!((1..=3).contains(&indexes.settings.len()));
        }
    }
}
