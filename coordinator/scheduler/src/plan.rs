//! The leader's planner: reads a state, proposes grants. It decides nothing, since `apply` looks at every grant
//! again; so it may change with any release.
//!
//! The queue with the least recent usage for its weight comes first (module `lanes`); within a queue, jobs go in order.
//! Jobs with equal requirements share a bucket, and a task that fits no worker fits none later in the same plan. So a
//! plan looks at the head of each bucket, at each worker and at what it grants, but never at the rest of the queue. A
//! queue's first job that fits nowhere gets a reservation (module `reservations`).

mod ahead;
mod dependents;
mod gangs;
mod grants;
mod hints;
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
mod trials;
mod worker;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::Arc,
};

use proto::internal::{
    GrantGang, GrantRun, OpenSession, Preempt, assign_publications::Assignment, command::Command,
};

pub use self::hints::{HintChanges, Hints, NewHint};
pub(crate) use self::lanes::rank_of;
pub use self::launches::{GangDemand, Offer, WantedLaunch};
pub use self::locality::{Holders, Locality};
pub use self::machines::{Deferred, Demand};
pub(crate) use self::preempt::{Claimant, Forecast};
pub use self::purchase::{Purchase, Supply};
pub(crate) use self::reservations::{Barrier, Barriers};
pub(crate) use self::trials::NextTrial;
use self::{
    gangs::Gangs,
    grants::JobGrants,
    lanes::QueueUsage,
    preempt::Preempting,
    reservations::Reserving,
    spread::{Spread, SpreadKey},
    trials::Trials,
    worker::{Worker, WorkerLifetime},
};
use crate::{
    State,
    job::Job,
    limits,
    resources::{session::WorkerDescriptor, shape::Shape},
    sharing::queue::{Load, Queue},
    state::indexes::{Bucket, QueuePosition},
};

/// The position at which an unfinished plan is resumed.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Cursor {
    /// For each queue the priority (negated) and number of the first job that was not looked at; absent: none is left.
    at: BTreeMap<Arc<str>, Option<QueuePosition>>,
    /// The log time before which no plan looks for victims, for example because the last search was expensive.
    search_from_ms: u64,
}

impl Cursor {
    /// Lets the next plans look for victims only from this log time on.
    pub fn allow_evictions_from(&mut self, log_ms: u64) {
        self.search_from_ms = log_ms;
    }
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

/// Like [`plan`], and uses what workers have fetched. Among the workers that have room for a task, it prefers those that
/// hold its inputs, and a worker gets the tasks that were hinted to it.
pub fn plan_near<'s>(
    state: &'s State,
    heard: &BTreeSet<u64>,
    locality: Option<&'s mut dyn Locality>,
    hints: &'s Hints,
    cursor: &Cursor,
    budget: usize,
) -> Plan {
    let heard = relevant_sessions(state, heard);
    let mut planner = Planner::new(state, heard, budget);
    planner.locality = locality;
    planner.hints = hints;
    planner.run(heard, &[], cursor)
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

    let heard = relevant_sessions(state, heard);
    Planner::new(state, heard, budget).run(heard, &joining, cursor)
}

/// The sessions that a plan must look at: none while nothing waits, and no capacity is reserved or claimed.
/// Otherwise each of thousands of workers that reconnect after a failover would cause a look at all the others.
fn relevant_sessions<'h>(state: &State, heard: &'h BTreeSet<u64>) -> &'h BTreeSet<u64> {
    static NONE: BTreeSet<u64> = BTreeSet::new();

    let indexes = &state.indexes;
    let nothing_waits =
        indexes.ready.is_empty() && indexes.grown.is_empty() && indexes.orphans.is_empty();
    let is_settled = nothing_waits && state.reservations().is_empty() && !has_claims(state);
    if is_settled { &NONE } else { heard }
}

fn has_claims(state: &State) -> bool {
    state.preempts()
        && state
            .sessions
            .values()
            .any(|session| !session.claims.is_empty())
}

