//! Reserved parts of quotas, queue limits and licenses. Without them, small tasks would take each part as it came free.

use std::{collections::BTreeMap, ops::RangeInclusive};

use super::{Clock, Contender, PlannedReservation, Start, start::LeaseEnd};
use crate::{
    job::Job,
    plan::{OwnerInQueue, Planner, lanes::Head},
    resources::{requirements::Requirements, shape::Shape},
    sharing::queue::Load,
    state::indexes::Bucket,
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

/// A job that has reserved its part of the limits up to a stage.
#[derive(Debug, Clone, Copy)]
struct ReservedPart<'a> {
    holder: &'a Contender<'a>,
    stage: Stage,
}

/// The usage of the limits that apply to one job.
#[derive(Debug, Clone, Default)]
struct LimitUsage<'a> {
    by_owner: Load,
    by_queue: Load,
    licenses: BTreeMap<&'a str, u64>,
}

impl LimitUsage<'_> {
    /// Counts what another job has reserved of these limits, which are those of an `owner` in a `queue`.
    fn add_reserved(&mut self, queue: &str, owner: &str, part: &ReservedPart) {
        let other = part.holder;
        let shape = other.requirements.shape();
        let tasks = other.tasks_at_once();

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

    /// Like [`Self::remaining_capacity`], without what is reserved for other jobs.
    pub(in crate::plan) fn allowance(&self, head: &Head<'s>, shape: &Shape) -> u64 {
        let capacity = self.remaining_capacity(head.bucket, shape);
        if capacity == 0 || capacity == UNLIMITED || self.reserving.held.is_empty() {
            return capacity;
        }

        let job = self.contender(head.job_id(), head.requirements());
        self.allowance_of(&job, shape).tasks
    }

    /// What the limits allow a job beside the reservations that it neither passes nor backfills. Contests each reservation
    /// whose part the job needs for a start.
    pub(in crate::plan) fn allowance_of(&self, job: &Contender, shape: &Shape) -> Allowance<'_> {
        let needed = u64::from(job.tasks_at_once());
        let mut tasks = self.capacity_beside(job.owner, job.requirements, shape, &[]);
        let mut reserved = Vec::new();

        for reservation in &self.reserving.held {
            if self.passes(job, reservation) {
                continue;
            }

            reserved.push(ReservedPart {
                holder: &reservation.holder,
                stage: reservation.reach,
            });
            let tasks_beside = self.capacity_beside(job.owner, job.requirements, shape, &reserved);
            let prevents_start = tasks >= needed && tasks_beside < needed;
            if prevents_start {
                reservation.contest();
            }

            if reservation.backfills(job.requirements) {
                reserved.pop();
                continue;
            }

            tasks = tasks_beside;
            if prevents_start {
                return Allowance {
                    tasks,
                    blocked_by: Some(&**reservation),
                };
            }
        }

        Allowance {
            tasks,
            blocked_by: None,
        }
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
    pub(super) fn is_limited(&self, job: &Contender) -> bool {
        let mut shapes = job.requirements.shapes.iter();
        shapes
            .any(|shape| self.capacity_beside(job.owner, job.requirements, shape, &[]) < UNLIMITED)
    }

    /// Whether queued tasks with other requirements could take a job's part of the limits up to a stage.
    pub(super) fn shares_limit(&mut self, job: &Contender, stage: Stage) -> bool {
        let ready = &self.state.indexes.ready;
        self.spend_steps_on_buckets();

        let reserved = [ReservedPart { holder: job, stage }];
        for bucket in ready.keys() {
            let owner = bucket.owner.as_deref().unwrap_or_default();
            let has_other_quota = stage <= Stage::Quota && owner != job.owner;
            if has_other_quota || *bucket.requirements == *job.requirements {
                continue;
            }

            let shape = bucket.requirements.shape();
            let with_reservation =
                self.capacity_beside(owner, &bucket.requirements, shape, &reserved);
            if with_reservation < self.remaining_capacity(bucket, shape) {
                return true;
            }
        }
        false
    }

    pub(super) fn spend_steps_on_buckets(&mut self) {
        self.spend_steps(self.state.indexes.ready.len() / BUCKETS_PER_STEP);
    }

    /// The expected ends of the leases that count against a job's limits. This looks at every lease.
    pub(super) fn ends_within_limits(
        &self,
        holder: &Contender,
        clock: &Clock,
    ) -> Vec<LeaseEnd<'s>> {
        let sessions = self.state.sessions.values();
        sessions
            .flat_map(|session| self.ends_on(holder, clock, session))
            .filter(|end| LIMITS.iter().any(|limit| limit.is_freed_by(holder, end)))
            .collect()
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
