//! Reserved parts of quotas, queue limits and licenses. Without them, small tasks would take each part as it came free.

use std::collections::BTreeMap;

use super::{Clock, Contender, PlannedReservation, Start};
use crate::{
    plan::{Planner, lanes::Head},
    resources::{requirements::Requirements, shape::Shape},
    sharing::queue::Load,
    state::indexes::Bucket,
};

/// What a job waits for. It reserves this and all that precedes it, so an owner at quota keeps nothing from other owners.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    /// The end of its failed attempt, which still has its part of the limits.
    Restart,
    Quota,
    Queue,
    Licenses,
    Workers,
}

/// The usage of the limits that apply to one job.
#[derive(Debug, Clone, Default)]
struct LimitUsage<'a> {
    by_owner: Load,
    by_queue: Load,
    licenses: BTreeMap<&'a str, u64>,
}

impl<'s> Planner<'s> {
    fn taken_of<'a>(&self, owner: &str, requirements: &'a Requirements) -> LimitUsage<'a> {
        let queue = &self.state.queues[&*requirements.queue];
        let in_use = |name: &'a str| {
            let held = self.total_of(name) - self.state.licenses.free(name);
            (
                name,
                held + self.licenses.get(name).copied().unwrap_or_default(),
            )
        };
        LimitUsage {
            by_owner: self
                .owners
                .get(&(&*requirements.queue, owner))
                .copied()
                .unwrap_or_else(|| queue.load_of(owner)),
            by_queue: self.loads[&*requirements.queue].0,
            licenses: requirements
                .licenses
                .keys()
                .map(|name| in_use(name))
                .collect(),
        }
    }

    fn total_of(&self, license: &str) -> u64 {
        self.state
            .licenses
            .by_name
            .get(license)
            .map_or(0, |license| license.total)
    }

    /// The further tasks that the quota, the queue and the licenses each allow.
    fn capacities(
        &self,
        owner: &str,
        requirements: &Requirements,
        shape: &Shape,
        taken: &LimitUsage,
    ) -> [u64; 3] {
        let queue = &self.state.queues[&*requirements.queue];
        let by_license = requirements.licenses.iter().map(|(name, each)| {
            let in_use = taken.licenses.get(&**name).copied().unwrap_or_default();
            self.total_of(name).saturating_sub(in_use) / u64::from(*each).max(1)
        });
        let by_quota = queue
            .quotas
            .remaining_capacity(owner, &taken.by_owner, shape);
        [
            by_quota,
            queue.remaining_capacity(&taken.by_queue, shape),
            by_license.min().unwrap_or(u64::MAX),
        ]
    }

    /// The number of further tasks that the limits allow once these jobs have their parts.
    fn capacity_beside(
        &self,
        owner: &str,
        requirements: &Requirements,
        shape: &Shape,
        others: &[(&Contender, Stage)],
    ) -> u64 {
        let mut taken = self.taken_of(owner, requirements);
        for (other, stage) in others {
            let shape = other.requirements.shape();
            let count = other.requirements.nodes.max(1);
            if other.requirements.queue == requirements.queue
                && other.owner == owner
                && *stage >= Stage::Quota
            {
                taken.by_owner = taken.by_owner.with(shape, count);
            }
            if other.requirements.queue == requirements.queue && *stage >= Stage::Queue {
                taken.by_queue = taken.by_queue.with(shape, count);
            }
            for (name, in_use) in taken
                .licenses
                .iter_mut()
                .filter(|_| *stage >= Stage::Licenses)
            {
                *in_use += other
                    .requirements
                    .licenses
                    .get(*name)
                    .map_or(0, |each| u64::from(*each) * u64::from(count));
            }
        }
        self.capacities(owner, requirements, shape, &taken)
            .into_iter()
            .fold(u64::MAX, u64::min)
    }

    /// The number of further tasks of this bucket and shape that queue limits, quota and licenses allow.
    pub(in crate::plan) fn remaining_capacity(&self, bucket: &Bucket, shape: &Shape) -> u64 {
        self.capacity_beside(
            bucket.owner.as_deref().unwrap_or_default(),
            &bucket.requirements,
            shape,
            &[],
        )
    }

    pub(super) fn is_allowed(&self, job: &Contender, shape: &Shape) -> bool {
        self.capacity_beside(job.owner, job.requirements, shape, &[])
            >= job.requirements.nodes.max(1).into()
    }

    /// Like [`Self::remaining_capacity`], without what is reserved for other jobs.
    pub(in crate::plan) fn allowance(&self, head: &Head<'s>, shape: &Shape) -> u64 {
        match self.remaining_capacity(head.bucket, shape) {
            capacity if capacity == 0 || capacity == u64::MAX || self.reserving.held.is_empty() => {
                capacity
            }
            _ => {
                self.allowance_of(
                    &self.contender(head.job_id(), &head.bucket.requirements),
                    shape,
                )
                .0
            }
        }
    }

    /// A job's allowance, and the first reservation that leaves it too little for a start.
    pub(in crate::plan) fn allowance_of(
        &self,
        job: &Contender,
        shape: &Shape,
    ) -> (u64, Option<&PlannedReservation<'s>>) {
        let needed = u64::from(job.requirements.nodes.max(1));
        let mut capacity = self.capacity_beside(job.owner, job.requirements, shape, &[]);
        let mut others = Vec::new();
        for held in self
            .reserving
            .held
            .iter()
            .filter(|held| !self.passes(job, held))
        {
            others.push((&held.holder, held.stage));
            let left = self.capacity_beside(job.owner, job.requirements, shape, &others);
            let is_decisive = left < needed && capacity >= needed;
            if is_decisive {
                held.contest();
            }
            if held.backfills(job.requirements) {
                others.pop();
            } else if is_decisive {
                return (left, Some(held));
            } else {
                capacity = left;
            }
        }
        (capacity, None)
    }

    /// What a job waits for; `None` if a limit is too low for it altogether, or is reserved for another job.
    pub(super) fn stage(&self, job: &Contender) -> Option<Stage> {
        let is_free =
            |shape: &Shape| self.allowance_of(job, shape).0 >= job.requirements.nodes.max(1).into();
        let stage = self.stage_at(job, &self.taken_of(job.owner, job.requirements));
        let is_possible = match stage {
            Stage::Workers => job.requirements.shapes.iter().any(is_free),
            _ => self.stage_at(job, &LimitUsage::default()) == Stage::Workers,
        };
        is_possible.then_some(stage)
    }

    fn stage_at(&self, job: &Contender, taken: &LimitUsage) -> Stage {
        let stages = job.requirements.shapes.iter().map(|shape| {
            let capacities = self.capacities(job.owner, job.requirements, shape, taken);
            let short = capacities
                .iter()
                .position(|capacity| *capacity < job.requirements.nodes.max(1).into());
            short.map_or(Stage::Workers, |at| {
                [Stage::Quota, Stage::Queue, Stage::Licenses][at]
            })
        });
        stages.max().expect("a job has a shape")
    }

    /// Whether other queued tasks could take what a job waits for.
    pub(super) fn shares_limit(&mut self, job: &Contender, stage: Stage) -> bool {
        self.steps_left = self
            .steps_left
            .saturating_sub(self.state.indexes.ready.len() / 16);
        self.state.indexes.ready.keys().any(|bucket| {
            let owner = bucket.owner.as_deref().unwrap_or_default();
            let shape = bucket.requirements.shape();
            let is_related = (stage > Stage::Quota || owner == job.owner)
                && *bucket.requirements != *job.requirements;
            is_related
                && self.capacity_beside(owner, &bucket.requirements, shape, &[(job, stage)])
                    < self.remaining_capacity(bucket, shape)
        })
    }

    /// The moment at which a limit allows a job. This looks at every lease.
    pub(super) fn start_within_limits(
        &self,
        holder: &Contender,
        stage: Stage,
        clock: &Clock,
    ) -> Start {
        let ends = self
            .state
            .sessions
            .values()
            .flat_map(|session| self.ends_on(holder, *clock, session));
        let ends = ends.filter(|(_, (job, _))| stage.is_shared(holder, job));
        let mut taken = self.taken_of(holder.owner, holder.requirements);
        clock.after(ends.collect(), |(job, lease)| {
            match stage {
                Stage::Quota => taken
                    .by_owner
                    .end(&lease.shape(job.settings.shape()), lease.ahead),
                Stage::Queue => taken
                    .by_queue
                    .end(&lease.shape(job.settings.shape()), lease.ahead),
                _ => {
                    for (name, in_use) in &mut taken.licenses {
                        *in_use = in_use.saturating_sub(
                            job.settings
                                .requirements
                                .licenses
                                .get(*name)
                                .map_or(0, |each| (*each).into()),
                        );
                    }
                }
            }
            self.stage_at(holder, &taken) > stage
        })
    }
}

impl Stage {
    /// Whether the tasks of another job count against the limit that a job waits for.
    pub fn is_shared(self, holder: &Contender, other: &crate::job::Job) -> bool {
        let in_queue = *other.settings.queue == *holder.queue();
        match self {
            Self::Quota => in_queue && *other.settings.owner == *holder.owner,
            Self::Queue => in_queue,
            Self::Licenses => other
                .settings
                .requirements
                .licenses
                .keys()
                .any(|name| holder.requirements.licenses.contains_key(name)),
            Self::Restart | Self::Workers => false,
        }
    }
}