struct Planner<'s> {
    state: &'s State,
    /// The workers, in the order of their sessions. A worker's *position* is its index here.
    workers: Vec<Worker<'s>>,
    locality: Option<&'s mut dyn Locality>,
    hints: &'s Hints,
    /// The total capacity of all workers.
    capacity: Shape,
    /// Each queue's load including this plan's grants, and its recent usage.
    queue_usage: BTreeMap<&'s str, QueueUsage>,
    /// Loads including this plan's grants; only for owners who got a grant from a bucket of their own.
    owner_loads: BTreeMap<OwnerInQueue<'s>, Load>,
    /// Licenses that the plan has handed out.
    licenses: BTreeMap<&'s str, u64>,
    job_grants: BTreeMap<u64, JobGrants>,
    /// The candidate workers for each shape that the plan has tried to place.
    spreads: BTreeMap<SpreadKey<'s>, Spread>,
    reserving: Reserving<'s>,
    /// By session: the capacity that is kept for dependents.
    kept_rooms: BTreeMap<u64, dependents::KeptRoom>,
    /// The log time at which time alone may change the plan.
    wake_ms: Option<u64>,
    gangs: Gangs<'s>,
    preempting: Preempting<'s>,
    trials: Trials<'s>,
    /// The rest of the plan's budget.
    steps_left: usize,
    /// The further tasks whose grants fit into the log entry.
    tasks_left: usize,
    grants: Vec<GrantRun>,
}

/// The unit to which a quota applies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct OwnerInQueue<'s> {
    queue: &'s str,
    owner: &'s str,
}

impl<'s> Planner<'s> {
    fn new(state: &'s State, heard: &BTreeSet<u64>, budget: usize) -> Self {
        let workers = workers_in_service(state, heard);

        let mut capacity = Shape::default();
        for worker in &workers {
            capacity.add(&worker.descriptor.capacity);
        }

        let queue_usage = state
            .queues
            .iter()
            .map(|(name, queue)| (&**name, QueueUsage::of(state, queue)))
            .collect();

        let mut planner = Self {
            state,
            workers,
            locality: None,
            hints: Hints::none(),
            capacity,
            queue_usage,
            owner_loads: BTreeMap::new(),
            licenses: BTreeMap::new(),
            job_grants: BTreeMap::new(),
            spreads: BTreeMap::new(),
            reserving: Reserving::default(),
            kept_rooms: BTreeMap::new(),
            wake_ms: None,
            preempting: Preempting::default(),
            trials: Trials::default(),
            gangs: Gangs::default(),
            steps_left: budget,
            tasks_left: limits::GRANTS_IN_AN_ENTRY,
            grants: Vec::new(),
        };
        planner.keep_room_for_dependents();
        planner
    }

    /// A planner that answers questions, with all workers that aren't silent.
    fn of_responsive(state: &'s State) -> Self {
        let responsive: BTreeSet<u64> = state
            .sessions
            .iter()
            .filter(|(_, session)| session.silent_since_ms.is_none())
            .map(|(id, _)| *id)
            .collect();

        let mut planner = Self::new(state, &responsive, 0);
        planner.take_up_reservations();
        planner
    }

