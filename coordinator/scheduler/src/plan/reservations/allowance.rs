//! Reserved parts of quotas, queue limits and licenses. Without them, small tasks would take each part as it came free.

use std::{collections::BTreeMap, ops::RangeInclusive};

use super::{Clock, Contender, Parts, PlannedReservation, Start, start::LeaseEnd};
use crate::{
    job::Job,
    plan::{OwnerInQueue, Planner, earliest, lanes::Head},
    resources::{requirements::Requirements, shape::Shape},
    sharing::queue::Load,
    state::indexes::{Bucket, ReadyQueue},
};

/// The number of tasks that are allowed where no limit applies.
pub(in crate::plan) const UNLIMITED: u64 = u64::MAX;
/// A look at this many buckets costs one step of a plan's budget.
const BUCKETS_PER_STEP: usize = 16;
/// The stages in which a job waits for a limit.
const LIMITS: [Stage; 3] = [Stage::Quota, Stage::Queue, Stage::Licenses];

/// What a job waits for. It reserves this and all that precedes it, so an owner at quota keeps nothing from other owners,
/// unless its later jobs have taken the job's part of the quota.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    /// The end of its failed attempt, which still has its part of the limits.
    Restart,
    Quota,
    Queue,
    Licenses,
    Workers,
}

impl Stage {
    pub fn is_limit(self) -> bool {
        LIMITS.contains(&self)
    }

    /// Whether the tasks of another job count against the limit that a job waits for.
    pub fn is_shared(self, holder: &Contender, other: &Job) -> bool {
        let in_queue = *other.settings.queue == *holder.queue();
        match self {
            Self::Quota => in_queue && *other.settings.owner == *holder.owner,
            Self::Queue => in_queue,
            Self::Licenses => {
                let mut licenses = other.settings.requirements.licenses.keys();
                licenses.any(|name| holder.requirements.licenses.contains_key(name))
            }
            Self::Restart | Self::Workers => false,
        }
    }

    /// Whether the end of a lease frees some of the limit. An exit has given its licenses back already.
    fn is_freed_by(self, holder: &Contender, end: &LeaseEnd) -> bool {
        self.is_shared(holder, end.job) && !(self == Self::Licenses && end.lease.has_exited)
    }
}

/// What the limits allow a job beside the reservations of others.
#[derive(Debug, Clone, Copy)]
pub(in crate::plan) struct Allowance<'p> {
    /// The number of further tasks.
    pub tasks: u64,
    /// The first reservation that leaves the job too little for a start.
    pub blocked_by: Option<&'p PlannedReservation<'p>>,
}

/// The part of the limits up to a stage that a job has reserved for some tasks.
#[derive(Debug, Clone, Copy)]
struct ReservedPart<'a> {
    holder: &'a Contender<'a>,
    stage: Stage,
    tasks: u32,
}

/// The limits that apply to one job, for telling quickly which other jobs have nothing to do with them.
#[derive(Debug, Clone, Copy)]
struct JobLimits<'a> {
    owner: &'a str,
    requirements: &'a Requirements,
    has_queue_limit: bool,
}

impl JobLimits<'_> {
    /// Whether an owner's tasks with these requirements may count against one of the limits up to a stage.
    fn are_shared(&self, stage: Stage, owner: &str, requirements: &Requirements) -> bool {
        let shares_quota = stage >= Stage::Quota && owner == self.owner;
        let shares_queue_limit = stage >= Stage::Queue && self.has_queue_limit;
        if (shares_quota || shares_queue_limit) && requirements.queue == self.requirements.queue {
            return true;
        }

        let mut licenses = self.requirements.licenses.keys();
        stage >= Stage::Licenses && licenses.any(|name| requirements.licenses.contains_key(name))
    }

    fn are_reserved_by(&self, reservation: &PlannedReservation) -> bool {
        let holder = &reservation.holder;
        self.are_shared(reservation.reach, holder.owner, holder.requirements)
    }
}

/// The usage of the limits that apply to one job.
#[derive(Debug, Clone, Default)]
struct LimitUsage<'a> {
    by_owner: Load,
    by_queue: Load,
    licenses: BTreeMap<&'a str, u64>,
}

