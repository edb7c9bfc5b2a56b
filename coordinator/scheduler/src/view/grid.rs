//! Queues, workers, sessions and blobs, as the rest of the grid sees them.

use std::sync::Arc;

use bytes::Bytes;
use proto::v1::{self, AttemptKey, Manifest, WorkerState};

use super::{Instruction, SessionView, timestamp};
use crate::{
    Memory, State,
    job::Phase,
    resources::{
        licenses::License,
        session::Session,
        shape::{Resource, Shape},
    },
    sharing::{
        queue::{DEFAULT, Queue},
        usage::memory_ms,
    },
    submission::blobs::Hash,
};

/// The outstanding work of the whole grid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Backlog {
    /// Jobs that have not ended.
    pub unended_jobs: u64,
    /// Tasks that wait, for whatever reason.
    pub queued_tasks: u64,
    /// Tasks that a worker has, running or about to.
    pub leased_tasks: u64,
    /// Tasks whose outputs are being published.
    pub unpublished_outputs: u64,
    /// Ends that wait in each outbox, by the destination's number.
    pub unsent_ends: [u64; v1::Destination::ALL.len()],
    /// Ends that found each outbox full, ever.
    pub dropped_ends: [u64; v1::Destination::ALL.len()],
    /// Attempts that were evicted, in the queues that exist.
    pub evictions: u64,
    /// The CPU time that they lost.
    pub lost_cpu_ms: u64,
    /// The memory that the work takes.
    pub memory: Memory,
}

impl State {
    /// One queue.
    pub fn queue(&self, name: &str) -> Option<v1::Queue> {
        let queue = self.queues.get(name)?;
        Some(queue_view(name, queue, self, &self.capacity()))
    }

    /// All queues, by name.
    pub fn queues(&self) -> Vec<v1::Queue> {
        let capacity = self.capacity();
        self.queues
            .iter()
            .map(|(name, queue)| queue_view(name, queue, self, &capacity))
            .collect()
    }

    /// An owner's limit of submits a second in a queue; zero: no limit.
    pub fn max_submits(&self, queue: &str, owner: &str) -> u32 {
        let queue = if queue.is_empty() { DEFAULT } else { queue };
        self.queues
            .get(queue)
            .map_or(0, |queue| queue.quotas.of(owner).max_submits)
    }

