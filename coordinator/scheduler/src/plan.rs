//! The leader's planner: reads a state, proposes grants. It decides nothing, since `apply` looks at every grant
//! again; so it may change with any release.
//!
//! The queue with the least recent usage for its weight comes first (module `lanes`); within a queue, jobs go in order.
//! Jobs with equal requirements share a bucket, and a task that fits no worker fits none later in the same plan. So a
//! plan looks at the head of each bucket, at each worker and at what it grants, but never at the rest of the queue. A
//! queue's first job that fits nowhere gets a reservation (module `reservations`).

mod ahead;
mod gangs;
mod grants;
mod lanes;
mod launches;
mod locality;
mod machines;
mod packing;
mod preempt;
mod publications;
mod purchase;
mod reservations;
mod retries;
mod serve;
mod spread;
mod worker;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use proto::internal::{
    GrantGang, GrantRun, OpenSession, Preempt, assign_publications::Assignment, command::Command,
};

pub(crate) use self::lanes::rank_of;
pub use self::launches::{GangDemand, Offer, WantedLaunch};
pub use self::locality::{Holders, Locality};
pub use self::machines::{Deferred, Demand};
pub(crate) use self::preempt::{Claimant, Forecast};
pub use self::purchase::{Purchase, Supply};
pub(crate) use self::reservations::{Barrier, Barriers};
use self::{
    gangs::Gangs,
    grants::JobGrants,
    preempt::Preempting,
    reservations::Reserving,
    spread::Spread,
    worker::{Worker, WorkerLifetime},
};
use crate::{
    State,
    job::Job,
    limits,
    resources::{requirements::Requirements, session::WorkerDescriptor, shape::Shape},
    sharing::{
        queue::{Load, Queue},
        usage::Usage,
    },
    state::indexes::{Bucket, QueuePosition},
};

/// The position at which an unfinished plan is resumed.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Cursor {
    /// For each queue the priority (negated) and number of the first job that was not looked at; absent: none is left.
    at: BTreeMap<Arc<str>, Option<QueuePosition>>,
    /// The log time before which no plan looks for victims, because the last search was expensive.
    search_from_ms: u64,
}

/// The planner's proposals.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Plan {
    /// At most [`limits::GRANTS_IN_AN_ENTRY`] tasks.
    pub grants: Vec<GrantRun>,
    /// Multi-node jobs to start. They are to be proposed before `grants`.
    pub gangs: Vec<GrantGang>,

    /// Publications whose session ended, and who is to complete them.
    pub publications: Vec<Assignment>,
    /// Changes of reservations, to be proposed after the grants.
    pub reservations: Vec<Command>,
    /// Evictions, and claims to release. To be proposed after the grants, unless it is empty.
    pub preempt: Preempt,
    /// The log time at which a plan for the same state may differ, because a protection or a wait has ended.
    pub wake_ms: Option<u64>,
    /// The position at which an unfinished plan is resumed.
    pub cursor: Cursor,
    /// Whether everything was looked at; then the cursor stands at the start.
    pub finished: bool,
}

/// Plans grants for the sessions that are `heard`, from `cursor` on, in at most `budget` steps. A step is a look
/// at a job, at a worker for what a job needs, or the grant of a task.
pub fn plan(state: &State, heard: &BTreeSet<u64>, cursor: &Cursor, budget: usize) -> Plan {
    plan_with(state, heard, &[], cursor, budget)
}

/// Like [`plan`], and prefers, among the workers that have room for a task, those that hold its inputs.
pub fn plan_near<'s>(
    state: &'s State,
    heard: &BTreeSet<u64>,
    locality: &'s mut dyn Locality,
    cursor: &Cursor,
    budget: usize,
) -> Plan {
    let heard = relevant(state, heard);
    run(
        Planner {
            locality: Some(locality),
            ..Planner::new(state, heard, budget)
        },
        heard,
        &[],
        cursor,
    )
}

/// The plan that there would be if these workers joined now, in this order; the state knows nothing of them. Its grants name
/// the sessions that they would get: it is to be looked at, not to be proposed.
pub fn plan_with(
    state: &State,
    heard: &BTreeSet<u64>,
    joining: &[OpenSession],
    cursor: &Cursor,
    budget: usize,
) -> Plan {
    let joining: Vec<WorkerDescriptor> = joining
        .iter()
        .map(|open| WorkerDescriptor::of(open, state.wall_ms))
        .collect();
    let heard = relevant(state, heard);
    run(Planner::new(state, heard, budget), heard, &joining, cursor)
}

/// The sessions that a plan must look at: none while nothing waits and no room is kept. Otherwise each of thousands of
/// workers that reconnect after a failover would cause a look at all the others.
fn relevant<'h>(state: &State, heard: &'h BTreeSet<u64>) -> &'h BTreeSet<u64> {
    static NONE: BTreeSet<u64> = BTreeSet::new();
    let indexes = &state.indexes;
    let nothing_waits =
        indexes.ready.is_empty() && indexes.grown.is_empty() && indexes.orphans.is_empty();
    let keeps_capacity = || {
        !state.reservations().is_empty()
            || (state.preempts()
                && state
                    .sessions
                    .values()
                    .any(|session| !session.claims.is_empty()))
    };
    if nothing_waits && !keeps_capacity() {
        &NONE
    } else {
        heard
    }
}

