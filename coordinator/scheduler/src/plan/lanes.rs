//! The order in which queues are served: first the queues below their guarantee, then by tier, then by least recent usage of the
//! dominant resource relative to weight. The plan's own grants count as one second of usage, so that queues without
//! past usage also share free capacity by weight.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BinaryHeap},
    sync::Arc,
};

use super::{Cursor, Planner};
use crate::{
    State,
    resources::{
        requirements::Requirements,
        shape::{Resource, Shape},
    },
    sharing::{
        queue::{Load, Queue},
        usage::Usage,
    },
    state::indexes::{Bucket, QueuePosition, turn_of},
};

/// Resources in use now count as this many milliseconds of usage.
const PRESENT_MS: u64 = 1_000;
/// The fixed-point scale of shares: this value stands for the grid's whole capacity.
const UNIT: u128 = 1 << 32;

/// The first job of a bucket, or the first task of a bucket of tasks whose memory has grown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Head<'s> {
    pub turn: QueuePosition,
    /// A task that needs more memory than the others of its job.
    pub grown: Option<u32>,
    pub bucket: &'s Bucket,
}

impl<'s> Head<'s> {
    pub fn of_job(bucket: &'s Bucket, turn: QueuePosition) -> Self {
        Self {
            turn,
            grown: None,
            bucket,
        }
    }

    fn of_grown_task(bucket: &'s Bucket, turn: QueuePosition, ordinal: u32) -> Self {
        Self {
            turn,
            grown: Some(ordinal),
            bucket,
        }
    }

    pub fn job_id(&self) -> u64 {
        let (_, job_id) = self.turn;
        job_id
    }

    pub fn queue(&self) -> &'s str {
        &self.bucket.queue
    }

    pub fn requirements(&self) -> &'s Requirements {
        &self.bucket.requirements
    }

    pub fn is_multi_node(&self) -> bool {
        self.bucket.requirements.nodes > 0
    }

    /// Whether no job comes before this one in its bucket.
    pub fn is_first(&self, state: &State) -> bool {
        match self.grown {
            None => state.indexes.ready[self.bucket].get_min() == Some(self.turn),
            Some(ordinal) => {
                state.indexes.grown[self.bucket].get_min() == Some(&(self.turn, ordinal))
            }
        }
    }

    /// The job or task that follows this one in its bucket.
    pub fn successor(&self, state: &State) -> Option<Self> {
        match self.grown {
            None => {
                let (priority, job_id) = self.turn;
                let line = &state.indexes.ready[self.bucket];
                let turn = line.get_next((priority, job_id + 1))?;
                Some(Self::of_job(self.bucket, turn))
            }
            Some(ordinal) => {
                let line = &state.indexes.grown[self.bucket];
                let &(turn, next_ordinal) = line.get_next(&(self.turn, ordinal + 1))?;
                Some(Self::of_grown_task(self.bucket, turn, next_ordinal))
            }
        }
    }
}

/// One queue, with the heads of its buckets.
#[derive(Debug)]
pub(super) struct Lane<'s> {
    name: Arc<str>,
    queue: &'s Queue,
    heads: BinaryHeap<Reverse<Head<'s>>>,
}

impl<'s> Lane<'s> {
    pub fn pop(&mut self) -> Option<Head<'s>> {
        self.heads.pop().map(|Reverse(head)| head)
    }

    pub fn push(&mut self, head: Head<'s>) {
        self.heads.push(Reverse(head));
    }

    /// Pushes the successor of `head` in its bucket, if there is one.
    pub fn push_next(&mut self, state: &'s State, head: &Head<'s>) {
        if let Some(next) = head.successor(state) {
            self.push(next);
        }
    }

    pub fn peek(&self) -> Option<&Head<'s>> {
        self.heads.peek().map(|Reverse(head)| head)
    }
}

/// All queues that have something to grant, in the order in which they are served.
#[derive(Debug)]
pub(super) struct Lanes<'s> {
    order: BinaryHeap<Reverse<RankedSlot>>,
    /// A slot is empty while its lane is being served, and after the lane is closed.
    slots: Vec<Option<Lane<'s>>>,
    /// Queues from which this plan can grant nothing more.
    closed: Vec<Arc<str>>,
}

/// The rank of the lane in a slot. Among equal ranks, the lower slot is served first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct RankedSlot {
    rank: Rank,
    slot: usize,
}

/// A queue's rank; a lower rank is served first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Rank {
    has_its_guarantee: bool,
    tier: Reverse<i32>,
    share: u128,
}

/// A lane whose turn has come.
#[derive(Debug)]
pub(super) struct LaneTurn<'s> {
    pub lane: Lane<'s>,
    /// The number of tasks that it may get before another lane's turn.
    pub max_tasks: u64,
}

