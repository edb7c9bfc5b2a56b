//! All jobs by id, in copy-on-write shards that snapshots share. A job that has moved to the history leaves only its
//! outcome and its location.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use proto::v1::JobState;

use super::Job;

/// Jobs per shard. The first change to a shard after a snapshot copies this many pointers.
pub(crate) const SHARD: usize = 512;

#[derive(Debug, Clone, Default)]
pub(crate) struct Jobs {
    shards: Vec<Arc<Shard>>,
    /// The number of omitted shards before `shards`; not 0 only in a table made by [`Jobs::alone`].
    base: usize,
    len: u64,
    /// Derived: the number of jobs in the state.
    here: u64,
    /// Derived: the number of removed jobs.
    removed: u64,
    /// Numbers that no job ever had, ascending: the first, and how many.
    unused: Vec<(u64, u64)>,
    /// Derived: the sum of [`Shard::tombstone_bytes`].
    tombstone_bytes: u64,
    /// Jobs whose footprint may be out of date; empty between commands.
    changed: Vec<u64>,
    last_used: LastUsed,
}

/// The id of the job that was looked up last, or 0: the first suspect after a panic. Readers set it too, so it is an
/// atomic. Nothing else may depend on it.
#[derive(Debug, Default)]
struct LastUsed(AtomicU64);

impl LastUsed {
    fn set(&self, id: u64) {
        self.0.store(id, Ordering::Relaxed);
    }
}

impl Clone for LastUsed {
    fn clone(&self) -> Self {
        Self::default()
    }
}

/// The outcome and location of a job that is in the history, or was removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Tombstone {
    /// The job's final state.
    pub state: JobState,
    /// The exit code that dependencies are checked against, if the job failed with one.
    pub exit_code: Option<i32>,
    /// The segment that its record is in.
    pub first_segment: u32,
    /// The number of segments that hold the job; 0 if it was removed.
    pub segments: u32,
}

impl Tombstone {
    pub(crate) fn is_removed(&self) -> bool {
        self.segments == 0
    }

    /// The exit code that dependencies on the job are checked against.
    pub(crate) fn end_code(&self) -> Option<i32> {
        if self.state == JobState::Succeeded {
            Some(0)
        } else {
            self.exit_code
        }
    }
}

#[derive(Debug, Clone, Default)]
struct Shard {
    /// The jobs; absent where a job has left; empty when all have.
    jobs: Vec<Option<Arc<Job>>>,
    /// The jobs that have left the state, in ascending order.
    gone: Vec<Run>,
}

/// Consecutive jobs that left with the same outcome and location.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Run {
    first: u16,
    count: u16,
    gone: Tombstone,
}

impl Shard {
    /// The memory of the runs, and of the slots that stay until the shard's last job has left.
    fn tombstone_bytes(&self) -> u64 {
        let slots = if self.jobs.is_empty() { 0 } else { 8 * SHARD };
        if self.gone.is_empty() {
            0
        } else {
            (80 + 28 * self.gone.len() + slots) as u64
        }
    }

    fn gone(&self, position: usize) -> Option<Tombstone> {
        let behind = self
            .gone
            .partition_point(|run| usize::from(run.first) <= position);
        let run = self.gone.get(behind.checked_sub(1)?)?;
        (position < usize::from(run.first + run.count)).then_some(run.gone)
    }

    /// Takes a position out of its run, which it must be in.
    fn split_run(&mut self, position: usize) {
        let position = position as u16;
        let at = self.gone.partition_point(|run| run.first <= position) - 1;
        let run = self.gone[at];
        let before = Run {
            count: position - run.first,
            ..run
        };
        let behind = Run {
            first: position + 1,
            count: run.count - before.count - 1,
            ..run
        };
        self.gone.splice(
            at..=at,
            [before, behind].into_iter().filter(|run| run.count > 0),
        );
    }

    fn note_gone(&mut self, position: usize, gone: Tombstone) {
        let position = position as u16;
        let at = self.gone.partition_point(|run| run.first < position);
        self.gone.insert(
            at,
            Run {
                first: position,
                count: 1,
                gone,
            },
        );
        for at in [at + 1, at] {
            if let Some([before, after]) = at
                .checked_sub(1)
                .and_then(|before| self.gone.get(before..=at))
                && before.first + before.count == after.first
                && before.gone == after.gone
            {
                self.gone[at - 1].count += self.gone[at].count;
                self.gone.remove(at);
            }
        }
        let left: usize = self.gone.iter().map(|run| usize::from(run.count)).sum();
        if left == SHARD {
            self.jobs = Vec::new();
            self.gone.shrink_to_fit();
        }
    }
}

