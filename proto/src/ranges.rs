//! Arrays: which indexes a job has, and which ordinal each one is.
//!
//! A task's *index* is what its submitter wrote (`0-999:10`); its *ordinal* is its position in the array, from 0.
//! Only the public API speaks of indexes; leases, bitmaps and entries speak of ordinals.
//!
//! *Invariant*: no running time here depends on the length of a range. Intersections are computed arithmetically
//! (`progression`), and the comparisons per request are bounded ([`Effort`]).

mod progression;

use self::progression::Progression;
use crate::{internal::OrdinalRange, v1::IndexRange};

/// Most tasks an array may have.
pub const MAX_ARRAY_TASKS: u64 = 100_000_000;
/// Most ranges an array may be written with: each is in the state for as long as its job.
pub const MAX_ARRAY_RANGES: usize = 10_000;
/// Highest index: what a JSON number holds exactly.
pub const MAX_INDEX: u64 = (1 << 53) - 1;
/// One request's budget for comparing ranges, in divisions: a few milliseconds. Consecutive ranges use almost none of
/// the budget; a thousand interleaved ranges use all of it.
/// Refusing all interleaved ranges would be simpler, but would reject valid requests.
const MAX_DIVISIONS: u64 = 1 << 19;
/// The cost of intersecting two ranges with different steps, in divisions.
const HARD: u64 = 32;
/// The cost of storing one intersection of a selection and an array, in divisions.
const FOUND: u64 = 4;
/// Most tasks that are listed one by one where stepped ranges can't be used.
const SINGLES: u64 = 100_000;

/// An error in the ranges of an array.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Malformed {
    /// No task at all.
    Empty,
    /// More tasks than [`MAX_ARRAY_TASKS`].
    TooManyTasks(u64),
    /// More ranges than [`MAX_ARRAY_RANGES`].
    TooManyRanges(usize),
    /// A range whose last index is below its first.
    Backwards { first: u64, last: u64 },
    /// An index above [`MAX_INDEX`].
    IndexTooHigh(u64),
    /// An index that stands in two ranges.
    Repeated(u64),
    /// Too many interleaved ranges to compare.
    Entangled,
}

impl std::fmt::Display for Malformed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Empty => write!(f, "the array is empty; give at least one index, e.g. `0-9`"),
            Self::TooManyTasks(count) => {
                write!(
                    f,
                    "the array has {count} tasks, {MAX_ARRAY_TASKS} at most; split it into several jobs"
                )
            }
            Self::TooManyRanges(count) => {
                write!(
                    f,
                    "the array has {count} ranges, {MAX_ARRAY_RANGES} at most; join neighbours, e.g. `0-9`"
                )
            }
            Self::Backwards { first, last } => {
                write!(
                    f,
                    "the range {first}-{last} runs backwards; write `{last}-{first}`"
                )
            }
            Self::IndexTooHigh(index) => write!(f, "the index {index} is above {MAX_INDEX}"),
            Self::Repeated(index) => write!(f, "the index {index} occurs more than once"),
            Self::Entangled => write!(
                f,
                "too many ranges reach into one another to be compared; write ranges that lie one behind the other, or \
                 split them"
            ),
        }
    }
}

impl std::error::Error for Malformed {}

impl IndexRange {
    /// The distance between neighbours, at least 1.
    pub fn stride(&self) -> u64 {
        self.step.max(1)
    }

    /// The number of indexes; 0 if the range runs backwards.
    pub fn count(&self) -> u64 {
        if self.last < self.first {
            0
        } else {
            (self.last - self.first) / self.stride() + 1
        }
    }

    /// The position of `index` in this range.
    pub fn position(&self, index: u64) -> Option<u64> {
        let offset = index.checked_sub(self.first)?;
        (index <= self.last && offset % self.stride() == 0).then_some(offset / self.stride())
    }
}

impl OrdinalRange {
    /// A range of consecutive ordinals.
    pub fn run(first: u32, count: u32) -> Self {
        Self {
            first,
            count,
            step: 0,
        }
    }

    /// The distance between neighbouring ordinals, at least 1.
    pub fn stride(&self) -> u32 {
        self.step.max(1)
    }

