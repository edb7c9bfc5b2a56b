//! Applies the grants that the leader planned, revalidating each task. Stale grants are skipped.

use proto::{
    internal::{GrantRun, GrantTasks},
    v1::AttemptKey,
};

use super::Transition;
use crate::{
    Event, Feature, Outcome, Rejection, State,
    job::{Job, Lease, Phase, Record, TaskPhase},
    limits,
    resources::{
        licenses::Licenses,
        requirements::{Requirements, UnmetRequirement},
        session::Session,
        shape::Shape,
    },
    sharing::queue::Queue,
    state::indexes::Indexes,
};

impl State {
    pub(crate) fn admit_grants(&self, grants: &GrantTasks) -> Result<(), Rejection> {
        let tasks: u64 = grants
            .runs
            .iter()
            .map(|run| run.tasks.map_or(0, |tasks| u64::from(tasks.count)))
            .sum();
        Rejection::at_most(
            "runs",
            tasks,
            limits::GRANTS_IN_AN_ENTRY as u64,
            "the entry grants {} tasks",
        )
    }
}

impl Transition<'_> {
    pub fn grant(&mut self, grants: &GrantTasks) -> Outcome {
        let mut granted = 0;
        for run in &grants.runs {
            if self.state.nodes_of(run.job_id) > 0 {
                continue;
            }
            granted += self.grant_run(run);
            if granted > 0 {
                // A job at its `max_running`, or without queued tasks, leaves the ready index before the next run.
                self.settle();
            }
        }
        Outcome::Count(granted)
    }

    pub(super) fn grant_run(&mut self, run: &GrantRun) -> u32 {
        let Some(range) = &run.tasks else { return 0 };
        let held_up = |job: &Job| {
            job.settings.requirements.has_outputs
                && self.state.holds_up_outputs(&job.settings.owner)
        };
        if self
            .state
            .jobs
            .get(run.job_id)
            .is_none_or(|job| !job.startable() || held_up(job))
        {
            return 0;
        }
        let binds_queues = self.state.has(Feature::QueueWorkers);
        let State {
            jobs,
            sessions,
            queues,
            licenses,
            indexes,
            index,
            time_ms,
            wall_ms,
            half_life_ms,
            ..
        } = &mut *self.state;
        let Some(session) = sessions
            .get_mut(&run.session)
            .filter(|session| session.accepts())
        else {
            return 0;
        };
        let job = jobs.get_mut(run.job_id).expect("it was found");
        let queue = queues
            .get_mut(&job.settings.queue)
            .expect("a job's queue exists");
        let requirements = job.settings.requirements.clone();
        let unmet = requirements
            .unmet(&session.descriptor)
            .filter(|unmet| match unmet {
                UnmetRequirement::Constraint(_) => true,
                UnmetRequirement::Queue => binds_queues,
                UnmetRequirement::OldWorker => false,
            });
        if unmet.is_some() || run.alternative as usize >= requirements.shapes.len() {
            return 0;
        }
        if queue.paused {
            return 0;
        }
        queue.count_usage(*time_ms, *half_life_ms);
        let mut granting = Granting {
            id: run.job_id,
            requirements: &requirements,
            alternative: run.alternative as usize,
            licenses,
            indexes,
            now_ms: *time_ms,
            job,
            session_id: run.session,
            session,
            queue,
            may_be_ahead: run.ahead,
            index: *index,
            wall_ms: *wall_ms,
            events: &mut self.events,
        };
        let runs = granting.grant(range.first, range.first.saturating_add(range.count));
        let mut total = 0;
        for (first, count) in runs {
            self.touch_range(run.job_id, first, count);
            total += count;
        }
        total
    }
}

/// The state that one run of grants looks at or changes.
struct Granting<'a> {
    id: u64,
    requirements: &'a Requirements,
    alternative: usize,
    licenses: &'a mut Licenses,
    indexes: &'a mut Indexes,
    now_ms: u64,
    job: &'a mut Job,
    session_id: u64,
    session: &'a mut Session,
    queue: &'a mut Queue,
    may_be_ahead: bool,
    index: u64,
    wall_ms: i64,
    events: &'a mut Vec<Event>,
}

