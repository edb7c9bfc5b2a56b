//! The place of each task of a job: untouched tasks take no memory, the others three bits each.
//!
//! Tasks come in chunks of 256. All tasks of absent chunks are in one common place, so an array of any length costs
//! nothing until it is touched, and an untouched array is cancelled in constant time.

use std::{collections::BTreeMap, sync::Arc};

use super::{
    attempt_records::{AttemptRecords, EndedAttempt},
    small_map::SmallMap,
    span::Span,
};

/// Tasks in a chunk.
pub(crate) const CHUNK: u32 = 256;
const WORDS: usize = CHUNK as usize / 64;

/// The coarse state of a task. The discriminant is its three-bit code.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum TaskPhase {
    /// The task may be granted, as soon as its job is ready.
    Pending = 0,
    /// The task has a record, and may not be granted: leased, running, publishing, waiting for its back-off.
    Active = 1,
    Succeeded = 2,
    Failed = 3,
    Cancelled = 4,
    Skipped = 5,
    /// The task waits for the task at the same ordinal in another array.
    Blocked = 6,
}

impl TaskPhase {
    pub const ENDS: [Self; 4] = [
        Self::Succeeded,
        Self::Failed,
        Self::Cancelled,
        Self::Skipped,
    ];

    /// Decodes a place. Panics on an unknown code, which the validation of snapshots rules out.
    pub fn from_code(code: u8) -> Self {
        match code {
            0 => Self::Pending,
            1 => Self::Active,
            2 => Self::Succeeded,
            3 => Self::Failed,
            4 => Self::Cancelled,
            5 => Self::Skipped,
            6 => Self::Blocked,
            _ => unreachable!("not a place: {code}"),
        }
    }
}

#[derive(Debug, Clone)]
pub(crate) struct Tasks {
    count: u32,
    /// The place of all tasks whose chunk is absent.
    rest: TaskPhase,
    chunks: SmallMap<Arc<Chunk>>,
    /// Derived: the bytes of the facts in all chunks.
    facts_bytes: u64,
    /// Derived: no task below this ordinal is pending.
    low: u32,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Chunk {
    pub planes: [[u64; WORDS]; 3],
    pub facts: Option<AttemptRecords>,
}

impl Chunk {
    fn uniform(place: TaskPhase) -> Self {
        let code = place as u8;
        let plane = |bit: u8| {
            if code >> bit & 1 == 1 {
                [u64::MAX; WORDS]
            } else {
                [0; WORDS]
            }
        };
        Self {
            planes: [plane(0), plane(1), plane(2)],
            facts: None,
        }
    }

    fn facts_bytes(&self) -> u64 {
        self.facts.as_ref().map_or(0, AttemptRecords::bytes)
    }

    pub fn place(&self, position: u32) -> TaskPhase {
        let word = position as usize / 64;
        let bit = position % 64;
        let code = (0..3).fold(0, |code, plane| {
            code | ((self.planes[plane][word] >> bit & 1) as u8) << plane
        });
        TaskPhase::from_code(code)
    }

    /// The tasks of one word that are in a place.
    fn word(&self, word: usize, place: TaskPhase) -> u64 {
        let code = place as u8;
        (0..3).fold(u64::MAX, |bits, plane| {
            let plane_bits = self.planes[plane][word];
            bits & if code >> plane & 1 == 1 {
                plane_bits
            } else {
                !plane_bits
            }
        })
    }

    fn write(&mut self, word: usize, mask: u64, place: TaskPhase) {
        let code = place as u8;
        for (plane, bits) in self.planes.iter_mut().enumerate() {
            if code >> plane & 1 == 1 {
                bits[word] |= mask;
            } else {
                bits[word] &= !mask;
            }
        }
    }

    /// Moves the span's tasks in place `from` to `to`, in the chunk that begins at `start`; returns their number.
    fn shift(&mut self, span: &Span, start: u32, from: TaskPhase, to: TaskPhase) -> u32 {
        let mut moved = 0;
        for word in 0..WORDS {
            let hit = self.word(word, from) & span.bits(start + word as u32 * 64);
            if hit != 0 {
                self.write(word, hit, to);
                moved += hit.count_ones();
            }
        }
        moved
    }