    /// Makes one plan, from `cursor` on, until all queues are served or the budget is used up.
    fn run(
        mut self,
        heard: &BTreeSet<u64>,
        joining: &'s [WorkerDescriptor],
        cursor: &Cursor,
    ) -> Plan {
        let publications = self.assign_publications(heard);

        self.add_workers(joining);
        self.reserving.is_resumed = !cursor.at.is_empty();
        self.take_up_reservations();
        self.allow_evictions(cursor.search_from_ms);

        // A job may then reserve or evict for the machines that it lacks, even if nothing else has happened.
        if !heard.is_empty() {
            self.wake_at(self.state.next_end_of_shortage_ms());
        }

        let stopped_at = self.serve_queues(cursor);
        let finished = stopped_at.is_none();
        let mut next_cursor = stopped_at.unwrap_or_default();
        next_cursor.search_from_ms = cursor.search_from_ms;

        if finished {
            self.grant_ahead();

            if let Some(until_ms) = self.preempting.pause_until_ms(self.state.time_ms) {
                next_cursor.search_from_ms = until_ms;
            }
        } else {
            // The rest of the pass is another plan, which knows only the reservations that are stored.
            for reservation in &self.reserving.held {
                reservation.contest();
            }
        }

        self.wake_at(self.next_lending_ms());

        Plan {
            reservations: self.reservation_changes(),
            gangs: self.gangs.grants,
            grants: self.grants,
            publications,
            finished,
            cursor: next_cursor,
            preempt: self.preempting.command,
            wake_ms: self.wake_ms,
        }
    }

    /// Adds workers that haven't joined yet, with the sessions that they would get.
    fn add_workers(&mut self, joining: impl IntoIterator<Item = &'s WorkerDescriptor>) {
        for (descriptor, session) in joining.into_iter().zip(self.state.next_session()..) {
            let mut worker = Worker::new(session, descriptor);
            if self.state.pools.contains_key(&*descriptor.pool) {
                worker.lifetime = WorkerLifetime::Expected;
            }

            self.capacity.add(&descriptor.capacity);
            self.workers.push(worker);
        }
    }

    fn position_of(&self, session: u64) -> Option<usize> {
        self.workers
            .binary_search_by_key(&session, |worker| worker.session)
            .ok()
    }

    /// The positions of the workers that haven't joined yet.
    fn expected(&self) -> Range<usize> {
        let next_session = self.state.next_session();
        let joined = self
            .workers
            .partition_point(|worker| worker.session < next_session);
        joined..self.workers.len()
    }

    /// Whether a worker has joined, has no lease, and hasn't run any task to its end.
    fn is_unused(&self, worker: &Worker) -> bool {
        if worker.leases > 0 {
            return false;
        }

        let Some(session) = self.state.sessions.get(&worker.session) else {
            return false;
        };
        session.health.succeeded_ms.is_none() && session.health.failing_since_ms == 0
    }

    fn wake_at(&mut self, time_ms: Option<u64>) {
        self.wake_ms = earliest(self.wake_ms, time_ms);
    }

    fn spend_steps(&mut self, steps: usize) {
        self.steps_left = self.steps_left.saturating_sub(steps);
    }

    /// Whether the plan has used up its steps, or filled its log entry.
    fn is_out_of_budget(&self) -> bool {
        self.steps_left == 0 || self.tasks_left == 0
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

    /// A queue's load, including this plan's grants and claims.
    fn load_of(&self, queue: &str) -> &Load {
        &self.queue_usage[queue].load
    }
}

/// The workers of the `heard` sessions that accept tasks, in the order of their sessions.
fn workers_in_service<'s>(state: &'s State, heard: &BTreeSet<u64>) -> Vec<Worker<'s>> {
    let mut workers = Vec::with_capacity(heard.len());

    // Both are sorted, and one pass over the two costs a fraction of a lookup for each session.
    let mut sessions = state.sessions.iter().peekable();
    for id in heard {
        while sessions.next_if(|(other, _)| *other < id).is_some() {}
        let Some((_, session)) = sessions.next_if(|(other, _)| *other == id) else {
            continue;
        };
        if !session.accepts() {
            continue;
        }

        let mut worker = Worker::of(*id, session);
        if state.pools.contains_key(&*worker.descriptor.pool) {
            worker.lifetime = WorkerLifetime::Pooled;
        }
        workers.push(worker);
    }
    workers
}

/// The earlier of two times, or the one that is present.
fn earliest(one_ms: Option<u64>, other_ms: Option<u64>) -> Option<u64> {
    one_ms.into_iter().chain(other_ms).min()
}
