//! Checks the invariants of a state: all derived data is recomputed from the records, slowly and plainly, and compared.

mod budgets;
mod definitions;
mod gangs;
mod jobs;
mod tables;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use crate::{
    State,
    job::{Job, JobSettings},
    limits,
    resources::{session::SessionHoldings, shape::Shape},
    retention::{memory::footprint, owners::Holdings},
    sharing::queue::Load,
    state::indexes::{Bucket, PauseIndex, QueuePosition},
};

/// An invariant that doesn't hold: a bug.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{invariant}: {detail}")]
pub struct Violation {
    /// The invariant, in a few words.
    pub invariant: &'static str,
    /// A description of the mismatch.
    pub detail: String,
}

/// Fails with a violation unless the two are equal.
pub(crate) fn equal<T: PartialEq + std::fmt::Debug>(
    invariant: &'static str,
    found: &T,
    expected: &T,
) -> Result<(), Violation> {
    if found == expected {
        return Ok(());
    }
    Err(Violation {
        invariant,
        detail: format!("found {found:?}, expected {expected:?}"),
    })
}

fn holds(
    invariant: &'static str,
    condition: bool,
    detail: impl Fn() -> String,
) -> Result<(), Violation> {
    if condition {
        Ok(())
    } else {
        Err(Violation {
            invariant,
            detail: detail(),
        })
    }
}

/// Totals recomputed from the records, job by job.
#[derive(Default)]
struct RecomputedTotals {
    sessions: BTreeMap<u64, RecomputedHoldings>,
    /// The loads, by queue and owner.
    loads: BTreeMap<(Arc<str>, Arc<str>), Load>,
    timers: BTreeSet<(u64, u64, u32)>,
    pauses: PauseIndex,
    deadlines: BTreeSet<(u64, u64, u8)>,
    grown: BTreeMap<Bucket, BTreeSet<(QueuePosition, u32)>>,
    twins: BTreeSet<(u64, u64)>,
    licenses: BTreeMap<Arc<str>, u64>,
    orphans: BTreeSet<(u64, u32)>,
    ready: BTreeMap<Bucket, BTreeSet<QueuePosition>>,
    open_by_owner: BTreeSet<(Arc<str>, u64)>,
    dependents: BTreeSet<(u64, u64)>,
    newest: BTreeMap<Arc<str>, u64>,
    jobs: u64,
    /// The bytes of each ended job, by end time and id.
    ended: BTreeMap<(i64, u64), u64>,
    owners: BTreeMap<Arc<str>, Holdings>,
    settings: BTreeSet<Arc<JobSettings>>,
    ended_bytes: u64,
    written_bytes: u64,
    blob_uses: BTreeMap<[u8; 32], u64>,
    unended: u64,
    unpublished: u64,
    spec_bytes: u64,
}

/// A session's holdings, recomputed without the methods that keep them.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct RecomputedHoldings {
    used: Shape,
    leases: BTreeSet<(u64, u32)>,
    ahead: BTreeSet<(u64, u64, u32)>,
    exited: BTreeSet<(u64, u32)>,
    publications: BTreeSet<(u64, u32)>,
}

impl From<&SessionHoldings> for RecomputedHoldings {
    fn from(holdings: &SessionHoldings) -> Self {
        Self {
            used: *holdings.used(),
            leases: holdings.leases().iter().copied().collect(),
            ahead: holdings.ahead().iter().copied().collect(),
            exited: holdings.exited().iter().copied().collect(),
            publications: holdings.publications().iter().copied().collect(),
        }
    }
}

impl State {
    /// Checks every invariant, in time proportional to the state: for tests, simulations and doubts.
    pub fn check(&self) -> Result<(), Violation> {
        let newest = self
            .removed_newest()
            .map(|(owner, job)| (owner.clone(), *job))
            .collect();
        let mut census = RecomputedTotals {
            newest,
            ..RecomputedTotals::default()
        };
        for (id, job) in self.jobs.iter() {
            self.check_job(id, job, &mut census)?;
            self.check_gang(id, job)?;
        }
        self.check_gang_reservations()?;
        self.check_schedules(&mut census.blob_uses, &mut census.owners)?;
        self.check_budgets()?;
        self.check_definitions(&mut census.owners)?;
        self.check_sessions(&census)?;
        self.check_indexes(&census)?;
        self.check_history(&census)?;
        self.check_tables(&census)
    }

    fn check_sessions(&self, census: &RecomputedTotals) -> Result<(), Violation> {
        for (id, session) in self.sessions.iter() {
            let expected = census.sessions.get(id).cloned().unwrap_or_default();
            equal(
                "a session's holdings agree with the records",
                &RecomputedHoldings::from(&session.holds),
                &expected,
            )?;
            let capacity = &session.descriptor.capacity;
            let excess_use = session.described.and_then(|described| described.excess_use);
            let is_from_before_restart =
                excess_use.is_some_and(|used| session.holds.used().fits(&(&used).into()));
            holds(
                "no worker is over its capacity",
                !session.is_over_capacity() || is_from_before_restart,
                || format!("session {id}: {:?} of {capacity:?}", session.holds.used()),
            )?;
            holds(
                "a worker with a session isn't absent",
                self.absences.get(&session.descriptor.worker).is_none(),
                || format!("session {id}"),
            )?;
            holds(
                "what is held ahead is bounded",
                session.holds.ahead().len() <= limits::AHEAD,
                || format!("session {id}"),
            )?;
        }
        self.sessions.check()?;

        let dead = census
            .sessions
            .keys()
            .find(|id| !self.sessions.is_live(**id));
        holds("no lease outlives its session", dead.is_none(), || {
            format!("session {dead:?}")
        })
    }