    /// The first run of tasks in a place at or above `from`, below `end`: (first, count).
    fn next(&self, from: u32, end: u32, place: TaskPhase) -> Option<(u32, u32)> {
        let mut at = from;
        let first = loop {
            if at >= end {
                return None;
            }
            let bits = self.word(at as usize / 64, place) >> (at % 64);
            if bits != 0 {
                break at + bits.trailing_zeros();
            }
            at = (at / 64 + 1) * 64;
        };
        if first >= end {
            return None;
        }
        let mut last = first;
        loop {
            let bits = self.word(last as usize / 64, place) >> (last % 64);
            let ones = bits.trailing_ones().min(64 - last % 64);
            last += ones;
            if last >= end || ones == 0 || last % 64 != 0 {
                break;
            }
        }
        Some((first, last.min(end) - first))
    }
}

/// The words of a chunk that positions `from..end` touch, with the bits of each.
fn masks(from: u32, end: u32) -> impl Iterator<Item = (usize, u64)> {
    (from / 64..end.div_ceil(64)).map(move |word| {
        let low = from.saturating_sub(word * 64).min(64);
        let high = (end - word * 64).min(64);
        let mask = if high == 64 {
            u64::MAX
        } else {
            (1 << high) - 1
        };
        (word as usize, mask & (u64::MAX << low))
    })
}

impl Tasks {
    pub fn new(count: u32, place: TaskPhase) -> Self {
        Self {
            count,
            rest: place,
            chunks: SmallMap::Empty,
            facts_bytes: 0,
            low: 0,
        }
    }

    pub fn count(&self) -> u32 {
        self.count
    }

    pub fn rest(&self) -> TaskPhase {
        self.rest
    }

    /// The chunks from this number on.
    pub fn chunks_from(&self, from: u32) -> impl Iterator<Item = (u32, &Arc<Chunk>)> {
        self.chunks
            .range(from..)
            .map(|(number, chunk)| (*number, chunk))
    }

    /// Starts to restore tasks from a snapshot; [`Tasks::insert`] adds the chunks.
    pub fn restore(count: u32, rest: TaskPhase) -> Self {
        Self {
            count,
            rest,
            chunks: SmallMap::Empty,
            facts_bytes: 0,
            low: 0,
        }
    }

    /// Adds a chunk from a snapshot.
    pub fn insert(&mut self, number: u32, chunk: Arc<Chunk>) {
        self.facts_bytes += chunk.facts_bytes();
        self.facts_bytes -= self
            .chunks
            .insert(number, chunk)
            .map_or(0, |former| former.facts_bytes());
    }

    pub fn place(&self, ordinal: u32) -> TaskPhase {
        self.chunks
            .get(&(ordinal / CHUNK))
            .map_or(self.rest, |chunk| chunk.place(ordinal % CHUNK))
    }

    /// The number of tasks in a chunk; only the last chunk may be short.
    pub fn length_of(&self, number: u32) -> u32 {
        (self.count - number * CHUNK).min(CHUNK)
    }

    /// The first run of tasks in a place at or above `from`. It may be a part of a longer one.
    pub fn next(&self, from: u32, place: TaskPhase) -> Option<(u32, u32)> {
        let mut at = if place == TaskPhase::Pending {
            from.max(self.low)
        } else {
            from
        };
        if at >= self.count {
            return None;
        }
        // Fast path: the run is usually in the chunk of `at`.
        if let Some(chunk) = self.chunks.get(&(at / CHUNK)) {
            let number = at / CHUNK;
            if let Some((first, count)) = chunk.next(at % CHUNK, self.length_of(number), place) {
                return Some((number * CHUNK + first, count));
            }
            at = (number + 1).saturating_mul(CHUNK);
        }
        for (number, chunk) in self.chunks.range(at / CHUNK..) {
            let start = number * CHUNK;
            if at < start && self.rest == place {
                return Some((at, start - at));
            }
            let from = at.max(start) - start;
            if let Some((first, count)) = chunk.next(from, self.length_of(*number), place) {
                return Some((start + first, count));
            }
            at = start + CHUNK;
        }
        (at < self.count && self.rest == place).then(|| (at, self.count - at))
    }