impl<'s> Lanes<'s> {
    /// Takes out the next lane to serve.
    pub fn next_turn(&mut self, planner: &Planner<'s>) -> Option<LaneTurn<'s>> {
        let Reverse(RankedSlot { rank, slot }) = self.order.pop()?;
        let lane = self.slots[slot]
            .take()
            .expect("a lane in the order is there");
        let max_tasks = self.tasks_in_turn(&lane, rank, planner);
        Some(LaneTurn { lane, max_tasks })
    }

    /// The number of tasks after which the lane that was just taken out may fall behind the next one.
    fn tasks_in_turn(&self, lane: &Lane<'s>, rank: Rank, planner: &Planner<'s>) -> u64 {
        let Some(Reverse(next)) = self.order.peek() else {
            return u64::MAX;
        };
        let Some(head) = lane.peek() else {
            return u64::MAX;
        };

        // Any task may be the one that fulfils the guarantee.
        if !rank.has_its_guarantee {
            return 1;
        }
        if next.rank.tier != rank.tier {
            return u64::MAX;
        }

        let lead = next.rank.share.saturating_sub(rank.share);
        let share_per_task = planner.share_of(head.requirements().shape(), lane.queue);
        let tasks_to_draw_level = u64::try_from(lead / share_per_task.max(1)).unwrap_or(u64::MAX);
        tasks_to_draw_level.saturating_add(1)
    }

    pub fn put_back(&mut self, lane: Lane<'s>, planner: &Planner<'s>) {
        let rank = planner.rank(&lane.name, lane.queue);
        let slot = self
            .slots
            .iter()
            .position(Option::is_none)
            .expect("it was taken out");

        self.slots[slot] = Some(lane);
        self.order.push(Reverse(RankedSlot { rank, slot }));
    }

    pub fn close(&mut self, lane: Lane<'s>) {
        self.closed.push(lane.name);
        // The lane's slot stays empty; `put_back` uses any empty slot.
    }

    /// The position at which an unfinished plan is resumed.
    pub fn cursor(self) -> Cursor {
        let mut cursor = Cursor::default();
        for lane in self.slots.into_iter().flatten() {
            let turn = lane.peek().map(|head| head.turn);
            cursor.at.insert(lane.name, turn);
        }
        for name in self.closed {
            cursor.at.insert(name, None);
        }
        cursor
    }

    /// All lanes, the one that is to be served first in front.
    pub fn in_order(mut self) -> Vec<Lane<'s>> {
        let mut lanes = Vec::with_capacity(self.slots.len());
        while let Some(Reverse(RankedSlot { slot, .. })) = self.order.pop() {
            lanes.extend(self.slots[slot].take());
        }
        lanes
    }
}

impl Cursor {
    /// Whether an earlier plan of this pass has looked at all jobs of a queue.
    fn has_finished(&self, queue: &str) -> bool {
        self.at.get(queue) == Some(&None)
    }

    /// The turn at which an earlier plan of this pass stopped in a queue.
    fn stopped_at(&self, queue: &str) -> Option<QueuePosition> {
        self.at.get(queue).copied().flatten()
    }
}

impl<'s> Planner<'s> {
    /// The queues that have something to grant, from where an earlier plan stopped.
    pub(super) fn lanes(&self, cursor: &Cursor) -> Lanes<'s> {
        let mut slots = Vec::new();
        let mut order = Vec::new();
        for (slot, (name, heads)) in self.heads_by_queue(cursor).into_iter().enumerate() {
            let queue = self
                .state
                .queues
                .get(name)
                .expect("a bucket's queue exists");
            let rank = self.rank(name, queue);
            order.push(Reverse(RankedSlot { rank, slot }));
            slots.push(Some(Lane {
                name: name.clone(),
                queue,
                heads,
            }));
        }