    /// The load of each owner who has any in a queue, by name.
    pub fn uses_of(&self, queue: &str) -> impl Iterator<Item = v1::QueueUse> + '_ {
        let owners = self
            .queues
            .get(queue)
            .into_iter()
            .flat_map(|queue| &queue.owners);
        owners.map(|(owner, load)| v1::QueueUse {
            owner: owner.to_string(),
            queued: load.shown_queued(),
            running: load.shown_running(),
            cpu_milli: load.used.cpu_milli,
            memory_mib: load.used.memory_mib,
            gpus: load.used.gpus.into(),
        })
    }

    /// The half-life of fair-share usage, in milliseconds of log time.
    pub fn half_life_ms(&self) -> u64 {
        self.half_life_ms
    }

    /// One license.
    pub fn license(&self, name: &str) -> Option<v1::License> {
        self.licenses.by_name.get_key_value(name).map(license_view)
    }

    /// All licenses, by name.
    pub fn licenses(&self) -> Vec<v1::License> {
        self.licenses.by_name.iter().map(license_view).collect()
    }

    /// The outstanding work of the whole grid.
    pub fn backlog(&self) -> Backlog {
        let loads = || self.queues.values().map(|queue| queue.load);
        Backlog {
            unended_jobs: self
                .indexes
                .open
                .values()
                .map(|jobs| jobs.len() as u64)
                .sum(),
            queued_tasks: loads().map(|load| load.queued).sum(),
            leased_tasks: loads().map(|load| load.running).sum(),
            unpublished_outputs: self.indexes.owners.all.unpublished,
            memory: self.memory(),
            unsent_ends: self.outboxes.waiting(),
            dropped_ends: self.outboxes.dropped(),
            evictions: self
                .queues
                .values()
                .map(|queue| queue.losses.evictions)
                .sum(),
            lost_cpu_ms: self
                .queues
                .values()
                .map(|queue| queue.losses.cpu_ms)
                .fold(0, u64::saturating_add),
        }
    }

    /// The wall clock at the submit of the oldest job that has tasks ready to start. Jobs that are held, wait for other jobs
    /// or are in a paused queue don't count. Takes time for each bucket and priority, not for each job.
    pub fn oldest_waiting_ms(&self) -> Option<i64> {
        self.oldest_waiting_in(|_| true)
    }

    /// [`Self::oldest_waiting_ms`] for some queues.
    pub(super) fn oldest_waiting_in(&self, is_chosen: impl Fn(&str) -> bool) -> Option<i64> {
        let is_served = |queue: &str| {
            is_chosen(queue) && self.queues.get(queue).is_some_and(|queue| !queue.paused)
        };
        let ready = self
            .indexes
            .ready
            .iter()
            .filter(|(bucket, _)| is_served(&bucket.queue));
        let grown = self
            .indexes
            .grown
            .iter()
            .filter(|(bucket, _)| is_served(&bucket.queue));
        // Within one priority the oldest job comes first.
        let next_priority = |(priority, _): &(i32, u64)| Some((priority.checked_add(1)?, 0_u64));
        let ready = ready.flat_map(|(_, line)| {
            std::iter::successors(line.get_min(), move |turn| {
                line.get_next(next_priority(turn)?)
            })
        });
        let grown = grown.flat_map(|(_, tasks)| {
            let next = move |turn: &(i32, u64)| Some(tasks.get_next(&(next_priority(turn)?, 0))?.0);
            std::iter::successors(tasks.get_min().map(|(turn, _)| *turn), next)
        });
        let oldest = ready.chain(grown).map(|(_, job)| job).min()?;
        self.jobs.get(oldest).map(|job| job.created_ms)
    }

    /// The total capacity of all workers.
    pub(crate) fn capacity(&self) -> Shape {
        let mut total = Shape::default();
        for session in self.sessions.values() {
            total.add(&session.descriptor.capacity);
        }
        total
    }

    /// One worker.
    pub fn worker(&self, name: &str) -> Option<v1::Worker> {
        let (id, session) = self.sessions.of_worker(name)?;
        Some(self.with_pauses(worker_view(id, session)))
    }

    /// At most `most` workers whose names sort after `behind`, by name.
    pub fn workers(&self, behind: &str, most: usize) -> Vec<v1::Worker> {
        let sessions = self.sessions.named_after(behind).take(most);
        sessions
            .map(|(id, session)| self.with_pauses(worker_view(id, session)))
            .collect()
    }

    /// All sessions that live, by number.
    pub fn sessions(&self) -> impl ExactSizeIterator<Item = SessionView> + '_ {
        self.sessions
            .iter()
            .map(|(id, session)| session_view(*id, session))
    }

    /// One session, if it lives.
    pub fn session(&self, id: u64) -> Option<SessionView> {
        self.sessions
            .get(&id)
            .map(|session| session_view(id, session))
    }

    /// Whether a session lives, and its worker has a label.
    pub fn session_has_label(&self, id: u64, label: &str) -> bool {
        let session = self.sessions.get(&id);
        session.is_some_and(|session| session.descriptor.labels.contains_key(label))
    }

    /// A session's current instructions: its leases, those among them that are to be stopped, and its publications. By
    /// job and task; the grant of an attempt stands before its kill.
    pub fn instructions_of(&self, session: u64) -> Vec<Instruction> {
        let Some(session) = self.sessions.get(&session) else {
            return Vec::new();
        };
        let mut instructions = Vec::with_capacity(session.holds.leases().len());
        for (job_id, ordinal) in session
            .holds
            .leases()
            .iter()
            .chain(session.holds.publications())
        {
            let Some(record) = self
                .jobs
                .get(*job_id)
                .and_then(|job| job.records.get(ordinal))
            else {
                continue;
            };
            let key = AttemptKey {
                job_id: *job_id,
                ordinal: *ordinal,
                attempt: record.attempt,
            };
            match &record.phase {
                Phase::Leased(lease) => {
                    let granted_index = lease.granted_index;
                    let resources = lease.pinned.as_deref().map(|shape| (*shape).into());
                    instructions.push(Instruction::Grant {
                        key,
                        granted_index,
                        ahead: lease.ahead,
                        resources,
                    });
                    if let Some(kill) = lease.kill {
                        instructions.push(Instruction::Kill {
                            key,
                            cause: kill.cause,
                            index: kill.index,
                        });
                    }
                }
                Phase::Publishing(publication) => {
                    let Some((_, index)) = publication.assigned else {
                        continue;
                    };
                    let manifest = Manifest::decode(publication.manifest.clone())
                        .expect("this state encoded it");
                    instructions.push(Instruction::Publish {
                        key,
                        manifest,
                        index,
                    });
                }
                Phase::Pending | Phase::Backoff { .. } | Phase::Ended(_) => {}
            }
        }
        instructions
    }

    /// The manifest of an attempt's publication, if that is assigned to this session.
    pub fn publication(&self, session: u64, key: &AttemptKey) -> Option<Manifest> {
        let record = self
            .jobs
            .get(key.job_id)?
            .records
            .get(&key.ordinal)
            .filter(|one| one.attempt == key.attempt)?;
        let publication = record.publication()?;
        publication
            .assigned
            .filter(|(assigned, _)| *assigned == session)?;
        Some(Manifest::decode(publication.manifest.clone()).expect("this state encoded it"))
    }

    /// Whether a session holds an attempt: leased, being stopped, or to be published by it.
    pub fn holds(&self, session: u64, key: &AttemptKey) -> bool {
        let Some(record) = self
            .jobs
            .get(key.job_id)
            .and_then(|job| job.records.get(&key.ordinal))
        else {
            return false;
        };
        record.attempt == key.attempt
            && match &record.phase {
                Phase::Leased(lease) => lease.session == session,
                Phase::Publishing(publication) => publication
                    .assigned
                    .is_some_and(|(assigned, _)| assigned == session),
                Phase::Pending | Phase::Backoff { .. } | Phase::Ended(_) => false,
            }
    }

    /// The jobs of which a worker's session holds attempts or publications, by number.
    pub fn jobs_held_by(&self, worker: &str) -> Vec<u64> {
        let session = self.sessions.of_worker(worker);
        let held = session.into_iter().flat_map(|(_, session)| {
            session
                .holds
                .leases()
                .iter()
                .chain(session.holds.publications())
        });
        let mut jobs: Vec<u64> = held.map(|(job, _)| *job).collect();
        jobs.sort_unstable();
        jobs.dedup();
        jobs
    }

    /// Whether a job refers to the blob of this BLAKE3.
    pub fn refers_to(&self, job: u64, hash: &[u8]) -> bool {
        let extra = self.jobs.get(job).and_then(|job| job.extra.as_deref());
        extra.is_some_and(|extra| extra.blobs.iter().any(|blob| blob == hash))
    }

    /// The owner of the job of an attempt, if the worker of that name holds its lease now.
    pub fn owner_leased_to(&self, worker: &str, key: &AttemptKey) -> Option<&str> {
        let session = self.sessions.id_of(worker)?;
        let job = self.jobs.get(key.job_id)?;
        let lease = job
            .records
            .get(&key.ordinal)
            .filter(|record| record.attempt == key.attempt)?
            .lease()?;
        (lease.session == session).then_some(&*job.settings.owner)
    }

    /// A blob, by its BLAKE3.
    pub fn blob(&self, hash: &[u8]) -> Option<Bytes> {
        self.blobs
            .stored
            .get(&Hash::try_from(hash).ok()?)
            .map(|blob| blob.data.clone())
    }
}