    /// One past the last ordinal.
    pub fn end(&self) -> u64 {
        match self.count {
            0 => u64::from(self.first),
            count => u64::from(self.first) + u64::from(count - 1) * u64::from(self.stride()) + 1,
        }
    }
}

/// The remaining budget of one request for comparing ranges.
#[derive(Debug)]
pub struct Effort(u64);

impl Effort {
    /// The full budget, shared by all ranges of one request.
    pub fn of_a_request() -> Self {
        Self(MAX_DIVISIONS)
    }

    /// An unlimited budget, for ranges that were accepted earlier.
    pub fn unbounded() -> Self {
        Self(u64::MAX)
    }

    fn spend(&mut self, divisions: u64) -> Result<(), Malformed> {
        self.0 = self.0.checked_sub(divisions).ok_or(Malformed::Entangled)?;
        Ok(())
    }
}

/// The number of tasks, or what is wrong with the ranges.
pub fn validate(ranges: &[IndexRange]) -> Result<u64, Malformed> {
    validate_within(&mut Effort::of_a_request(), ranges)
}

/// Like [`validate`], with a budget that several arrays of one request share.
pub fn validate_within(effort: &mut Effort, ranges: &[IndexRange]) -> Result<u64, Malformed> {
    if ranges.len() > MAX_ARRAY_RANGES {
        return Err(Malformed::TooManyRanges(ranges.len()));
    }
    let mut total = 0u64;
    for range in ranges {
        if range.last < range.first {
            return Err(Malformed::Backwards {
                first: range.first,
                last: range.last,
            });
        }
        if range.last > MAX_INDEX {
            return Err(Malformed::IndexTooHigh(range.last));
        }
        total = total.saturating_add(range.count());
    }
    if total == 0 {
        return Err(Malformed::Empty);
    }
    if total > MAX_ARRAY_TASKS {
        return Err(Malformed::TooManyTasks(total));
    }
    if ranges.len() > 1
        && let Some(index) =
            first_repeated(effort, ranges.iter().filter_map(Progression::of).collect())?
    {
        return Err(Malformed::Repeated(index));
    }
    Ok(total)
}

/// A number that occurs in two of the progressions, if there is any.
fn first_repeated(
    effort: &mut Effort,
    mut rows: Vec<Progression>,
) -> Result<Option<u64>, Malformed> {
    rows.sort_by_key(|row| row.first);
    // Earlier progressions that reach the current one's first number, and so may intersect it.
    let mut open: Vec<Progression> = Vec::new();
    for row in rows {
        let mut hard = 0;
        let mut lowest = u64::MAX;
        open.retain(|earlier| {
            let reaches = earlier.last >= row.first;
            if reaches {
                hard += u64::from(earlier.is_hard_to_meet(&row));
                lowest = lowest.min(earlier.common(&row).map_or(u64::MAX, |common| common.first));
            }
            reaches
        });
        effort.spend(open.len() as u64 + hard * HARD)?;
        if lowest < u64::MAX {
            return Ok(Some(lowest));
        }
        open.push(row);
    }
    Ok(None)
}

/// The ordinal of an index.
pub fn ordinal_of(ranges: &[IndexRange], index: u64) -> Option<u32> {
    let mut before = 0u64;
    for range in ranges {
        if let Some(position) = range.position(index) {
            return u32::try_from(before + position).ok();
        }
        before += range.count();
    }
    None
}

/// The index of an ordinal.
pub fn index_of(ranges: &[IndexRange], ordinal: u32) -> Option<u64> {
    let mut rest = u64::from(ordinal);
    for range in ranges {
        if rest < range.count() {
            return Some(range.first + rest * range.stride());
        }
        rest -= range.count();
    }
    None
}

/// An error in a selection of tasks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Unselected {
    /// A selected range, which starts at this index, matches no task of the array.
    Missing(u64),
    /// Too many interleaved ranges to compare.
    Entangled,
}

impl From<Malformed> for Unselected {
    fn from(_: Malformed) -> Self {
        Self::Entangled
    }
}