impl Jobs {
    fn place_of(&self, id: u64) -> Option<(usize, usize)> {
        let position = usize::try_from(id.checked_sub(1)?).ok()?;
        Some(((position / SHARD).checked_sub(self.base)?, position % SHARD))
    }

    /// A table that holds only one job, under its id.
    pub fn alone(id: u64, job: Arc<Job>) -> Self {
        let base = (id.saturating_sub(1) / SHARD as u64) as usize;
        let mut jobs = Self {
            shards: vec![Arc::default()],
            base,
            len: id,
            here: 1,
            ..Self::default()
        };
        jobs.put_back(id, job);
        jobs
    }

    /// The highest id that was assigned or skipped.
    pub fn len(&self) -> u64 {
        self.len
    }

    /// The number of jobs in the history.
    pub fn left(&self) -> u64 {
        self.len
            - self.here
            - self.removed
            - self.unused.iter().map(|(_, count)| count).sum::<u64>()
    }

    /// The number of removed jobs.
    pub fn removed(&self) -> u64 {
        self.removed
    }

    /// The number of jobs in the state.
    pub fn here(&self) -> u64 {
        self.here
    }

    /// The job with this id, if it is in the state.
    pub fn get(&self, id: u64) -> Option<&Job> {
        self.shared(id).map(Arc::as_ref)
    }

    /// The pointer by which clones of the state share a job.
    pub fn shared(&self, id: u64) -> Option<&Arc<Job>> {
        let (shard, position) = self.place_of(id)?;
        let job = self.shards.get(shard)?.jobs.get(position)?.as_ref()?;

        self.last_used.set(id);
        Some(job)
    }

    /// The job that was looked up last, by a reader or for a change.
    pub fn last_used(&self) -> Option<u64> {
        Some(self.last_used.0.load(Ordering::Relaxed)).filter(|id| *id > 0)
    }

    pub fn forget_last_used(&self) {
        self.last_used.set(0);
    }

    pub fn get_mut(&mut self, id: u64) -> Option<&mut Job> {
        if self.changed.last() != Some(&id) {
            self.changed.push(id);
        }
        self.unshare(id)
    }

    /// Takes a job off the list of those that were added or borrowed mutably.
    pub fn pop_changed(&mut self) -> Option<(u64, &mut Job)> {
        while let Some(id) = self.changed.pop() {
            if self.get(id).is_some() {
                return Some((id, self.unshare(id)?));
            }
        }
        self.changed.shrink_to(SHARD);
        None
    }

    /// The memory that remains of the jobs that have left.
    pub fn tombstone_bytes(&self) -> u64 {
        self.tombstone_bytes
    }

    fn unshare(&mut self, id: u64) -> Option<&mut Job> {
        let (shard, position) = self.place_of(id)?;
        let shard = Arc::make_mut(self.shards.get_mut(shard)?);
        let job = shard.jobs.get_mut(position)?.as_mut()?;

        self.last_used.set(id);
        Some(Arc::make_mut(job))
    }

    /// The outcome and location of a job that is in the history.
    pub fn gone(&self, id: u64) -> Option<Tombstone> {
        self.remains(id).filter(|gone| !gone.is_removed())
    }

    /// The outcome and location of a job that is in the history, or was removed.
    pub fn remains(&self, id: u64) -> Option<Tombstone> {
        let (shard, position) = self.place_of(id)?;
        self.shards.get(shard)?.gone(position)
    }

    /// Adds a job under the next id, and returns that id.
    pub fn push(&mut self, job: Job) -> u64 {
        self.next_shard().jobs.push(Some(Arc::new(job)));
        self.len += 1;
        self.here += 1;
        self.changed.push(self.len);
        self.len
    }

    /// Assigns the next `count` ids to jobs that have already left the state.
    pub fn push_gone(&mut self, count: u32, gone: Tombstone) {
        for _ in 0..count {
            let position = self.len as usize % SHARD;
            let shard = self.next_shard();
            let before = shard.tombstone_bytes();
            shard.jobs.push(None);
            shard.note_gone(position, gone);
            self.tombstone_bytes = shard.tombstone_bytes() + self.tombstone_bytes - before;
            self.removed += u64::from(gone.is_removed());
            self.len += 1;
        }
    }

