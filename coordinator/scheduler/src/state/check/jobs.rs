//! The invariants of one job and its tasks' records, and the job's part of the recomputed totals.

use std::sync::Arc;

use proto::v1::IndexRange;

use super::{RecomputedTotals, Violation, equal, holds};
use crate::{
    State,
    job::{Counts, Job, Lease, Phase, Record, TaskPhase},
    limits,
    retention::{
        history::{kept_bytes, time_of_end},
        memory::footprint,
        owners::bytes_of,
    },
    sharing::queue::Load,
    state::indexes::turn_of,
};

impl State {
    /// Checks a job, and adds it to the totals.
    pub(super) fn check_job(
        &self,
        id: u64,
        job: &Job,
        census: &mut RecomputedTotals,
    ) -> Result<(), Violation> {
        check_counts(id, job)?;
        for (ordinal, record) in &job.records {
            check_record(id, job, *ordinal, record)?;
        }
        check_counts_of_records(job)?;
        check_dependencies(id, job)?;

        for (ordinal, record) in &job.records {
            census.add_record(self, id, job, *ordinal, record);
        }
        census.add_to_indexes(self, id, job);
        census.add_amounts(job);
        census.add_memory(self, id, job);
        Ok(())
    }
}

/// Checks a job's counts against its tasks' places, its indexes and its groups of failures.
fn check_counts(id: u64, job: &Job) -> Result<(), Violation> {
    let counts = &job.counts;
    let size = job.tasks.count();
    equal("a job's counts add up to its size", &counts.total(), &size)?;

    let places = job.tasks.census();
    let by_counts = [
        counts.pending,
        counts.backoff + counts.grown + counts.active(),
        counts.succeeded,
        counts.failed,
        counts.cancelled,
        counts.skipped,
        counts.blocked,
    ];
    let detail = || format!("job {id}: {places:?}: {counts:?}");
    holds(
        "counts agree with the tasks' places",
        places == by_counts,
        detail,
    )?;

    let has_end_time = job.ended_ms.get().is_some();
    equal(
        "a job has an end time exactly when it has ended",
        &has_end_time,
        &job.ended(),
    )?;

    let indexes: u64 = job.ranges().iter().map(IndexRange::count).sum();
    equal(
        "a job has a task for each index",
        &indexes,
        &u64::from(size),
    )?;

    let grouped: u32 = job.failures().map_or(0, |failures| {
        failures.groups.values().map(|group| group.count).sum()
    });
    equal("every failed task is in a group", &grouped, &counts.failed)
}

fn check_record(id: u64, job: &Job, ordinal: u32, record: &Record) -> Result<(), Violation> {
    let place = job.tasks.place(ordinal);
    let newest = job.tasks.newest_attempt(ordinal);
    let which = || {
        format!("task {id}/{ordinal}: {record:?}, place {place:?}, newest end of attempt {newest}")
    };

    let is_numbered = (1..=job.highest_attempt).contains(&record.attempt);
    holds("attempt numbers rise", is_numbered, which)?;

    let is_in_line = matches!(record.phase, Phase::Pending) && record.memory_mib == 0;
    let expected = if is_in_line {
        TaskPhase::Pending
    } else {
        TaskPhase::Active
    };
    holds("records agree with places", place == expected, which)?;

    let is_within_budgets = u32::from(record.failures) <= job.settings.retries
        && record.lost <= limits::INFRASTRUCTURE_ATTEMPTS
        && record.requeues <= limits::REQUEUES;
    holds(
        "attempts are within their budgets",
        is_within_budgets,
        which,
    )?;

    let is_open = record.attempt > newest;
    match &record.phase {
        Phase::Leased(lease) => {
            holds("a leased attempt has not ended", is_open, which)?;

            let is_first_lease = || job.facts(ordinal).iter().all(|one| one.session == 0);
            let may_be_leased = !job.settings.at_most_once || (!lease.ahead && is_first_lease());
            holds(
                "a task to run at most once is neither leased ahead nor twice",
                may_be_leased,
                which,
            )
        }
        Phase::Publishing(_) => holds("a publishing attempt has not ended", is_open, which),
        Phase::Pending | Phase::Backoff { .. } | Phase::Ended(_) => Ok(()),
    }
}

/// Recounts the tasks that have a record.
fn check_counts_of_records(job: &Job) -> Result<(), Violation> {
    let mut recounted = Counts::default();
    for record in job.records.values() {
        match &record.phase {
            Phase::Pending if record.memory_mib > 0 => recounted.grown += 1,
            Phase::Pending => {}
            Phase::Backoff { .. } => recounted.backoff += 1,
            Phase::Leased(lease) if lease.start_ms.is_none() => recounted.leased += 1,
            Phase::Leased(_) | Phase::Ended(_) => recounted.running += 1,
            Phase::Publishing(_) => recounted.publishing += 1,
        }
    }

    let with_records = |counts: &Counts| {
        [
            counts.backoff,
            counts.leased,
            counts.running,
            counts.publishing,
            counts.grown,
        ]
    };
    equal(
        "counts agree with records",
        &with_records(&recounted),
        &with_records(&job.counts),
    )
}