/// The ordinals of the selected indexes that the array has, as ranges sorted by their start, with no task twice.
pub fn select(
    ranges: &[IndexRange],
    selection: &[IndexRange],
) -> Result<Vec<OrdinalRange>, Unselected> {
    let mut effort = Effort::of_a_request();
    let array = RangeIndex::of(ranges);
    let mut runs = Vec::new();
    let mut rows = Vec::new();
    for wanted in selection {
        let missing = Unselected::Missing(wanted.first);
        let Some(wanted) = Progression::of(wanted) else {
            return Err(missing);
        };
        let before = runs.len() + rows.len();
        array.meet(&mut effort, &wanted, |row| {
            if row.step == 1 {
                runs.push(row)
            } else {
                rows.push(row)
            }
        })?;
        if runs.len() + rows.len() == before {
            return Err(missing);
        }
    }
    join(&mut runs);
    rows.sort_unstable();
    rows.dedup();
    // Applying a selection scans the whole span of each stepped range, so the sum of the spans is bounded.
    let spread: u64 = rows.iter().map(|row| row.last - row.first + 1).sum();
    if spread > 4 * array.tasks + MAX_DIVISIONS {
        return Err(Unselected::Entangled);
    }
    if !rows.is_empty() && first_repeated(&mut effort, [&runs[..], &rows[..]].concat())?.is_some() {
        if rows.iter().map(Progression::count).sum::<u64>() > SINGLES {
            return Err(Unselected::Entangled);
        }
        runs.extend(rows.drain(..).flat_map(singles));
        join(&mut runs);
    }
    runs.append(&mut rows);
    runs.sort_unstable();
    Ok(runs.iter().map(ordinals).collect())
}

/// An ordinal that a selection names twice, which one from [`select`] never does. No range may be empty.
pub fn repeated_ordinal(selection: &[OrdinalRange]) -> Option<u64> {
    let rows = selection
        .iter()
        .map(|range| Progression::new(range.first.into(), range.end() - 1, range.stride().into()));

    first_repeated(&mut Effort::unbounded(), rows.collect()).unwrap_or_default()
}

/// The same selection without steps, for older rules; `None` if too many tasks would have to be listed one by one.
pub fn without_steps(selection: &[OrdinalRange]) -> Option<Vec<OrdinalRange>> {
    let stepped = selection.iter().filter(|range| range.stride() > 1);
    if stepped.map(|range| u64::from(range.count)).sum::<u64>() > SINGLES {
        return None;
    }
    let row = |range: &OrdinalRange| {
        Progression::new(range.first.into(), range.end() - 1, range.stride().into())
    };
    let mut runs = Vec::new();
    for row in selection.iter().filter(|range| range.count > 0).map(row) {
        if row.step == 1 {
            runs.push(row)
        } else {
            runs.extend(singles(row))
        }
    }
    join(&mut runs);
    Some(runs.iter().map(ordinals).collect())
}

fn singles(row: Progression) -> impl Iterator<Item = Progression> {
    (0..row.count())
        .map(move |at| row.first + at * row.step)
        .map(|at| Progression::new(at, at, 1))
}

fn ordinals(row: &Progression) -> OrdinalRange {
    // The casts are lossless: an array has fewer than 2^32 tasks.
    let step = if row.step == 1 { 0 } else { row.step as u32 };
    OrdinalRange {
        first: row.first as u32,
        count: row.count() as u32,
        step,
    }
}

/// Sorts runs of consecutive numbers, and merges runs that touch or overlap.
fn join(runs: &mut Vec<Progression>) {
    runs.sort_unstable();
    runs.dedup_by(|next, run| {
        let touches = next.first <= run.last + 1;
        if touches {
            run.last = run.last.max(next.last);
        }
        touches
    });
}

/// The ranges of an array sorted by first index, to find the ranges that a selection intersects.
struct RangeIndex {
    places: Vec<PlacedRange>,
    tasks: u64,
}

struct PlacedRange {
    row: Progression,
    /// The number of tasks in the ranges written before this range.
    before: u64,
    /// The highest index of this range and all that begin before it.
    reach: u64,
}

impl RangeIndex {
    fn of(ranges: &[IndexRange]) -> Self {
        let mut tasks = 0;
        let mut places = Vec::with_capacity(ranges.len());
        for row in ranges.iter().filter_map(Progression::of) {
            places.push(PlacedRange {
                row,
                before: tasks,
                reach: 0,
            });
            tasks += row.count();
        }
        places.sort_by_key(|place| place.row.first);
        let mut reach = 0;
        for place in &mut places {
            reach = reach.max(place.row.last);
            place.reach = reach;
        }
        Self { places, tasks }
    }