fn license_view((name, license): (&Arc<str>, &License)) -> v1::License {
    v1::License {
        name: name.to_string(),
        total: license.total,
        used: license.used,
    }
}

fn session_view(id: u64, session: &Session) -> SessionView {
    SessionView {
        id,
        worker: session.descriptor.worker.to_string(),
        silent_since_ms: session.silent_since_ms,
        draining: !session.accepts(),
        on_machine: session.descriptor.machine.is_some(),
        full_disk: session.full_disk.clone(),
        gpu_fault: session.descriptor.gpu_fault.clone(),
        faults: session.descriptor.faults.clone(),
        rival: session.rival.clone(),
        applied_sequence: session.applied_sequence,
    }
}

fn queue_view(name: &str, queue: &Queue, state: &State, capacity: &Shape) -> v1::Queue {
    let usage = queue
        .usage
        .until(state.time_ms, &queue.load.used, state.half_life_ms);
    let memory_ms = memory_ms(state.half_life_ms).max(1);
    let used_of_late = |resource: Resource| match capacity.amount(resource) {
        0 => 0.0,
        all => usage.amount(resource) as f64 / memory_ms as f64 / all as f64,
    };
    let share = |resource: Resource| match capacity.amount(resource) {
        0 => 0.0,
        all => queue.load.used.amount(resource) as f64 / all as f64,
    };
    let reservations = state.reservations();
    let waits = |id| {
        state
            .jobs
            .get(id)
            .is_some_and(|job| *job.settings.queue == *name && !job.ended())
    };
    let kept = reservations.iter().find(|one| waits(one.job_id));
    let workers: Vec<String> = kept
        .iter()
        .flat_map(|kept| &kept.sessions)
        .map(|session| state.worker_of(*session))
        .collect();
    v1::Queue {
        name: name.to_owned(),
        weight: queue.weight,
        paused: queue.paused,
        draining: queue.draining,
        guarantee: Some(queue.guarantee),
        placement: queue.placement as i32,
        reserved_job: kept.map_or(0, |kept| kept.job_id),
        patience: Some(super::duration(queue.patience_ms())),
        reserved_on: workers.join(", "),
        usage: Resource::ALL
            .into_iter()
            .map(used_of_late)
            .fold(0.0, f64::max),
        limits: Some(queue.limits),
        queued: queue.load.shown_queued(),
        running: queue.load.shown_running(),
        share: Resource::ALL.into_iter().map(share).fold(0.0, f64::max),
        quotas: queue.quotas.view(),
        uses: Vec::new(),
        preemption: Some(queue.policy.into()),
        evictions: queue.losses.evictions,
        lost_cpu_seconds: queue.losses.cpu_ms as f64 / 1e3,
    }
}