    /// A task's place, and how many consecutive tasks from it on share that place; the real run may be longer.
    pub fn run_at(&self, ordinal: u32) -> (TaskPhase, u32) {
        let place = self.place(ordinal);
        (
            place,
            self.next(ordinal, place).map_or(1, |(_, count)| count),
        )
    }

    /// The number of tasks of `first..end` that are in a place.
    pub fn count_in(&self, first: u32, end: u32, place: TaskPhase) -> u32 {
        let mut total = 0;
        let mut at = first;
        while let Some((run, count)) = self.next(at, place) {
            if run >= end {
                break;
            }
            total += count.min(end - run);
            at = run + count;
        }
        total
    }

    /// The number of tasks of `first..end`, which must not be empty, in each place, by its code.
    pub fn count_places(&self, first: u32, end: u32) -> [u32; 7] {
        let mut counts = [0; 7];
        for (number, chunk) in self.chunks.range(first / CHUNK..=(end - 1) / CHUNK) {
            let start = number * CHUNK;
            for (word, mask) in masks(first.max(start) - start, end.min(start + CHUNK) - start) {
                for (count, code) in counts.iter_mut().zip(0..) {
                    *count += (chunk.word(word, TaskPhase::from_code(code)) & mask).count_ones();
                }
            }
        }
        let touched: u32 = counts.iter().sum();
        counts[self.rest as usize] += end - first - touched;
        counts
    }

    /// The number of tasks of a span that are in a place.
    pub fn count_of(&self, span: &Span, place: TaskPhase) -> u32 {
        if span.step == 1 {
            return self.count_in(span.first, span.end, place);
        }
        let mut total = 0;
        let mut at = span.first;
        let untouched = |from, to| {
            if self.rest == place {
                span.count_between(from, to)
            } else {
                0
            }
        };
        for (number, chunk) in self
            .chunks
            .range(span.first / CHUNK..=(span.end - 1) / CHUNK)
        {
            let start = number * CHUNK;
            total += untouched(at, start);
            for word in 0..WORDS {
                total +=
                    (chunk.word(word, place) & span.bits(start + word as u32 * 64)).count_ones();
            }
            at = start + CHUNK;
        }
        total + untouched(at, span.end)
    }