fn run<'s>(
    mut planner: Planner<'s>,
    heard: &BTreeSet<u64>,
    joining: &'s [WorkerDescriptor],
    cursor: &Cursor,
) -> Plan {
    let publications = planner.publications(heard);
    planner.add_workers(joining);
    planner.reserving.is_resumed = !cursor.at.is_empty();
    planner.take_up_reservations();
    let mut search_from_ms = cursor.search_from_ms;
    planner.allow_evictions(search_from_ms);
    let cursor = planner.fill(cursor);
    if cursor.is_none() {
        planner.grant_ahead();
        search_from_ms = planner
            .preempting
            .pause_until_ms(planner.state.time_ms)
            .unwrap_or(search_from_ms);
    } else {
        // The rest of the pass is another plan, which knows only what is stored.
        planner
            .reserving
            .held
            .iter()
            .for_each(|held| held.contest());
    }
    Plan {
        reservations: planner.reservation_changes(),
        gangs: planner.gangs.grants,
        grants: planner.grants,
        publications,
        finished: cursor.is_none(),
        cursor: Cursor {
            search_from_ms,
            ..cursor.unwrap_or_default()
        },
        preempt: planner.preempting.command,
        wake_ms: planner.wake_ms,
    }
}

struct Planner<'s> {
    state: &'s State,
    /// The workers, in the order of their sessions.
    workers: Vec<Worker<'s>>,
    locality: Option<&'s mut dyn Locality>,
    /// The total capacity of all workers.
    capacity: Shape,
    /// Each queue's load including this plan's grants, and its recent usage.
    loads: BTreeMap<&'s str, (Load, Usage)>,
    /// Loads by (queue, owner) including this plan's grants; only for owners who got a grant in a queue with quotas.
    owners: BTreeMap<(&'s str, &'s str), Load>,
    /// Licenses that the plan has handed out.
    licenses: BTreeMap<&'s str, u64>,
    taken: BTreeMap<u64, JobGrants>,
    /// Candidate workers, by queue, requirements and index of the alternative shape.
    spreads: BTreeMap<(&'s str, &'s Requirements, usize), Spread>,
    reserving: Reserving<'s>,
    /// The log time at which time alone may change the plan.
    wake_ms: Option<u64>,
    gangs: Gangs<'s>,
    preempting: Preempting<'s>,
    steps_left: usize,
    tasks_left: usize,
    grants: Vec<GrantRun>,
}

impl<'s> Planner<'s> {
    fn new(state: &'s State, heard: &BTreeSet<u64>, budget: usize) -> Self {
        // Both are sorted, and one pass over the two costs a fraction of a lookup for each session.
        let mut sessions = state.sessions.iter().peekable();
        let mut workers = Vec::with_capacity(heard.len());
        for id in heard {
            while sessions.next_if(|(other, _)| *other < id).is_some() {}
            let session = sessions
                .next_if(|(other, _)| *other == id)
                .map(|(_, session)| session);
            workers.extend(
                session
                    .filter(|session| session.accepts())
                    .map(|session| Worker::of(*id, session)),
            );
        }
        let of_pools = workers
            .iter_mut()
            .filter(|worker| state.pools.contains_key(&*worker.descriptor.pool));
        of_pools.for_each(|worker| worker.lifetime = WorkerLifetime::Pooled);
        let mut capacity = Shape::default();
        workers
            .iter()
            .for_each(|worker| capacity.add(&worker.descriptor.capacity));
        let of = |queue: &Queue| {
            (
                queue.load,
                queue
                    .usage
                    .until(state.time_ms, &queue.load.used, state.half_life_ms),
            )
        };
        Self {
            state,
            workers,
            locality: None,
            capacity,
            loads: state
                .queues
                .iter()
                .map(|(name, queue)| (&**name, of(queue)))
                .collect(),
            owners: BTreeMap::new(),
            licenses: BTreeMap::new(),
            taken: BTreeMap::new(),
            spreads: BTreeMap::new(),
            reserving: Reserving::default(),
            wake_ms: None,
            preempting: Preempting::default(),
            gangs: Gangs::default(),
            steps_left: budget,
            tasks_left: limits::GRANTS_IN_AN_ENTRY,
            grants: Vec::new(),
        }
    }

    /// A planner that answers questions, with all workers that aren't silent.
    fn of_responsive(state: &'s State) -> Self {
        let responsive = state
            .sessions
            .iter()
            .filter(|(_, session)| session.silent_since_ms.is_none());
        let mut planner = Self::new(state, &responsive.map(|(id, _)| *id).collect(), 0);
        planner.take_up_reservations();
        planner
    }

    fn position_of(&self, session: u64) -> Option<usize> {
        self.workers
            .binary_search_by_key(&session, |worker| worker.session)
            .ok()
    }

    /// The positions of the workers that haven't joined yet.
    fn expected(&self) -> std::ops::Range<usize> {
        self.workers
            .partition_point(|worker| worker.session < self.state.next_session())
            ..self.workers.len()
    }

    fn wake_at(&mut self, time_ms: Option<u64>) {
        self.wake_ms = self.wake_ms.into_iter().chain(time_ms).min();
    }

    fn add_workers(&mut self, joining: impl IntoIterator<Item = &'s WorkerDescriptor>) {
        for (descriptor, session) in joining.into_iter().zip(self.state.next_session()..) {
            self.capacity.add(&descriptor.capacity);
            let lifetime = if self.state.pools.contains_key(&*descriptor.pool) {
                WorkerLifetime::Expected
            } else {
                WorkerLifetime::Fixed
            };
            self.workers.push(Worker {
                lifetime,
                ..Worker::new(session, descriptor)
            });
        }
    }

    fn job(&self, id: u64) -> &'s Job {
        self.state
            .jobs
            .get(id)
            .expect("what stands in a line is a job")
    }

    /// Whether tasks of this bucket may be granted at all.
    fn is_open(&self, bucket: &Bucket) -> bool {
        !self.queue(bucket).paused && !self.state.awaits_publications(bucket)
    }

    fn queue(&self, bucket: &Bucket) -> &'s Queue {
        self.state
            .queues
            .get(&bucket.queue)
            .expect("a bucket's queue exists")
    }
}