impl Granting<'_> {
    /// Grants the queued tasks of `first..end` while there is room; returns the granted runs as (first, count).
    fn grant(&mut self, first: u32, end: u32) -> Vec<(u32, u32)> {
        let end = end.min(self.job.tasks.count());
        let shape = self.requirements.shapes[self.alternative];
        let mut granted = Vec::new();
        if let Some(memory_mib) = self.grown_at(first) {
            let shape = Shape {
                memory_mib: shape.memory_mib.max(memory_mib),
                ..shape
            };
            if self.grant_one(first, &shape) {
                self.indexes
                    .set_grown(self.id, self.job, first, memory_mib, false);
                granted.push((first, 1));
            }
            return granted;
        }
        let mut at = first;
        while let Some((run, count)) = self
            .job
            .tasks
            .next(at, TaskPhase::Pending)
            .filter(|(run, _)| *run < end)
        {
            let stop = end.min(run + count);
            let mut ordinal = run;
            while ordinal < stop && self.grant_one(ordinal, &shape) {
                ordinal += 1;
            }
            if ordinal > run {
                self.job.tasks.fill(run, ordinal, TaskPhase::Active);
                granted.push((run, ordinal - run));
            }
            if ordinal < stop {
                break;
            }
            at = stop;
        }
        self.job.tasks.raise_low();
        granted
    }

    /// The memory in MiB of a queued task whose request has grown beyond its job's.
    fn grown_at(&self, ordinal: u32) -> Option<u64> {
        let record = self.job.records.get(&ordinal)?;
        (matches!(record.phase, Phase::Pending) && record.memory_mib > 0)
            .then_some(record.memory_mib)
    }

    /// Grants one task; returns false if the job, queue, quota, licenses or worker have no room for it.
    fn grant_one(&mut self, ordinal: u32, shape: &Shape) -> bool {
        let job = &mut *self.job;
        let session = &mut *self.session;
        let queue = &mut *self.queue;
        let owner = &job.settings.owner;
        if job.remaining_capacity() == 0 || queue.remaining_capacity(&queue.load, shape) == 0 {
            return false;
        }
        if !queue.quotas.is_empty()
            && queue
                .quotas
                .remaining_capacity(owner, &queue.load_of(owner), shape)
                == 0
        {
            return false;
        }
        if self
            .licenses
            .remaining_capacity(&self.requirements.licenses)
            == 0
        {
            return false;
        }
        let fits = shape.fits(&session.capacity_for(self.id));
        // A task that needs a license isn't granted ahead: it would hold the license without running.
        let may_wait = !job.settings.at_most_once
            && self.requirements.licenses.is_empty()
            && session.claims.is_empty();
        let ahead_allowed =
            self.may_be_ahead && may_wait && session.holds.ahead.len() < limits::AHEAD;
        if !fits && !ahead_allowed {
            return false;
        }
        let attempt = job.attempt_of(ordinal) + 1;
        let lease = Lease {
            session: self.session_id,
            granted_index: self.index,
            granted_wall_ms: self.wall_ms,
            granted_ms: self.now_ms,
            start_delay_ms: 0,
            revision: job.revision(),
            kill: None,
            start_ms: None,
            image: None,
            ahead: !fits,
            pinned: (shape != self.requirements.shape()).then(|| Box::new(*shape)),
        };
        let resources = lease.pinned.as_deref().map(|shape| (*shape).into());
        let grown = job
            .records
            .get(&ordinal)
            .is_some_and(|record| record.memory_mib > 0);
        match job.records.get_mut(&ordinal) {
            Some(record) => (record.attempt, record.phase) = (attempt, Phase::Leased(lease)),
            None => {
                let record = Record {
                    attempt,
                    failures: 0,
                    lost: 0,
                    requeues: 0,
                    evictions: 0,
                    eviction: None,
                    memory_mib: 0,
                    phase: Phase::Leased(lease),
                };
                job.records.insert(ordinal, record);
            }
        }
        *(if grown {
            &mut job.counts.grown
        } else {
            &mut job.counts.pending
        }) -= 1;
        job.counts.leased += 1;
        self.licenses.take(&self.requirements.licenses);
        self.queue
            .reservation
            .take_if(|kept| kept.job == self.id && kept.sessions.contains(&self.session_id));
        job.highest_attempt = job.highest_attempt.max(attempt);
        session.holds.leases.insert((self.id, ordinal));
        self.queue
            .count(&job.settings.owner, |load| load.lease(shape, !fits));
        if fits {
            session.holds.used.add(shape);
            session.use_claim(self.id, shape);
        } else {
            session.holds.ahead.insert((self.index, self.id, ordinal));
        }
        let key = AttemptKey {
            job_id: self.id,
            ordinal,
            attempt,
        };
        self.events.push(Event::Granted {
            session: self.session_id,
            key,
            ahead: !fits,
            resources,
        });
        true
    }
}
