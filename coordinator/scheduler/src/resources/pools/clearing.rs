//! Makes room under a shared limit for a job whose turn has come, and which none of the present machines can run.
//! Smaller tasks would otherwise keep the small machines busy for ever.

use super::{Machine, Pool, PoolCapacity};
use crate::{
    State,
    job::Job,
    resources::{requirements::Requirements, session::Session},
};

/// A task that has run for less than this is always expected to end.
const LASTING_MS: u64 = 3_600_000;

/// The workers to drain for a job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Clearing {
    /// The job that needs the room.
    pub job: u64,
    /// The sessions, each of a pool's machine; empty if enough machines are leaving already.
    pub sessions: Vec<u64>,
}

impl Clearing {
    /// No machine is drained for a group whose start has failed within this time, since a quota would refuse it again.
    pub const DISTRUST_MS: u64 = 3_600_000;
}

/// A machine whose tasks are expected to end.
struct Occupant<'s> {
    pool: &'s Pool,
    machine: &'s Machine,
    session: Option<(u64, &'s Session)>,
    /// The run time of its oldest task.
    busy_ms: u64,
}

impl Occupant<'_> {
    fn is_leaving(&self) -> bool {
        self.machine.retired
            || self
                .session
                .is_some_and(|(_, session)| session.draining.is_some())
    }
}

impl State {
    /// Whether a task can expect room on a machine that its pool's shared limit already counts.
    pub(crate) fn has_machine_for(
        &self,
        job: &Job,
        requirements: &Requirements,
        pool: &Pool,
        now_ms: u64,
    ) -> bool {
        self.pools
            .iter()
            .filter(|(_, other)| other.limit_name() == pool.limit_name())
            .any(|(name, pool)| {
                let suited = pool.groups.iter().filter(|group| {
                    requirements
                        .shape_on(&pool.next_worker(name, group))
                        .is_some()
                });
                let suited: Vec<&str> = suited.map(|group| &*group.name).collect();
                self.occupants(pool, job, now_ms)
                    .filter(|one| !one.is_leaving())
                    .any(|one| match one.session {
                        Some((_, session)) => {
                            session.accepts()
                                && requirements.shape_on(&session.descriptor).is_some()
                        }
                        None => suited.contains(&&*one.machine.group),
                    })
            })
    }

    /// The drains after which a pool's shared limit has `cpu_milli` free; `None` if no drains would be enough.
    pub(crate) fn clearing(
        &self,
        id: u64,
        (pool, cpu_milli): (&Pool, u64),
        capacity: &PoolCapacity,
        spared: &[u64],
        now_ms: u64,
    ) -> Option<Clearing> {
        let job = self.jobs.get(id)?;
        let mut lacking =
            (capacity.used_cpu_milli(pool) + cpu_milli).saturating_sub(pool.limit_cpu_milli());
        let mut occupants = Vec::new();
        for pool in self.pools_under(pool.limit_name()?) {
            let is_free = |one: &Occupant| {
                one.session
                    .is_none_or(|(id, session)| !spared.contains(&id) && session.cordoned.is_none())
            };
            let mut own: Vec<Occupant> =
                self.occupants(pool, job, now_ms).filter(is_free).collect();
            own.sort_by_key(|one| (!one.is_leaving(), one.busy_ms));
            own.truncate(pool.machines.len().saturating_sub(pool.min as usize));
            occupants.extend(own);
        }
        // A machine that boots can be drained only once it has joined.
        occupants.sort_by_key(|one| (!one.is_leaving(), one.session.is_none(), one.busy_ms));
        let mut sessions = Vec::new();
        for one in occupants {
            if lacking == 0 {
                break;
            }
            lacking = lacking.saturating_sub(one.pool.cpu_milli_of(one.machine));
            sessions.extend(one.session.filter(|_| !one.is_leaving()).map(|(id, _)| id));
        }
        (lacking == 0).then_some(Clearing { job: id, sessions })
    }

    /// The machines for which a job can wait. Its patience grows at half the rate of its wait, so it eventually includes
    /// tasks of any finite length, and excludes those that never end.
    fn occupants<'s>(
        &'s self,
        pool: &'s Pool,
        job: &Job,
        now_ms: u64,
    ) -> impl Iterator<Item = Occupant<'s>> {
        let patience_ms = LASTING_MS.max(self.waited_ms(job, now_ms) / 2);
        let occupants = pool.machines.iter().map(move |(name, machine)| {
            let session = self
                .session_on(name, machine)
                .map(|id| (id, &self.sessions[&id]));
            let oldest_ms = session.and_then(|(_, session)| self.oldest_grant_ms(session));
            Occupant {
                pool,
                machine,
                session,
                busy_ms: oldest_ms.map_or(0, |ms| now_ms.saturating_sub(ms)),
            }
        });
        occupants.filter(move |one| one.busy_ms <= patience_ms)
    }

    /// The time from a job's submit to this log time.
    pub(crate) fn waited_ms(&self, job: &Job, now_ms: u64) -> u64 {
        self.wall_ms
            .abs_diff(job.created_ms)
            .saturating_add(now_ms.saturating_sub(self.time_ms))
    }

    /// The log time at which a worker's oldest task was granted.
    pub(crate) fn oldest_grant_ms(&self, session: &Session) -> Option<u64> {
        let granted = |(job, ordinal): &(u64, u32)| {
            Some(
                self.jobs
                    .get(*job)?
                    .records
                    .get(ordinal)?
                    .lease()?
                    .granted_ms,
            )
        };
        session.holds.leases.iter().filter_map(granted).min()
    }
}