        Lanes {
            order: order.into(),
            slots,
            closed: Vec::new(),
        }
    }

    /// The head of each open bucket, at or after the cursor.
    fn heads_by_queue(
        &self,
        cursor: &Cursor,
    ) -> BTreeMap<&'s Arc<str>, BinaryHeap<Reverse<Head<'s>>>> {
        let indexes = &self.state.indexes;
        let mut by_queue: BTreeMap<_, BinaryHeap<_>> = BTreeMap::new();

        for (bucket, line) in &indexes.ready {
            if !self.is_open(bucket) || cursor.has_finished(&bucket.queue) {
                continue;
            }

            let heads = by_queue.entry(&bucket.queue).or_default();
            let first = match cursor.stopped_at(&bucket.queue) {
                Some(turn) => line.get_next(turn),
                None => line.get_min(),
            };
            if let Some(turn) = first {
                heads.push(Reverse(Head::of_job(bucket, turn)));
            }
        }

        for (bucket, line) in &indexes.grown {
            if !self.is_open(bucket) || cursor.has_finished(&bucket.queue) {
                continue;
            }

            let heads = by_queue.entry(&bucket.queue).or_default();
            let first = match cursor.stopped_at(&bucket.queue) {
                Some(turn) => line.get_next(&(turn, 0)),
                None => line.get_min(),
            };
            if let Some(&(turn, ordinal)) = first {
                heads.push(Reverse(Head::of_grown_task(bucket, turn, ordinal)));
            }
        }

        by_queue
    }

    /// The place in the queue of a job, or of its task whose memory has grown, if it may start.
    pub(super) fn head_of(&self, job_id: u64, grown: Option<u32>) -> Option<Head<'s>> {
        match grown {
            None => self.head_of_job(job_id),
            Some(ordinal) => self.head_of_grown_task(job_id, ordinal),
        }
    }

    fn head_of_job(&self, job_id: u64) -> Option<Head<'s>> {
        let job = self.state.jobs.get(job_id)?;
        if !job.ready() {
            return None;
        }

        let indexes = &self.state.indexes;
        let (bucket, _) = indexes
            .ready
            .get_key_value(&indexes.bucket(&job.settings))?;
        Some(Head::of_job(bucket, turn_of(&job.settings, job_id)))
    }

    fn head_of_grown_task(&self, job_id: u64, ordinal: u32) -> Option<Head<'s>> {
        let job = self.state.jobs.get(job_id)?;
        let memory_mib = job.records.get(&ordinal)?.memory_mib;
        let requirements = Arc::new(job.settings.requirements.grown(memory_mib));

        let indexes = &self.state.indexes;
        let key = indexes.bucket_for(&job.settings, requirements);
        let (bucket, line) = indexes.grown.get_key_value(&key)?;

        let turn = turn_of(&job.settings, job_id);
        if !line.contains(&(turn, ordinal)) {
            return None;
        }
        Some(Head::of_grown_task(bucket, turn, ordinal))
    }

    pub(super) fn is_served_before(&self, one: &Bucket, other: &Bucket) -> bool {
        self.is_queue_served_before(&one.queue, &other.queue)
    }

    pub(super) fn is_queue_served_before(&self, one: &str, other: &str) -> bool {
        let queues = &self.state.queues;
        self.rank(one, &queues[one]) < self.rank(other, &queues[other])
    }

    fn rank(&self, name: &str, queue: &Queue) -> Rank {
        self.queue_usage[name].rank(queue, &self.capacity)
    }

    /// The amount that one more task of this shape adds to its queue's share.
    fn share_of(&self, shape: &Shape, queue: &Queue) -> u128 {
        dominant_share(
            |resource| present_usage(shape, resource),
            queue,
            &self.capacity,
        )
    }
}

impl State {
    /// Whether a job comes before another in one queue.
    pub(crate) fn stands_before(&self, id: u64, other: u64) -> bool {
        let (Some(job), Some(other_job)) = (self.jobs.get(id), self.jobs.get(other)) else {
            return false;
        };

        job.settings.queue == other_job.settings.queue
            && turn_of(&job.settings, id) < turn_of(&other_job.settings, other)
    }
}

/// A queue's rank in the current state, for `explain`.
pub(crate) fn rank_of(state: &State, queue: &Queue, capacity: &Shape) -> Rank {
    QueueUsage::of(state, queue).rank(queue, capacity)
}

/// What a queue uses now, and what it has used recently.
#[derive(Debug, Clone, Copy)]
pub(super) struct QueueUsage {
    pub load: Load,
    recent: Usage,
}

impl QueueUsage {
    pub fn of(state: &State, queue: &Queue) -> Self {
        Self {
            load: queue.load,
            recent: queue
                .usage
                .until(state.time_ms, &queue.load.used, state.half_life_ms),
        }
    }

    fn rank(&self, queue: &Queue, capacity: &Shape) -> Rank {
        Rank {
            has_its_guarantee: !queue.is_short(&self.load),
            tier: Reverse(queue.policy.tier),
            share: dominant_share(|resource| self.amount(resource), queue, capacity),
        }
    }

    fn amount(&self, resource: Resource) -> u128 {
        u128::from(self.recent.amount(resource)) + present_usage(&self.load.used, resource)
    }
}

/// The usage that a resource counts for while it is in use.
fn present_usage(in_use: &Shape, resource: Resource) -> u128 {
    u128::from(in_use.amount(resource)) * u128::from(PRESENT_MS)
}

/// The largest fraction of any resource of the grid that the amounts take, divided by the queue's weight.
fn dominant_share(amount: impl Fn(Resource) -> u128, queue: &Queue, capacity: &Shape) -> u128 {
    let weight = u128::from(queue.weight.max(1));

    let mut largest = 0;
    for resource in Resource::ALL {
        let weighted_capacity = u128::from(capacity.amount(resource)) * weight;
        let scaled_amount = amount(resource).saturating_mul(UNIT);
        if let Some(share) = scaled_amount.checked_div(weighted_capacity) {
            largest = share.max(largest);
        }
    }
    largest
}