    /// The tasks of a span that have ended and had not in `before`, found 64 at a time.
    pub fn ended_since<'t>(
        &'t self,
        before: &'t Tasks,
        span: Span,
    ) -> impl Iterator<Item = u32> + 't {
        let bases = std::iter::successors(Some(span.first), move |at| {
            Some(span.next_from(at / 64 * 64 + 64))
        });
        bases
            .take_while(move |at| *at < span.end)
            .map(|at| at / 64 * 64)
            .flat_map(move |base| {
                let mut bits = self.ended_word(base) & !before.ended_word(base) & span.bits(base);
                std::iter::from_fn(move || {
                    let lowest = (bits != 0).then(|| bits.trailing_zeros())?;
                    bits &= bits - 1;
                    Some(base + lowest)
                })
            })
    }

    /// A bit for each of the 64 tasks from `base` on that has ended.
    fn ended_word(&self, base: u32) -> u64 {
        let word = (base % CHUNK / 64) as usize;
        match self.chunks.get(&(base / CHUNK)) {
            Some(chunk) => TaskPhase::ENDS
                .iter()
                .fold(0, |bits, place| bits | chunk.word(word, *place)),
            None if TaskPhase::ENDS.contains(&self.rest) => u64::MAX,
            None => 0,
        }
    }

    /// Puts one task into a place.
    pub fn set(&mut self, ordinal: u32, place: TaskPhase) {
        self.fill(ordinal, ordinal + 1, place);
    }

    /// Puts all of `first..end` into a place.
    pub fn fill(&mut self, first: u32, end: u32, place: TaskPhase) {
        let mut at = first;
        while at < end {
            let number = at / CHUNK;
            let stop = end.min((number + 1) * CHUNK);
            let from = at % CHUNK;
            let to = stop - number * CHUNK;
            let chunk = self.chunk_mut(number);
            for (word, mask) in masks(from, to) {
                chunk.write(word, mask, place);
            }
            at = stop;
        }
        self.moved(first, end, place);
    }

    /// Moves the tasks of `first..end` in place `from` to `to`; returns their number.
    pub fn shift(&mut self, first: u32, end: u32, from: TaskPhase, to: TaskPhase) -> u32 {
        let whole = first == 0 && end == self.count;
        let mut moved = 0;
        if whole {
            if self.rest == from {
                let present: u32 = self
                    .chunks
                    .keys()
                    .map(|number| self.length_of(*number))
                    .sum();
                moved += self.count - present;
                self.rest = to;
            }
            let numbers: Vec<u32> = self.chunks.keys().copied().collect();
            for number in numbers {
                let length = self.length_of(number);
                moved += self.shift_within(number, 0, length, from, to);
            }
        } else {
            let untouched = Arc::new(Chunk::uniform(to));
            let mut at = first;
            while at < end {
                let number = at / CHUNK;
                let stop = end.min((number + 1) * CHUNK);
                let all = at.is_multiple_of(CHUNK) && stop - at == self.length_of(number);
                if self.chunks.contains_key(&number) || (self.rest == from && !all) {
                    moved += self.shift_within(number, at % CHUNK, stop - number * CHUNK, from, to);
                } else if self.rest == from {
                    // All untouched chunks that move as a whole share one allocation.
                    self.chunks.insert(number, untouched.clone());
                    moved += stop - at;
                }
                at = stop;
            }
        }
        if from == TaskPhase::Pending || to == TaskPhase::Pending {
            self.moved(first, end, to);
        }
        moved
    }

    /// Moves the span's tasks in place `from` to `to`; returns their number.
    pub fn shift_span(&mut self, span: &Span, from: TaskPhase, to: TaskPhase) -> u32 {
        if span.step == 1 {
            return self.shift(span.first, span.end, from, to);
        }
        let mut moved = 0;
        // Untouched chunks that the span enters at the same offset end up equal, and share one allocation.
        let mut alike: BTreeMap<u32, Arc<Chunk>> = BTreeMap::new();
        let mut at = span.first;
        while at < span.end {
            let number = at / CHUNK;
            let start = number * CHUNK;
            let end = (number + 1) * CHUNK;
            let known = self.chunks.contains_key(&number);
            if !known && self.rest == from && start >= span.first && end <= span.end {
                let chunk = alike.entry(at - start).or_insert_with(|| {
                    let mut chunk = Chunk::uniform(from);
                    chunk.shift(span, start, from, to);
                    Arc::new(chunk)
                });
                self.chunks.insert(number, Arc::clone(chunk));
                moved += span.count_between(start, end);
            } else if known || self.rest == from {
                moved += self.chunk_mut(number).shift(span, start, from, to);
            }
            at = span.next_from(end);
        }
        if to == TaskPhase::Pending {
            self.low = self.low.min(span.first);
        }
        moved
    }

    fn shift_within(
        &mut self,
        number: u32,
        from_position: u32,
        to_position: u32,
        from: TaskPhase,
        to: TaskPhase,
    ) -> u32 {
        let chunk = self.chunk_mut(number);
        let mut moved = 0;
        for (word, mask) in masks(from_position, to_position) {
            let hit = chunk.word(word, from) & mask;
            if hit != 0 {
                chunk.write(word, hit, to);
                moved += hit.count_ones();
            }
        }
        moved
    }

    /// Updates `low` after tasks of `first..end` moved to `place`.
    fn moved(&mut self, first: u32, end: u32, place: TaskPhase) {
        if place == TaskPhase::Pending {
            self.low = self.low.min(first);
        } else if first <= self.low {
            self.low = self.low.max(end.min(self.count));
        }
    }

    /// Raises `low` to the first pending task.
    pub fn raise_low(&mut self) {
        self.low = self
            .next(self.low, TaskPhase::Pending)
            .map_or(self.count, |(first, _)| first);
    }

    fn chunk_mut(&mut self, number: u32) -> &mut Chunk {
        let rest = self.rest;
        Arc::make_mut(
            self.chunks
                .get_or_insert_with(number, || Arc::new(Chunk::uniform(rest))),
        )
    }

    pub fn append_fact(&mut self, ordinal: u32, base_ms: i64, fact: &EndedAttempt) {
        let length = self.length_of(ordinal / CHUNK) as usize;
        let chunk = self.chunk_mut(ordinal / CHUNK);
        let before = chunk.facts_bytes();
        let facts = chunk
            .facts
            .get_or_insert_with(|| AttemptRecords::new(length));
        facts.append((ordinal % CHUNK) as usize, base_ms, fact);
        self.facts_bytes = facts.bytes() + self.facts_bytes - before;
    }

    /// The bytes that the facts of all attempts take.
    pub fn facts_bytes(&self) -> u64 {
        self.facts_bytes
    }

    /// The memory of the chunks and their facts, whose buffers have a quarter to spare.
    pub fn footprint(&self) -> u64 {
        self.chunks.footprint()
            + 168 * self.chunks.len() as u64
            + self.facts_bytes
            + self.facts_bytes / 4
    }

    fn facts_at(&self, ordinal: u32) -> Option<&AttemptRecords> {
        self.chunks.get(&(ordinal / CHUNK))?.facts.as_ref()
    }

    pub fn newest_attempt(&self, ordinal: u32) -> u32 {
        self.facts_at(ordinal)
            .map_or(0, |facts| facts.newest_attempt((ordinal % CHUNK) as usize))
    }

    pub fn newest_fact(&self, ordinal: u32, base_ms: i64) -> Option<EndedAttempt> {
        self.facts_at(ordinal)?
            .newest((ordinal % CHUNK) as usize, base_ms)
    }

    pub fn facts(&self, ordinal: u32, base_ms: i64) -> Vec<EndedAttempt> {
        self.facts_at(ordinal).map_or_else(Vec::new, |facts| {
            facts.all((ordinal % CHUNK) as usize, base_ms)
        })
    }

    /// Counts by place, slowly; for checks.
    pub fn census(&self) -> [u32; 7] {
        let mut counts = [0; 7];
        let mut present = 0;
        for (number, chunk) in self.chunks.range(..) {
            let length = self.length_of(*number);
            present += length;
            for position in 0..length {
                counts[chunk.place(position) as usize] += 1;
            }
        }
        counts[self.rest as usize] += self.count - present;
        counts
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const PLACES: [TaskPhase; 7] = [
        TaskPhase::Pending,
        TaskPhase::Active,
        TaskPhase::Succeeded,
        TaskPhase::Failed,
        TaskPhase::Cancelled,
        TaskPhase::Skipped,
        TaskPhase::Blocked,
    ];

    /// Fill or shift: first, end, from (absent: fill), to.
    type Operation = (u32, u32, Option<TaskPhase>, TaskPhase);

    fn operation(count: u32) -> impl Strategy<Value = Operation> {
        let place = || prop::sample::select(&PLACES[..]);
        let span = prop_oneof![
            1 => Just((0, count)),
            4 => (0..count, 1..count + 1).prop_map(move |(first, length)| (first, (first + length).min(count))),
        ];
        (span, prop::option::of(place()), place())
            .prop_map(|((first, end), from, to)| (first, end, from, to))
    }

    fn scenario() -> impl Strategy<Value = (u32, Vec<Operation>)> {
        (1..1_500u32)
            .prop_flat_map(|count| (Just(count), prop::collection::vec(operation(count), 0..20)))
    }

    proptest! {
        #[test]
        fn chunks_are_where_a_plain_list_says((count, operations) in scenario()) {
            let mut tasks = Tasks::new(count, TaskPhase::Pending);
            let mut plain = vec![TaskPhase::Pending; count as usize];
            for (first, end, from, to) in operations {
                let mut moved = 0;
                for place in &mut plain[first as usize..end as usize] {
                    if from.is_none_or(|from| *place == from) {
                        *place = to;
                        moved += 1;
                    }
                }
                match from {
                    None => tasks.fill(first, end, to),
                    Some(from) => prop_assert_eq!(tasks.shift(first, end, from, to), moved),
                }
                for place in PLACES {
                    let mut runs = Vec::new();
                    let mut at = 0;
                    while let Some((run, length)) = tasks.next(at, place) {
                        runs.extend(run..run + length);
                        at = run + length;
                    }
                    let expected: Vec<u32> = (0..count).filter(|at| plain[*at as usize] == place).collect();
                    prop_assert_eq!(runs, expected);
                    let half = count / 2;
                    let in_half = plain[..half as usize].iter().filter(|one| **one == place).count() as u32;
                    prop_assert_eq!(tasks.count_in(0, half, place), in_half);
                }
            }
            for (at, place) in plain.iter().enumerate() {
                prop_assert_eq!(tasks.place(at as u32), *place);
            }
        }
    }

    #[test]
    fn a_span_with_steps_is_moved_as_task_by_task() {
        for (first, end, step) in [
            (0, 1_500, 2),
            (3, 1_499, 7),
            (255, 1_025, 256),
            (1, 1_200, 300),
            (9, 10, 5),
        ] {
            let span = Span { first, end, step };
            let mut by_span = Tasks::new(1_500, TaskPhase::Pending);
            let mut one_by_one = Tasks::new(1_500, TaskPhase::Pending);
            for tasks in [&mut by_span, &mut one_by_one] {
                tasks.fill(600, 700, TaskPhase::Failed);
            }
            for (from, to) in [
                (TaskPhase::Pending, TaskPhase::Cancelled),
                (TaskPhase::Failed, TaskPhase::Pending),
            ] {
                let expected = (first..end)
                    .step_by(step as usize)
                    .filter(|at| one_by_one.place(*at) == from);
                let expected: Vec<u32> = expected.collect();
                assert_eq!(
                    by_span.count_of(&span, from),
                    expected.len() as u32,
                    "{span:?}"
                );
                assert_eq!(
                    by_span.shift_span(&span, from, to),
                    expected.len() as u32,
                    "{span:?}"
                );
                expected.iter().for_each(|at| one_by_one.set(*at, to));
                assert!(
                    (0..1_500).all(|at| by_span.place(at) == one_by_one.place(at)),
                    "{span:?}"
                );
                assert_eq!(
                    by_span.next(0, TaskPhase::Pending),
                    one_by_one.next(0, TaskPhase::Pending),
                    "{span:?}"
                );
            }
        }
    }

    #[test]
    fn half_of_a_long_array_is_cancelled_in_few_chunks() {
        let mut tasks = Tasks::new(3_000_000, TaskPhase::Pending);
        let span = Span {
            first: 0,
            end: 2_999_999,
            step: 2,
        };
        assert_eq!(
            tasks.shift_span(&span, TaskPhase::Pending, TaskPhase::Cancelled),
            1_500_000
        );
        let distinct: std::collections::BTreeSet<_> = tasks
            .chunks_from(0)
            .map(|(_, chunk)| Arc::as_ptr(chunk))
            .collect();
        assert!(distinct.len() <= 2, "{} chunks", distinct.len());
    }

    #[test]
    fn an_untouched_array_has_no_chunk_and_its_end_makes_none() {
        let mut tasks = Tasks::new(1_000_000, TaskPhase::Pending);
        assert_eq!(
            tasks.shift(0, 1_000_000, TaskPhase::Pending, TaskPhase::Cancelled),
            1_000_000
        );
        assert_eq!(
            tasks.shift(0, 1_000_000, TaskPhase::Cancelled, TaskPhase::Pending),
            1_000_000
        );
        assert_eq!(tasks.chunks.len(), 0);
    }

    #[test]
    fn whole_chunks_of_one_kind_share_one() {
        let mut tasks = Tasks::new(1_000_000, TaskPhase::Pending);
        assert_eq!(
            tasks.shift(100, 900_000, TaskPhase::Pending, TaskPhase::Cancelled),
            899_900
        );
        let whole: Vec<_> = tasks
            .chunks
            .range(..)
            .filter(|(number, _)| (1..3_515).contains(*number))
            .collect();
        assert!(
            whole
                .windows(2)
                .all(|pair| Arc::ptr_eq(pair[0].1, pair[1].1))
        );
    }
}
