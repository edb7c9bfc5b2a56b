//! The leader's planner: reads a state, proposes grants. It decides nothing, since `apply` looks at every grant
//! again; so it may change with any release.
//!
//! The queue with the least recent usage for its weight comes first (module `lanes`); within a queue, jobs go in order.
//! Jobs with equal requirements share a bucket, and a task that fits no worker fits none later in the same plan. So a
//! plan looks at the head of each bucket, at each worker and at what it grants, but never at the rest of the queue. A
//! queue's first job that fits nowhere gets a reservation (module `reservations`).

mod ahead;
mod gangs;
mod lanes;
mod launches;
mod locality;
mod machines;
mod packing;
mod preempt;
mod purchase;
mod reservations;
mod retries;
mod spread;
mod worker;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use proto::{
    internal::{
        GrantGang, GrantRun, OpenSession, OrdinalRange, Preempt, assign_publications::Assignment,
        command::Command,
    },
    v1::AttemptKey,
};

pub(crate) use self::lanes::rank_of;
pub use self::launches::{GangDemand, Offer, WantedLaunch};
pub use self::locality::{Holders, Locality};
pub use self::machines::{Deferred, Demand};
pub(crate) use self::preempt::{Claimant, Forecast};
pub use self::purchase::{Purchase, Supply};
pub(crate) use self::reservations::{Barrier, Barriers};
use self::{
    gangs::{GangOutcome, Gangs},
    lanes::{Head, Lane},
    preempt::Preempting,
    reservations::Reserving,
    spread::Spread,
    worker::{Worker, WorkerLifetime},
};
use crate::{
    State,
    job::{Job, TaskPhase},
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

/// Tasks that a plan may grant though looking at the workers has used up its budget.
const MIN_GRANTS: usize = 64;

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

/// A plan's grants for one job.
#[derive(Debug, Clone, Copy, Default)]
struct JobGrants {
    /// Tasks in all.
    count: u32,
    /// The granted tasks whose memory request had grown.
    grown: u32,
    /// The ordinal from which to look for the job's next queued task.
    next: u32,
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

    /// Assigns publications whose session ended to the `heard` sessions, round-robin. Publications need no capacity; a
    /// draining worker gets them only if there is no other worker.
    fn publications(&self, heard: &BTreeSet<u64>) -> Vec<Assignment> {
        let mut turns = BTreeMap::new();
        let assign = |(job_id, ordinal): &(u64, u32)| {
            let job = self.state.jobs.get(*job_id)?;
            let attempt = AttemptKey {
                job_id: *job_id,
                ordinal: *ordinal,
                attempt: job.records.get(ordinal)?.attempt,
            };
            let needs = (
                &*job.settings.queue,
                self.state.needs_results_label(*job_id),
            );
            let sessions = turns
                .entry(needs)
                .or_insert_with(|| self.publishers(needs, heard).into_iter().cycle());
            Some(Assignment {
                attempt: Some(attempt),
                session: sessions.next()?,
            })
        };
        self.state
            .indexes
            .orphans
            .iter()
            .filter_map(assign)
            .take(limits::GRANTS_IN_AN_ENTRY)
            .collect()
    }

    /// The sessions that may publish for a queue. A publisher decides whether the task has succeeded, and acts for its owner.
    fn publishers(&self, (queue, needs_label): (&str, bool), heard: &BTreeSet<u64>) -> Vec<u64> {
        // An older worker would fail a publication to the grid's place for results.
        let serves = |id: &u64| {
            self.state.sessions.get(id).is_some_and(|session| {
                session.descriptor.serves(queue)
                    && (!needs_label
                        || session
                            .descriptor
                            .labels
                            .contains_key(proto::results::LABEL))
            })
        };
        let ready: Vec<u64> = self
            .workers
            .iter()
            .map(|worker| worker.session)
            .filter(serves)
            .collect();
        if ready.is_empty() {
            heard.iter().copied().filter(serves).collect()
        } else {
            ready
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

    /// Tasks of a head that this plan may still grant.
    fn pending(&self, head: &Head) -> u32 {
        let job = self.job(head.job_id());
        if self.state.lacks_memory_for_attempts(job) {
            return 0;
        }
        let taken = self.taken.get(&head.job_id()).copied().unwrap_or_default();
        let queued = match head.grown {
            Some(ordinal) => u32::from(
                job.startable() && !self.preempting.placed.contains(&(head.job_id(), ordinal)),
            ),
            None => job.counts.pending - (taken.count - taken.grown),
        };
        queued.min(job.remaining_capacity().saturating_sub(taken.count))
    }

    /// Grants capacity, queue by queue in turn. `None` when everything was looked at.
    fn fill(&mut self, cursor: &Cursor) -> Option<Cursor> {
        self.serve_new_machines();
        let mut lanes = self.lanes(cursor);
        while let Some((mut lane, quota)) = lanes.first(self) {
            match self.serve(&mut lane, quota) {
                QueueOutcome::Some => lanes.put_back(lane, self),
                QueueOutcome::Nothing => lanes.close(lane),
                QueueOutcome::OutOfBudget => {
                    lanes.put_back(lane, self);
                    return Some(lanes.cursor());
                }
            }
        }
        self.serve_entitled();
        None
    }

    /// Grants up to `quota` tasks of the first job of a queue that fits somewhere.
    fn serve(&mut self, lane: &mut Lane<'s>, quota: u64) -> QueueOutcome {
        while let Some(head) = lane.pop() {
            if self.steps_left == 0 || self.tasks_left == 0 {
                lane.push(head);
                return QueueOutcome::OutOfBudget;
            }
            self.steps_left = self.steps_left.saturating_sub(1);
            if head.bucket.requirements.nodes > 0 {
                let turn = self.serve_gang(&head);
                if turn != GangOutcome::Blocked {
                    lane.push_next(self.state, &head);
                }
                if turn == GangOutcome::Started {
                    return QueueOutcome::Some;
                }
                continue;
            }
            let wanted = u64::from(self.pending(&head)).min(quota);
            let granted = self.place(&head, wanted);
            let spread = |at: usize| {
                self.spreads
                    .get(&(&*head.bucket.queue, &*head.bucket.requirements, at))
            };
            let full = (0..head.bucket.requirements.shapes.len())
                .all(|at| spread(at).is_some_and(Spread::is_empty))
                && self.reserved_capacity(&head, false).is_none();
            // Once all its tasks have claims, the next job of the bucket may claim room too.
            let has_claims = full && self.preempt(&head);
            let closed = head
                .bucket
                .requirements
                .shapes
                .iter()
                .all(|shape| self.allowance(&head, shape) == 0);
            if has_claims {
                lane.push_next(self.state, &head);
            } else if (full || closed) && self.pending(&head) > 0 {
                if granted < wanted {
                    self.reserve(&head);
                } else if !closed {
                    self.reserving.passed.push(&head.bucket.requirements);
                }
            }
            if !full && !closed {
                if head.grown.is_none() && self.pending(&head) > 0 && granted > 0 {
                    lane.push(head);
                } else {
                    lane.push_next(self.state, &head);
                }
            }
            if granted > 0 {
                return QueueOutcome::Some;
            }
        }
        QueueOutcome::Nothing
    }

    /// Places up to `wanted` tasks of a head on workers; returns the number placed.
    fn place(&mut self, head: &Head<'s>, wanted: u64) -> u64 {
        let mut granted = self.use_reserved_capacity(head, wanted, true);
        for alternative in 0..head.bucket.requirements.shapes.len() {
            let shape = head.bucket.requirements.shapes[alternative];
            let key = (&*head.bucket.queue, &*head.bucket.requirements, alternative);
            if !self.spreads.contains_key(&key) {
                self.steps_left = self.steps_left.saturating_sub(self.workers.len());
                let placement = self.queue(head.bucket).placement;
                let spread =
                    Spread::new(&self.workers, &head.bucket.requirements, &shape, placement);
                self.spreads.insert(key, spread);
            }
            // Every plan makes progress, however small its budget.
            let steps = self.steps_left.max(MIN_GRANTS);
            let most = (wanted - granted)
                .min(self.allowance(head, &shape))
                .min(self.tasks_left as u64)
                .min(steps as u64);
            if most == 0 {
                continue;
            }
            let mut placed = self.place_retries(head, alternative, most);
            placed += self.place_near(head, alternative, most - placed);
            let spread = self.spreads.get_mut(&key).expect("it was made");
            let shares = spread.take(
                &mut self.workers,
                &head.bucket.requirements,
                &shape,
                (most - placed) as usize,
                &[],
            );
            granted += placed + self.hand_out(head, &shares, alternative, false);
        }
        granted + self.use_reserved_capacity(head, wanted - granted, false)
    }

    fn next_ordinal(&self, head: &Head) -> u32 {
        self.taken.get(&head.job_id()).map_or(0, |taken| taken.next)
    }

    /// A head's first queued task at or above `from`.
    fn queued_from(&self, head: &Head, from: u32) -> Option<u32> {
        head.grown.or_else(|| {
            Some(
                self.job(head.job_id())
                    .tasks
                    .next(from, TaskPhase::Pending)?
                    .0,
            )
        })
    }

    /// Proposes grants of a job's lowest queued tasks for `shares` of (worker's position, count); returns their number.
    fn hand_out(
        &mut self,
        head: &Head<'s>,
        shares: &[(usize, usize)],
        alternative: usize,
        ahead: bool,
    ) -> u64 {
        let id = head.job_id();
        let job = self.job(head.job_id());
        let mut at = self.next_ordinal(head);
        let mut total = 0u32;
        for (worker, count) in shares {
            let mut left = *count as u32;
            while left > 0 {
                let run = match head.grown {
                    Some(ordinal) => Some((ordinal, 1)),
                    None => job.tasks.next(at, TaskPhase::Pending),
                };
                let Some((first, run)) = run else { break };
                let count = run.min(left);
                self.workers[*worker].granted = id;
                let session = self.workers[*worker].session;
                let tasks = Some(OrdinalRange::run(first, count));
                self.grants.push(GrantRun {
                    session,
                    job_id: id,
                    tasks,
                    ahead,
                    alternative: alternative as u32,
                });
                if head.grown.is_none() {
                    at = first + count;
                }
                left -= count;
                total += count;
            }
        }
        if total > 0 {
            self.count_grants(head, total, alternative, ahead);
            self.taken.entry(id).or_default().next = at;
            self.note_start(head, shares);
        }
        u64::from(total)
    }

    /// Adds `total` granted tasks of a head to the plan's loads, licenses and budget.
    fn count_grants(&mut self, head: &Head<'s>, total: u32, alternative: usize, ahead: bool) {
        self.count_load(head, total, alternative, ahead);
        self.tasks_left = self.tasks_left.saturating_sub(total as usize);
        self.steps_left = self.steps_left.saturating_sub(total as usize);
    }

    fn count_load(&mut self, head: &Head<'s>, total: u32, alternative: usize, ahead: bool) {
        let taken = self.taken.entry(head.job_id()).or_default();
        taken.count += total;
        taken.grown += if head.grown.is_some() { total } else { 0 };
        let (load, _) = self
            .loads
            .get_mut(&*head.bucket.queue)
            .expect("every queue has a load");
        let shape = &head.bucket.requirements.shapes[alternative];
        (0..total).for_each(|_| load.lease(shape, ahead));
        self.preempting.placed.extend(
            head.grown
                .filter(|_| total > 0)
                .map(|ordinal| (head.job_id(), ordinal)),
        );
        if let Some(owner) = head.bucket.owner.as_deref() {
            let queue = self
                .state
                .queues
                .get(&head.bucket.queue)
                .expect("a bucket's queue exists");
            let load = self
                .owners
                .entry((&*head.bucket.queue, owner))
                .or_insert_with(|| queue.load_of(owner));
            (0..total).for_each(|_| load.lease(shape, ahead));
        }
        for (name, each) in &head.bucket.requirements.licenses {
            *self.licenses.entry(name).or_default() += u64::from(*each) * u64::from(total);
        }
    }
}

/// The result of serving a queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum QueueOutcome {
    /// Tasks were granted, and more may follow.
    Some,
    /// No job of the queue can get a grant now.
    Nothing,
    OutOfBudget,
}