impl LimitUsage<'_> {
    /// This usage of a job's limits, with all `parts` of a reservation, or else with that of its first start.
    fn beside(
        &self,
        job: &Contender,
        reservation: &PlannedReservation,
        parts: Option<&Parts>,
    ) -> Self {
        let holder = &reservation.holder;
        let mut usage = self.clone();
        let mut add = |stage, tasks| {
            let part = ReservedPart {
                holder,
                stage,
                tasks,
            };
            usage.add_reserved(job.queue(), job.owner, &part);
        };

        match parts {
            None => add(reservation.reach, holder.tasks_at_once()),
            Some(parts) => {
                // Beyond the tasks that the limits allow, only the next one gathers its part.
                let tasks = parts.tasks_before(holder, job);
                add(Stage::Workers, tasks.min(parts.allowed) as u32);
                add(parts.next_stage, u32::from(tasks > parts.allowed));
            }
        }
        usage
    }

    /// Counts what another job has reserved of these limits, which are those of an `owner` in a `queue`.
    fn add_reserved(&mut self, queue: &str, owner: &str, part: &ReservedPart) {
        let other = part.holder;
        let shape = other.requirements.shape();
        let tasks = part.tasks;

        let in_queue = other.queue() == queue;
        if part.stage >= Stage::Quota && in_queue && other.owner == owner {
            self.by_owner = self.by_owner.with(shape, tasks);
        }
        if part.stage >= Stage::Queue && in_queue {
            self.by_queue = self.by_queue.with(shape, tasks);
        }
        if part.stage >= Stage::Licenses {
            for (name, in_use) in &mut self.licenses {
                *in_use += licenses_per_task(other.requirements, name) * u64::from(tasks);
            }
        }
    }

    /// Counts the end of a lease, if these are the limits of the `holder`.
    fn end_lease(&mut self, holder: &Contender, end: &LeaseEnd) {
        if Stage::Quota.is_freed_by(holder, end) {
            self.by_owner.end(&end.shape(), end.lease.ahead);
        }
        if Stage::Queue.is_freed_by(holder, end) {
            self.by_queue.end(&end.shape(), end.lease.ahead);
        }
        if Stage::Licenses.is_freed_by(holder, end) {
            for (name, in_use) in &mut self.licenses {
                let freed = licenses_per_task(&end.job.settings.requirements, name);
                *in_use = in_use.saturating_sub(freed);
            }
        }
    }
}

fn licenses_per_task(requirements: &Requirements, name: &str) -> u64 {
    requirements
        .licenses
        .get(name)
        .map_or(0, |count| u64::from(*count))
}

/// The number of further tasks that each limit allows.
#[derive(Debug, Clone, Copy)]
struct Headroom {
    by_quota: u64,
    by_queue: u64,
    by_licenses: u64,
}

impl Headroom {
    /// The number of further tasks that all limits allow.
    fn tasks(&self) -> u64 {
        self.by_quota.min(self.by_queue).min(self.by_licenses)
    }

    /// The first limit that doesn't allow `needed` tasks; [`Stage::Workers`] if all do.
    fn stage(&self, needed: u64) -> Stage {
        if self.by_quota < needed {
            Stage::Quota
        } else if self.by_queue < needed {
            Stage::Queue
        } else if self.by_licenses < needed {
            Stage::Licenses
        } else {
            Stage::Workers
        }
    }
}