/// A worker's state, and the reason for it.
pub(super) fn condition(session: &Session) -> (WorkerState, Option<&Arc<str>>) {
    let descriptor = &session.descriptor;
    let idle = session.holds.is_empty();
    let quarantined = session.health.quarantined.as_ref();
    let (state, reason) = match (
        &session.draining,
        quarantined,
        &session.cordoned,
        &session.full_disk,
    ) {
        (Some(reason), ..) if idle => (WorkerState::Drained, Some(reason)),
        (Some(reason), ..) => (WorkerState::Draining, Some(reason)),
        (None, Some(reason), ..) => (WorkerState::Quarantined, Some(reason)),
        (None, None, Some(reason), _) => (WorkerState::Cordoned, Some(reason)),
        (None, None, None, Some(reason)) if &**reason == proto::legacy::OLD_KEEPER => {
            (WorkerState::Draining, Some(reason))
        }
        (None, None, None, Some(reason)) => (WorkerState::DiskFull, Some(reason)),
        (None, None, None, None) if descriptor.unhealthy_reason().is_some() => {
            (WorkerState::Unhealthy, descriptor.gpu_fault.as_ref())
        }
        (None, None, None, None) => match &descriptor.gpu_fault {
            Some(fault) => (WorkerState::GpuFault, Some(fault)),
            None => (WorkerState::Ready, None),
        },
    };

    if session.silent_since_ms.is_some() {
        return (WorkerState::Silent, reason);
    }
    (state, reason)
}

fn worker_view(id: u64, session: &Session) -> v1::Worker {
    let descriptor = &session.descriptor;
    let (state, reason) = condition(session);
    let rival = session.rival.as_ref().map(|host| {
        format!("the machine `{host}` waits for this name; give it a certificate of its own, or stop one of the two")
    });
    let reasons: Vec<String> = reason
        .map(ToString::to_string)
        .into_iter()
        .chain(descriptor.faults.iter().map(|fault| fault.reason.clone()))
        .chain(rival)
        .collect();
    v1::Worker {
        name: descriptor.worker.to_string(),
        pool: descriptor.pool.clone(),
        state: state as i32,
        labels: descriptor.labels.clone(),
        capacity: Some(descriptor.capacity.into()),
        free: Some(session.free().into()),
        // Leases held ahead of need don't run yet.
        running: (session.holds.leases().len() - session.holds.ahead().len()) as u64,
        join_time: Some(timestamp(descriptor.opened_ms)),
        reason: reasons.join("; "),
        faults: descriptor.faults.clone(),
        session: id,
        paused_jobs: 0,
        // The certificate belongs to the worker's connection, which isn't in the state.
        certificate_expire_time: None,
        certificate_is_renewed: false,
        token_expire_time: None,
        token_is_spent: false,
        version: descriptor.version.clone(),
        commit: String::new(),
    }
}