fn check_dependencies(id: u64, job: &Job) -> Result<(), Violation> {
    let counts = &job.counts;
    let at = |what: &str| format!("job {id}: {what}: {counts:?}");

    for edge in job.after() {
        holds("a job waits for older ones", edge.job < id, || {
            format!("job {id} waits for {}", edge.job)
        })?;
    }

    holds(
        "only tasks with twins wait for them",
        job.waits_by_task() || counts.blocked == 0,
        || at("blocked"),
    )?;
    holds(
        "no child runs before its parents",
        job.released || counts.active() == 0,
        || at("not released"),
    )?;

    let is_delayed = job.not_before_ms().is_some();
    let are_edges_met = job.after().iter().all(|edge| edge.met || edge.is_by_task());
    let should_be_released = !is_delayed && are_edges_met;
    holds(
        "a job is released when all it waits for is met",
        job.released == should_be_released,
        || at("released"),
    )
}

impl RecomputedTotals {
    fn add_record(&mut self, state: &State, id: u64, job: &Job, ordinal: u32, record: &Record) {
        match &record.phase {
            Phase::Pending if record.memory_mib > 0 => {
                let requirements = Arc::new(job.settings.requirements.grown(record.memory_mib));
                let bucket = state.indexes.bucket_for(&job.settings, requirements);
                let line = self.grown.entry(bucket).or_default();
                line.insert((turn_of(&job.settings, id), ordinal));
            }
            Phase::Backoff { until_ms } => {
                self.timers.insert((*until_ms, id, ordinal));
            }
            Phase::Leased(lease) => self.add_lease(id, job, ordinal, lease),
            Phase::Publishing(publication) => {
                let publications = match publication.assigned {
                    Some((session, _)) => {
                        &mut self.sessions.entry(session).or_default().publications
                    }
                    None => &mut self.orphans,
                };
                publications.insert((id, ordinal));
            }
            Phase::Pending | Phase::Ended(_) => {}
        }
    }

    fn add_lease(&mut self, id: u64, job: &Job, ordinal: u32, lease: &Lease) {
        let shape = lease.shape(job.settings.shape());
        self.load_mut(job).lease(&shape, lease.ahead);

        let session = self.sessions.entry(lease.session).or_default();
        session.leases.insert((id, ordinal));
        if lease.ahead {
            session.ahead.insert((lease.granted_index, id, ordinal));
        } else {
            session.used.add(&shape);
        }

        if lease.has_exited {
            session.exited.insert((id, ordinal));
            return;
        }
        for (name, count) in &job.settings.requirements.licenses {
            let in_use = self.licenses.entry((&**name).into()).or_default();
            *in_use += u64::from(*count);
        }
    }

    /// The load of a job's owner in its queue.
    fn load_mut(&mut self, job: &Job) -> &mut Load {
        let key = (job.settings.queue.clone(), job.settings.owner.clone());
        self.loads.entry(key).or_default()
    }

    /// Lists a job wherever an index should have it.
    fn add_to_indexes(&mut self, state: &State, id: u64, job: &Job) {
        for (due, which) in job.deadlines().into_iter().zip(0u8..) {
            self.deadlines.extend(due.map(|due| (due, id, which)));
        }

        for edge in job.after() {
            self.dependents.insert((edge.job, id));
            if edge.is_by_task() {
                self.twins.insert((edge.job, id));
            }
        }

        if job.ready() {
            let bucket = state.indexes.bucket(&job.settings);
            let line = self.ready.entry(bucket).or_default();
            line.insert(turn_of(&job.settings, id));
        }
        if let Some(ended_ms) = time_of_end(state.rules, job) {
            self.ended.insert((ended_ms, id), kept_bytes(job));
        }

        let owner = &job.settings.owner;
        if !job.ended() {
            self.open_by_owner.insert((owner.clone(), id));
            self.pauses.insert(id, job);
        }
        let newest = self.newest.entry(owner.clone()).or_default();
        *newest = id.max(*newest);
    }

    /// Adds a job's tasks, bytes and blobs to the sums of the grid, its queue and its owner.
    fn add_amounts(&mut self, job: &Job) {
        let unended = u64::from(job.counts.unended());
        let unpublished = u64::from(job.counts.publishing);

        self.jobs += 1;
        self.unended += unended;
        self.unpublished += unpublished;
        self.spec_bytes += job.text.spec().len() as u64;
        self.load_mut(job).queued += u64::from(job.counts.queued());

        let owner = self.owners.entry(job.settings.owner.clone()).or_default();
        owner.jobs += 1;
        owner.tasks += unended;
        owner.unpublished += unpublished;
        owner.job_bytes += bytes_of(job);
        if job.settings.requirements.has_outputs {
            owner.output_tasks += unended;
        }

        for hash in job.extra.as_deref().map_or(&[][..], |extra| &extra.blobs) {
            *self.blob_uses.entry(*hash).or_default() += 1;
        }
    }

    /// Adds a job's memory, which counts against its owner until it ends. Shared settings count once.
    fn add_memory(&mut self, state: &State, id: u64, job: &Job) {
        let bytes = footprint::of_job(job);
        let owner = self.owners.entry(job.settings.owner.clone()).or_default();

        if job.ended() {
            self.ended_bytes += bytes;
        } else {
            owner.memory_bytes += bytes;
        }
        if state.history.is_written(id) {
            self.written_bytes += bytes;
        }

        let are_settings_new = self.settings.insert(job.settings.clone());
        if are_settings_new {
            owner.memory_bytes += footprint::of_settings(&job.settings);
        }
    }
}