impl<'s> Planner<'s> {
    fn limits_of<'a>(&self, job: &Contender<'a>) -> JobLimits<'a> {
        JobLimits {
            owner: job.owner,
            requirements: job.requirements,
            has_queue_limit: self.state.queues[job.queue()].has_limits(),
        }
    }

    /// The usage of the limits that apply to an owner's tasks, including this plan's grants.
    fn limit_usage<'a>(&self, owner: &str, requirements: &'a Requirements) -> LimitUsage<'a> {
        let queue = &*requirements.queue;
        let by_owner = match self.owner_loads.get(&OwnerInQueue { queue, owner }) {
            Some(load) => *load,
            None => self.state.queues[queue].load_of(owner),
        };

        let mut licenses = BTreeMap::new();
        for name in requirements.licenses.keys() {
            licenses.insert(&**name, self.licenses_in_use(name));
        }

        LimitUsage {
            by_owner,
            by_queue: *self.load_of(queue),
            licenses,
        }
    }

    fn licenses_in_use(&self, name: &str) -> u64 {
        let leased = self.license_total(name) - self.state.licenses.free(name);
        let planned = self.licenses.get(name).copied().unwrap_or_default();
        leased + planned
    }

    fn license_total(&self, name: &str) -> u64 {
        let license = self.state.licenses.by_name.get(name);
        license.map_or(0, |license| license.total)
    }

    /// The further tasks that the quota, the queue and the licenses each allow at this usage.
    fn headroom(
        &self,
        owner: &str,
        requirements: &Requirements,
        shape: &Shape,
        usage: &LimitUsage,
    ) -> Headroom {
        let mut by_licenses = UNLIMITED;
        for (name, per_task) in &requirements.licenses {
            let in_use = usage.licenses.get(&**name).copied().unwrap_or_default();
            let free = self.license_total(name).saturating_sub(in_use);
            by_licenses = by_licenses.min(free / u64::from(*per_task).max(1));
        }

        let queue = &self.state.queues[&*requirements.queue];
        Headroom {
            by_quota: queue
                .quotas
                .remaining_capacity(owner, &usage.by_owner, shape),
            by_queue: queue.remaining_capacity(&usage.by_queue, shape),
            by_licenses,
        }
    }

    /// The number of further tasks that the limits allow once other jobs have the parts that they have `reserved`.
    fn capacity_beside(
        &self,
        owner: &str,
        requirements: &Requirements,
        shape: &Shape,
        reserved: &[ReservedPart],
    ) -> u64 {
        let mut usage = self.limit_usage(owner, requirements);
        for part in reserved {
            usage.add_reserved(&requirements.queue, owner, part);
        }
        self.headroom(owner, requirements, shape, &usage).tasks()
    }

    /// The number of further tasks of this bucket and shape that queue limits, quota and licenses allow.
    pub(in crate::plan) fn remaining_capacity(&self, bucket: &Bucket, shape: &Shape) -> u64 {
        let owner = bucket.owner.as_deref().unwrap_or_default();
        self.capacity_beside(owner, &bucket.requirements, shape, &[])
    }

    /// Whether the limits allow a job to start with this shape, if reservations are ignored.
    pub(super) fn is_allowed(&self, job: &Contender, shape: &Shape) -> bool {
        let capacity = self.capacity_beside(job.owner, job.requirements, shape, &[]);
        capacity >= u64::from(job.tasks_at_once())
    }

    /// Whether the limits would allow a task of this shape if nothing ran.
    pub(super) fn is_ever_allowed(&self, job: &Contender, shape: &Shape) -> bool {
        self.tasks_at(job, shape, &LimitUsage::default()) > 0
    }

    /// Whether the limits would allow a job to start if only the `others` ran, each with as many of its tasks as it may.
    pub(super) fn is_allowed_beside(&self, job: &Contender, others: &[(&Contender, u32)]) -> bool {
        let mut usage = LimitUsage::default();
        let licenses = job.requirements.licenses.keys();
        usage.licenses.extend(licenses.map(|name| (&**name, 0)));

        for &(holder, tasks) in others {
            let allowed =
                self.tasks_at(holder, holder.requirements.shape(), &LimitUsage::default());
            let part = ReservedPart {
                holder,
                stage: Stage::Workers,
                tasks: allowed.min(tasks.into()) as u32,
            };
            usage.add_reserved(job.queue(), job.owner, &part);
        }
        self.stage_at(job, &usage) == Stage::Workers
    }

    /// Whether the tasks of another job may count against one of a job's limits.
    pub(super) fn has_common_limit(&self, job: &Contender, other: &Contender) -> bool {
        self.limits_of(job)
            .are_shared(Stage::Workers, other.owner, other.requirements)
    }

    /// The number of further tasks that all limits allow at this usage.
    fn tasks_at(&self, job: &Contender, shape: &Shape, usage: &LimitUsage) -> u64 {
        self.headroom(job.owner, job.requirements, shape, usage)
            .tasks()
    }

    /// The number of a job's further tasks that the limits allow, and the first limit that allows no more.
    pub(super) fn allowed_and_next_stage(&self, job: &Contender) -> (u64, Stage) {
        let requirements = job.requirements;
        let usage = self.limit_usage(job.owner, requirements);
        let headroom = self.headroom(job.owner, requirements, requirements.shape(), &usage);

        let allowed = headroom.tasks();
        (allowed, headroom.stage(allowed.saturating_add(1)))
    }

    /// Like [`Self::remaining_capacity`], without what is reserved for other jobs.
    pub(in crate::plan) fn allowance(&self, head: &Head<'s>, shape: &Shape) -> u64 {
        if let Some(tasks) = self.allowance_on_credit(head, shape) {
            return tasks;
        }

        let capacity = self.remaining_capacity(head.bucket, shape);
        if capacity == 0 || capacity == UNLIMITED || self.reserving.held.is_empty() {
            return capacity;
        }

        let job = self.contender(head.job_id(), head.requirements());
        self.allowance_of(&job, shape).tasks
    }

    /// What the limits allow a job beside the reservations that it neither passes nor may borrow from. Contests each
    /// reservation whose parts the job needs for a start.
    pub(in crate::plan) fn allowance_of(&self, job: &Contender, shape: &Shape) -> Allowance<'_> {
        let needed = u64::from(job.tasks_at_once());
        let limits = self.limits_of(job);
        let mut usage = self.limit_usage(job.owner, job.requirements);
        let mut tasks = self.tasks_at(job, shape, &usage);
        let mut most_tasks = UNLIMITED;

        for reservation in &self.reserving.held {
            if tasks < needed || tasks == UNLIMITED {
                break;
            }
            if !limits.are_reserved_by(reservation) || self.passes(job, reservation) {
                continue;
            }

            let parts = self.parts_of(reservation);
            let beside_all = usage.beside(job, reservation, parts);
            let unreserved = self.tasks_at(job, shape, &beside_all);
            if unreserved < needed {
                reservation.contest();
            }

            // A job that a task waits for borrows from a young reservation, but only for one start.
            if parts.is_some_and(|parts| self.young_until_ms(job, reservation, parts).is_some()) {
                most_tasks = most_tasks.min(unreserved.max(needed));
            }

            let kept_until_ms = parts.and_then(|parts| self.kept_until_ms(job, reservation, parts));
            let has_turnover = parts.is_some_and(|parts| parts.has_turnover);
            if kept_until_ms.is_some() {
                let lends_ms = &reservation.lends_ms;
                lends_ms.set(earliest(lends_ms.get(), kept_until_ms));
                usage = beside_all;
            } else if !has_turnover && !reservation.backfills(job.requirements) {
                usage = usage.beside(job, reservation, None);
            }

            tasks = self.tasks_at(job, shape, &usage);
            if tasks < needed {
                return Allowance {
                    tasks,
                    blocked_by: Some(&**reservation),
                };
            }
        }

        Allowance {
            tasks: tasks.min(most_tasks),
            blocked_by: None,
        }
    }

    /// Whether the limits allow a job to start, but only with parts of a reservation that it doesn't pass.
    pub(super) fn needs_parts_of(&self, job: &Contender, reservation: &PlannedReservation) -> bool {
        if !self.limits_of(job).are_reserved_by(reservation) || self.passes(job, reservation) {
            return false;
        }

        let usage = self.limit_usage(job.owner, job.requirements);
        let beside = usage.beside(job, reservation, self.parts_of(reservation));
        self.stage_at(job, &usage) == Stage::Workers && self.stage_at(job, &beside).is_limit()
    }

    /// What a job waits for; `None` if a limit is too low for it altogether, or is reserved for another job.
    pub(super) fn stage(&self, job: &Contender) -> Option<Stage> {
        let usage = self.limit_usage(job.owner, job.requirements);
        let stage = self.stage_at(job, &usage);

        let is_possible = if stage == Stage::Workers {
            let needed = u64::from(job.tasks_at_once());
            let mut shapes = job.requirements.shapes.iter();
            shapes.any(|shape| self.allowance_of(job, shape).tasks >= needed)
        } else {
            let unused = LimitUsage::default();
            self.stage_at(job, &unused) == Stage::Workers
        };
        is_possible.then_some(stage)
    }

    /// What a job waits for at this usage, with the alternative that gets furthest.
    fn stage_at(&self, job: &Contender, usage: &LimitUsage) -> Stage {
        let needed = u64::from(job.tasks_at_once());
        job.requirements
            .shapes
            .iter()
            .map(|shape| {
                self.headroom(job.owner, job.requirements, shape, usage)
                    .stage(needed)
            })
            .max()
            .expect("a job has a shape")
    }

    /// Whether a quota, a queue limit or a license applies to a job.
    pub(in crate::plan) fn is_limited(&self, job: &Contender) -> bool {
        let mut shapes = job.requirements.shapes.iter();
        shapes
            .any(|shape| self.capacity_beside(job.owner, job.requirements, shape, &[]) < UNLIMITED)
    }

    /// Whether queued tasks with other requirements could take a job's part of the limits up to a stage.
    pub(super) fn shares_limit(&mut self, job: &Contender, stage: Stage) -> bool {
        self.spend_steps_on_buckets();

        let reserved = [ReservedPart {
            holder: job,
            stage,
            tasks: job.tasks_at_once(),
        }];
        self.rival_buckets(job, stage).any(|(bucket, _)| {
            let owner = bucket.owner.as_deref().unwrap_or_default();
            let shape = bucket.requirements.shape();
            let with_reservation =
                self.capacity_beside(owner, &bucket.requirements, shape, &reserved);
            with_reservation < self.remaining_capacity(bucket, shape)
        })
    }

    /// The first job of each bucket with other requirements that may count against a job's limits up to a stage.
    pub(super) fn rivals(&self, job: &Contender, stage: Stage) -> Vec<Contender<'s>> {
        let first_job = |(bucket, line): (&'s Bucket, &'s ReadyQueue)| {
            let (_, job_id) = line.get_min()?;
            Some(self.contender(job_id, &bucket.requirements))
        };
        self.rival_buckets(job, stage)
            .filter_map(first_job)
            .collect()
    }

    fn rival_buckets(
        &self,
        job: &Contender,
        stage: Stage,
    ) -> impl Iterator<Item = (&'s Bucket, &'s ReadyQueue)> {
        let limits = self.limits_of(job);
        let ready = self.state.indexes.ready.iter();
        ready.filter(move |(bucket, _)| {
            let owner = bucket.owner.as_deref().unwrap_or_default();
            limits.are_shared(stage, owner, &bucket.requirements)
                && *bucket.requirements != *limits.requirements
        })
    }

    pub(super) fn spend_steps_on_buckets(&mut self) {
        self.spend_steps(self.state.indexes.ready.len() / BUCKETS_PER_STEP);
    }

    /// The expected ends of the leases that count against a job's limits.
    pub(super) fn ends_within_limits(
        &self,
        holder: &Contender,
        clock: &Clock,
    ) -> Vec<LeaseEnd<'s>> {
        let limits = self.limits_of(holder);

        let mut ends = Vec::new();
        for (&job_id, ordinals) in self.leases_by_job() {
            let settings = &self.job(job_id).settings;
            if limits.are_shared(Stage::Workers, &settings.owner, &settings.requirements) {
                let end_of = |ordinal: &u32| self.end_of(holder, clock, job_id, *ordinal);
                ends.extend(ordinals.iter().filter_map(end_of));
            }
        }

        ends.retain(|end| LIMITS.iter().any(|limit| limit.is_freed_by(holder, end)));
        ends
    }

    pub(super) fn leases_by_job(&self) -> &BTreeMap<u64, Vec<u32>> {
        self.reserving.leases.get_or_init(|| {
            let sessions = self.state.sessions.values();

            let mut by_job = BTreeMap::<u64, Vec<u32>>::new();
            for &(job_id, ordinal) in sessions.flat_map(|session| session.holds.leases()) {
                by_job.entry(job_id).or_default().push(ordinal);
            }
            by_job
        })
    }

    /// What a job would wait for without the tasks that other jobs have got since a time, unless these jobs outrank it.
    pub(super) fn stage_before_lending(
        &self,
        holder: &Contender,
        since_ms: u64,
        ends: &[LeaseEnd],
    ) -> Stage {
        let mut usage = self.limit_usage(holder.owner, holder.requirements);
        for end in ends {
            if end.lease.granted_ms < since_ms || end.job_id == holder.job {
                continue;
            }

            let borrower = self.contender(end.job_id, &end.job.settings.requirements);
            if !self.outranks(&borrower, holder) {
                usage.end_lease(holder, end);
            }
        }
        self.stage_at(holder, &usage)
    }

    /// The moment at which the limits of these stages allow a job.
    pub(super) fn start_within_limits(
        &self,
        holder: &Contender,
        stages: RangeInclusive<Stage>,
        clock: &Clock,
        mut ends: Vec<LeaseEnd>,
    ) -> Start {
        let limits = || LIMITS.iter().filter(|limit| stages.contains(limit));
        ends.retain(|end| limits().any(|limit| limit.is_freed_by(holder, end)));

        let mut usage = self.limit_usage(holder.owner, holder.requirements);
        clock.after(ends, |end| {
            usage.end_lease(holder, end);
            let stage = self.stage_at(holder, &usage);
            limits().all(|limit| stage > *limit)
        })
    }
}