    /// Skips the next `count` ids, at the cost of one pointer per shard.
    pub fn skip(&mut self, count: u64) {
        self.unused.push((self.len + 1, count));
        self.len += count;
        let whole = self.len as usize / SHARD;
        let rest = self.len as usize % SHARD;
        let empty = Arc::<Shard>::default();
        self.shards
            .resize_with(self.shards.len().max(whole), || Arc::clone(&empty));
        if rest > 0 {
            self.shards.resize_with(whole + 1, Arc::default);
            Arc::make_mut(&mut self.shards[whole])
                .jobs
                .resize(rest, None);
        }
    }

    /// Numbers that no job ever had, ascending: the first, and how many.
    pub fn unused(&self) -> &[(u64, u64)] {
        &self.unused
    }

    /// The ids of all jobs below `below`, newest first.
    pub fn numbers_below(&self, below: u64) -> impl Iterator<Item = u64> {
        let mut first = 1;
        let mut runs = Vec::with_capacity(self.unused.len() + 1);
        for (unused, count) in &self.unused {
            runs.push(first..below.min(*unused));
            first = unused + count;
        }
        runs.push(first..below);
        runs.into_iter().rev().flat_map(|run| run.rev())
    }

    /// The ids of the jobs in the state that are less than `below`, from the highest downwards.
    pub fn ids_here_below(&self, below: u64) -> impl Iterator<Item = u64> {
        let shards = self.shards.iter().take(below as usize / SHARD + 1);
        let ids = shards.enumerate().flat_map(|(number, shard)| {
            let places = shard.jobs.iter().enumerate();
            places
                .filter(|(_, job)| job.is_some())
                .map(move |(position, _)| (number * SHARD + position) as u64 + 1)
        });

        ids.rev().skip_while(move |id| *id >= below)
    }

    fn next_shard(&mut self) -> &mut Shard {
        if self.len.is_multiple_of(SHARD as u64) {
            self.shards.push(Arc::new(Shard {
                jobs: Vec::with_capacity(SHARD),
                gone: Vec::new(),
            }));
        }
        Arc::make_mut(self.shards.last_mut().expect("there is one"))
    }

    /// Takes a job out of the state, leaving `gone` in its place.
    pub fn leave(&mut self, id: u64, gone: Tombstone) -> Option<Arc<Job>> {
        let (shard, position) = self.place_of(id)?;
        let shard = Arc::make_mut(self.shards.get_mut(shard)?);
        let job = shard.jobs.get_mut(position)?.take()?;
        self.tombstone_bytes -= shard.tombstone_bytes();
        shard.note_gone(position, gone);
        self.tombstone_bytes += shard.tombstone_bytes();
        self.here -= 1;
        self.removed += u64::from(gone.is_removed());
        Some(job)
    }

    /// Forgets where in the history a job is, so that nobody finds it there.
    pub fn remove_from_history(&mut self, id: u64) {
        let (Some(gone), Some((shard, position))) = (self.gone(id), self.place_of(id)) else {
            return;
        };
        let shard = Arc::make_mut(&mut self.shards[shard]);
        self.tombstone_bytes -= shard.tombstone_bytes();
        shard.split_run(position);
        shard.note_gone(
            position,
            Tombstone {
                first_segment: 0,
                segments: 0,
                ..gone
            },
        );
        self.tombstone_bytes += shard.tombstone_bytes();
        self.removed += 1;
    }

    /// Restores a job from the history, only for reading.
    pub fn put_back(&mut self, id: u64, job: Arc<Job>) {
        let Some((shard, position)) = self.place_of(id) else {
            return;
        };
        let Some(shard) = self.shards.get_mut(shard).map(Arc::make_mut) else {
            return;
        };
        if shard.jobs.is_empty() {
            shard.jobs.resize(SHARD, None);
        }
        shard.jobs[position] = Some(job);
    }

    /// The jobs in the state, shard by shard.
    pub fn by_shard(&self) -> impl Iterator<Item = Vec<(u64, &Arc<Job>)>> {
        self.shards.iter().enumerate().map(|(number, shard)| {
            let jobs = shard.jobs.iter().zip((number * SHARD) as u64 + 1..);
            jobs.filter_map(|(job, id)| Some((id, job.as_ref()?)))
                .collect()
        })
    }