    /// Calls `tell` with the ordinals of the indexes in `wanted`, once for each range of the array that has any.
    fn meet(
        &self,
        effort: &mut Effort,
        wanted: &Progression,
        mut tell: impl FnMut(Progression),
    ) -> Result<(), Malformed> {
        let begun = self
            .places
            .partition_point(|place| place.row.first <= wanted.last);
        for place in self.places[..begun]
            .iter()
            .rev()
            .take_while(|place| place.reach >= wanted.first)
        {
            let row = &place.row;
            effort.spend(if row.is_hard_to_meet(wanted) { HARD } else { 1 })?;
            if let Some(common) = row.common(wanted) {
                effort.spend(FOUND)?;
                let ordinal = |index: u64| place.before + (index - row.first) / row.step;
                let step = (common.step / row.step).max(1);
                tell(Progression::new(
                    ordinal(common.first),
                    ordinal(common.last),
                    step,
                ));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(first: u64, last: u64, step: u64) -> IndexRange {
        IndexRange { first, last, step }
    }

    #[test]
    fn ordinals_and_indexes_are_inverse() {
        let ranges = [range(10, 30, 10), range(0, 3, 0), range(7, 7, 1)];
        assert_eq!(validate(&ranges), Ok(8));
        let indexes: Vec<u64> = (0..8)
            .filter_map(|ordinal| index_of(&ranges, ordinal))
            .collect();
        assert_eq!(indexes, [10, 20, 30, 0, 1, 2, 3, 7]);
        for (ordinal, index) in indexes.iter().enumerate() {
            assert_eq!(ordinal_of(&ranges, *index), Some(ordinal as u32));
        }
        assert_eq!(ordinal_of(&ranges, 15), None);
        assert_eq!(index_of(&ranges, 8), None);
    }

    #[test]
    fn malformed_ranges_are_named() {
        assert_eq!(validate(&[]), Err(Malformed::Empty));
        assert_eq!(
            validate(&[range(5, 4, 1)]),
            Err(Malformed::Backwards { first: 5, last: 4 })
        );
        assert_eq!(
            validate(&[range(0, 9, 1), range(9, 9, 1)]),
            Err(Malformed::Repeated(9))
        );
        assert_eq!(
            validate(&[range(0, 90, 10), range(5, 95, 15)]),
            Err(Malformed::Repeated(20))
        );
        assert_eq!(validate(&[range(0, 90, 10), range(5, 95, 10)]), Ok(20));
        assert_eq!(
            validate(&[range(0, MAX_ARRAY_TASKS, 1)]),
            Err(Malformed::TooManyTasks(MAX_ARRAY_TASKS + 1))
        );
    }

    #[test]
    fn a_selection_becomes_runs_of_ordinals() {
        let ranges = [range(0, 99, 1), range(200, 300, 50)];
        let runs = select(&ranges, &[range(90, 250, 1), range(5, 5, 1)]).expect("all exist");
        assert_eq!(runs, [OrdinalRange::run(5, 1), OrdinalRange::run(90, 12)]);
        assert_eq!(
            select(&ranges, &[range(150, 150, 1)]),
            Err(Unselected::Missing(150))
        );
        assert_eq!(
            select(&ranges, &[range(400, 500, 1)]),
            Err(Unselected::Missing(400))
        );
        assert_eq!(
            select(&ranges, &[range(9, 5, 1)]),
            Err(Unselected::Missing(9))
        );
    }

    #[test]
    fn a_selection_with_steps_costs_what_is_written_and_not_what_is_named() {
        let ends = [range(0, 0, 1), range(MAX_INDEX, MAX_INDEX, 1)];
        assert_eq!(
            select(&ends, &[range(0, MAX_INDEX, 2)]),
            Ok(vec![OrdinalRange::run(0, 1)])
        );
        let stepped = |first, count, step| OrdinalRange { first, count, step };
        let long = [range(0, 2_999_999, 1)];
        assert_eq!(
            select(&long, &[range(0, 2_999_999, 2)]),
            Ok(vec![stepped(0, 1_500_000, 2)])
        );
        let wide = [range(7, 7 + 99 * 1_000_000, 1_000_000)];
        assert_eq!(
            select(&wide, &[range(7, MAX_INDEX, 3_000_000)]),
            Ok(vec![stepped(0, 34, 3)])
        );
        assert_eq!(
            select(&wide, &[range(0, MAX_INDEX, 1)]),
            Ok(vec![OrdinalRange::run(0, 100)])
        );
    }

    #[test]
    fn no_task_is_selected_twice() {
        let array = [range(100, 199, 1)];
        let stepped = |first, count, step| OrdinalRange { first, count, step };
        let select = |selection: &[IndexRange]| select(&array, selection).expect("all exist");
        assert_eq!(
            select(&[range(100, 199, 2), range(100, 199, 2)]),
            [stepped(0, 50, 2)]
        );
        assert_eq!(
            select(&[range(101, 199, 2), range(100, 199, 2)]),
            [stepped(0, 50, 2), stepped(1, 50, 2)]
        );
        let in_one = [
            OrdinalRange::run(0, 1),
            OrdinalRange::run(2, 3),
            OrdinalRange::run(6, 1),
        ];
        assert_eq!(select(&[range(100, 106, 2), range(100, 106, 3)]), in_one);
    }

    #[test]
    fn those_who_know_no_steps_get_the_same_tasks() {
        let stepped = |first, count, step| OrdinalRange { first, count, step };
        let alike = without_steps(&[OrdinalRange::run(9, 2), stepped(0, 5, 2), stepped(1, 2, 2)]);
        assert_eq!(
            alike,
            Some(vec![
                OrdinalRange::run(0, 5),
                OrdinalRange::run(6, 1),
                OrdinalRange::run(8, 3)
            ])
        );
        assert_eq!(without_steps(&[stepped(0, 1_500_000, 2)]), None);
    }

    /// The worst case that each bound admits; `--nocapture` shows the times.
    #[test]
    fn the_worst_ranges_are_compared_in_milliseconds_or_refused() {
        let timed = |what: &str, work: &dyn Fn() -> bool| {
            let begun = std::time::Instant::now();
            let accepted = work();
            let took = begun.elapsed();
            println!(
                "{what}: {took:?}, {}",
                if accepted { "accepted" } else { "refused" }
            );
            // The limit is generous: it only catches a cost that grows with the length of a range.
            assert!(took.as_millis() < 1_000, "{what}: {took:?}");
            accepted
        };
        let interleaved = |count: u64, step: u64| -> Vec<IndexRange> {
            (0..count)
                .map(|first| range(first, first + 5_000 * step, step))
                .collect()
        };
        assert!(timed("a thousand that interleave", &|| validate(
            &interleaved(1_000, 1_000)
        )
        .is_ok()));
        assert!(!timed("ten thousand that interleave", &|| validate(
            &interleaved(10_000, 10_000)
        )
        .is_ok()));
        // These ranges interleave without sharing an index, which takes the expensive comparison to find out.
        let mixed = |count: u64| -> Vec<IndexRange> {
            (0..count)
                .map(|at| range(at, MAX_INDEX, count * ((1 << 30) + 2 * at + 1)))
                .collect()
        };
        assert!(timed("steps that differ", &|| validate(&mixed(170)).is_ok()));
        assert!(!timed("thousands of them", &|| validate(&mixed(10_000)).is_ok()));
        let singles: Vec<IndexRange> = (0..10_000).map(|at| range(3 * at, 3 * at, 1)).collect();
        assert!(timed("ten thousand single ones", &|| validate(&singles).is_ok()));
        assert!(timed("of which each is selected", &|| select(
            &singles, &singles
        )
        .is_ok()));
        let all = vec![range(0, MAX_INDEX, 1); 10_000];
        assert!(!timed("or all, ten thousand times", &|| select(
            &singles, &all
        )
        .is_ok()));
        let long = [range(0, MAX_ARRAY_TASKS - 1, 1)];
        let steps: Vec<IndexRange> = (0..10_000)
            .map(|at| range(at, MAX_ARRAY_TASKS - 1, 10_007))
            .collect();
        assert!(!timed("a long one by ten thousand steps", &|| select(
            &long, &steps
        )
        .is_ok()));
    }
}