    fn check_indexes(&self, census: &RecomputedTotals) -> Result<(), Violation> {
        let indexes = &self.indexes;
        let ready: BTreeMap<Bucket, BTreeSet<QueuePosition>> = indexes
            .ready
            .iter()
            .map(|(bucket, line)| (bucket.clone(), line.iter().collect()))
            .collect();
        equal(
            "the order of the queues agrees with the jobs",
            &ready,
            &census.ready,
        )?;
        let owned: BTreeSet<(Arc<str>, u64)> = indexes
            .open
            .iter()
            .flat_map(|(owner, jobs)| jobs.iter().map(|(_, job)| (owner.clone(), job)))
            .collect();
        equal(
            "unended jobs are listed by owner",
            &owned,
            &census.open_by_owner,
        )?;
        equal(
            "timers agree with back-offs",
            &indexes.timers.iter().copied().collect(),
            &census.timers,
        )?;
        equal(
            "deadlines agree with time limits",
            &indexes.deadlines.iter().copied().collect(),
            &census.deadlines,
        )?;
        equal("pauses agree with streaks", &indexes.pauses, &census.pauses)?;
        let grown: BTreeMap<_, BTreeSet<_>> = indexes
            .grown
            .iter()
            .map(|(bucket, line)| (bucket.clone(), line.iter().copied().collect()))
            .collect();
        equal(
            "tasks whose memory grew stand in their lines",
            &grown,
            &census.grown,
        )?;
        equal(
            "twins agree with edges",
            &indexes.twins.iter().copied().collect(),
            &census.twins,
        )?;
        equal(
            "orphans agree with publications",
            &indexes.orphans.iter().copied().collect(),
            &census.orphans,
        )?;
        equal(
            "dependents agree with edges",
            &indexes.dependents.iter().copied().collect(),
            &census.dependents,
        )?;
        let open: Vec<_> = census
            .dependents
            .iter()
            .filter(|(_, other)| !self.job_has_ended(*other))
            .collect();
        equal(
            "open dependents agree with edges",
            &indexes.open_dependents.iter().collect(),
            &open,
        )?;
        let newest = indexes
            .newest
            .iter()
            .map(|(owner, job)| (owner.clone(), *job))
            .collect();
        equal(
            "the newest job of each owner is known",
            &newest,
            &census.newest,
        )?;
        let sums = (
            indexes.owners.all.tasks,
            indexes.owners.all.unpublished,
            indexes.spec_bytes,
        );
        equal(
            "sums agree with the jobs",
            &sums,
            &(census.unended, census.unpublished, census.spec_bytes),
        )
    }

    fn check_history(&self, census: &RecomputedTotals) -> Result<(), Violation> {
        let history = &self.history;
        let count = history.segments.len();
        let written = |id: u64| {
            history.cuts.contains_key(&id) || history.part.is_some_and(|part| part.job == id)
        };
        let staying = |id: u64| self.jobs.get(id).filter(|job| self.stays_as_newest(job));
        let newest = |id: u64| {
            staying(id).is_some_and(|job| census.newest.get(&job.settings.owner) == Some(&id))
        };
        let bound = |id: u64| newest(id) || census.twins.iter().any(|(twin, _)| *twin == id);
        let free = census
            .ended
            .iter()
            .filter(|((_, id), _)| !written(*id) && !bound(*id));
        let free: BTreeMap<_, _> = free.map(|(ended, bytes)| (*ended, *bytes)).collect();
        let listed: BTreeSet<_> = history.free.keys().collect();
        equal(
            "ended jobs that may leave are listed",
            &listed,
            &free.keys().copied().collect(),
        )?;
        equal(
            "their bytes add up",
            &history.free.kept_bytes(),
            &free.values().sum(),
        )?;
        equal(
            "the oldest of them is known",
            &history.oldest_free(),
            &listed.first().copied(),
        )?;
        let free_jobs = listed.iter().filter_map(|(_, id)| self.jobs.get(*id));
        equal(
            "their memory adds up",
            &history.free.footprint(),
            &free_jobs.map(footprint::of_job).sum(),
        )?;
        equal(
            "the memory of ended jobs adds up",
            &self.indexes.ledger.ended_bytes,
            &census.ended_bytes,
        )?;
        equal(
            "the memory of written jobs adds up",
            &history.written_bytes,
            &census.written_bytes,
        )?;
        equal(
            "jobs that are here are counted",
            &self.jobs.here(),
            &census.jobs,
        )?;
        holds(
            "what is settled was cut",
            history.settled as usize <= count,
            || format!("{}", history.settled),
        )?;
        let ended = |id: u64| self.jobs.get(id).is_some_and(Job::ended);
        for (id, cut) in &history.cuts {
            let good = ended(*id)
                && cut.last_segment() as usize <= count
                && cut.last_segment() > history.settled;
            holds(
                "what was written has ended, and waits to be settled",
                good,
                || format!("job {id}: {cut:?}"),
            )?;
        }
        let part = history.part;
        let good = part.is_none_or(|part| ended(part.job) && part.first_segment as usize <= count);
        holds("what is being written has ended", good, || {
            format!("{part:?}")
        })?;
        for (first, _, gone) in self
            .jobs
            .gone_runs()
            .filter(|(.., gone)| !gone.is_removed())
        {
            let last = gone.first_segment + gone.segments - 1;
            holds(
                "jobs leave when their segments are settled",
                last <= history.settled,
                || format!("job {first}: {gone:?}"),
            )?;
        }
        Ok(())
    }
}