    /// The jobs in the state, by id.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (u64, &Job)> {
        self.shards.iter().enumerate().flat_map(|(number, shard)| {
            let jobs = shard.jobs.iter().enumerate();
            jobs.filter_map(move |(position, job)| {
                Some(((number * SHARD + position) as u64 + 1, job.as_deref()?))
            })
        })
    }

    /// The jobs that have left the state, as runs: first id, count, and their common outcome and location.
    pub fn gone_runs(&self) -> impl Iterator<Item = (u64, u32, Tombstone)> + '_ {
        let runs = self.shards.iter().enumerate().flat_map(|(number, shard)| {
            let first = (number * SHARD) as u64 + 1;
            shard
                .gone
                .iter()
                .map(move |run| (first + u64::from(run.first), u32::from(run.count), run.gone))
        });
        let mut runs = runs.peekable();
        std::iter::from_fn(move || {
            let (first, mut count, gone) = runs.next()?;
            while let Some((_, more, _)) =
                runs.next_if(|(next, _, alike)| *next == first + u64::from(count) && *alike == gone)
            {
                count += more;
            }
            Some((first, count, gone))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn gone(first_segment: u32) -> Tombstone {
        Tombstone {
            state: JobState::Succeeded,
            exit_code: None,
            first_segment,
            segments: 1,
        }
    }

    #[test]
    fn those_that_left_alike_are_one_run_across_shards() {
        let mut jobs = Jobs::default();
        jobs.push_gone(1_500, gone(1));
        assert_eq!((jobs.len(), jobs.here()), (1_500, 0));
        assert_eq!(jobs.gone_runs().collect::<Vec<_>>(), [(1, 1_500, gone(1))]);
        assert!(
            jobs.shards[..2]
                .iter()
                .all(|shard| shard.jobs.is_empty() && shard.gone.len() == 1)
        );
        assert_eq!(
            (
                jobs.gone(1),
                jobs.gone(1_500),
                jobs.gone(1_501),
                jobs.gone(0)
            ),
            (Some(gone(1)), Some(gone(1)), None, None)
        );
    }

    #[test]
    fn a_removal_splits_a_run_and_joins_its_removed_neighbours() {
        let mut jobs = Jobs::default();
        jobs.push_gone(600, gone(1));
        for id in [1, 511, 513, 512, 600] {
            jobs.remove_from_history(id);
        }
        let runs: Vec<_> = jobs
            .gone_runs()
            .map(|(first, count, gone)| (first, count, gone.is_removed()))
            .collect();
        assert_eq!(
            runs,
            [
                (1, 1, true),
                (2, 509, false),
                (511, 3, true),
                (514, 86, false),
                (600, 1, true)
            ]
        );
        assert_eq!((jobs.left(), jobs.gone(512)), (595, None));
    }

    #[test]
    fn numbers_that_are_left_out_belong_to_nobody() {
        for (before, count) in [
            (0, 3),
            (0, 512),
            (3, 509),
            (3, 1_000_000),
            (512, 1),
            (700, 324),
        ] {
            let mut jobs = Jobs::default();
            jobs.push_gone(before, gone(1));
            jobs.skip(count);
            jobs.push_gone(2, gone(1));
            let last = u64::from(before) + count;
            assert_eq!((jobs.len(), jobs.left()), (last + 2, u64::from(before) + 2));
            assert_eq!(
                (jobs.gone(last), jobs.gone(last + 1)),
                (None, Some(gone(1))),
                "{before} {count}"
            );
            assert_eq!(
                jobs.numbers_below(last + 2).take(2).collect::<Vec<_>>()[0],
                last + 1
            );
            assert_eq!(
                jobs.numbers_below(last + 3).count() as u64,
                u64::from(before) + 2
            );
        }
    }

    #[test]
    fn runs_are_the_same_in_whatever_order_jobs_leave() {
        let leave = |order: &[usize]| {
            let mut shard = Shard {
                jobs: vec![None; SHARD],
                gone: Vec::new(),
            };
            for position in order {
                shard.note_gone(*position, gone(if *position < 4 { 1 } else { 2 }));
            }
            shard.gone
        };
        let expected = [
            Run {
                first: 1,
                count: 3,
                gone: gone(1),
            },
            Run {
                first: 4,
                count: 2,
                gone: gone(2),
            },
        ];
        for order in [[1, 2, 3, 4, 5], [5, 3, 1, 2, 4], [2, 4, 5, 1, 3]] {
            assert_eq!(leave(&order), expected);
        }
    }
}
