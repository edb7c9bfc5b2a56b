//! Judges every job that waits beside free room. The verdicts come from the grants, the time limits and the stored
//! reservations, not from the planner's estimates. A finding counts once it has outlasted a claim and a round of the log.

use std::collections::{BTreeMap, VecDeque};

use proto::{
    internal::{Command, Entry, Reservation, SetJob, command},
    v1::{Job, Worker, WorkerState},
};
use scheduler::{Instruction, State};

use super::{LIMITED, PATIENCE_MS, POOL, SECOND_US, open_jobs};
use crate::{plant::Plant, world::World};

/// An invariant, the job that suffers, and a worker.
type Finding = (&'static str, u64, String);

/// The longest time for which a finding may hold.
const TOLERATED_US: u64 = 7 * SECOND_US;
/// A pool waits for two boot times before it grows for little work.
const GROWTH_US: u64 = 30 * SECOND_US;

#[derive(Debug, Default)]
pub(super) struct Audit {
    since_us: BTreeMap<Finding, u64>,
    /// The states of the last looks, for [`Plant::StaleExplanation`].
    states: VecDeque<State>,
}

/// The grid at one moment.
struct View<'w> {
    world: &'w World,
    state: &'w State,
    explained: &'w State,
    workers: Vec<Worker>,
    jobs: Vec<Job>,
}

impl Audit {
    pub(super) fn look(&mut self, world: &mut World) {
        let state = &world.oracle.state;
        self.states
            .truncate(if world.plant == Some(Plant::StaleExplanation) {
                30
            } else {
                0
            });
        self.states.push_front(state.clone());
        let mut workers = state.workers("", usize::MAX);
        workers.retain(|worker| worker.state() == WorkerState::Ready);
        let view = View {
            world,
            state,
            explained: &self.states[self.states.len() - 1],
            workers,
            jobs: open_jobs(world),
        };
        let waiting = view
            .jobs
            .iter()
            .filter(|job| world.is_calm() && view.waits(job));
        let findings = waiting.flat_map(|job| view.findings(job));
        let before = std::mem::take(&mut self.since_us);
        self.since_us.extend(findings.map(|one| {
            (
                one.clone(),
                before.get(&one).copied().unwrap_or(world.now_us),
            )
        }));
        let is_old = |((.., place), since_us): &(&Finding, &u64)| {
            world.now_us
                > **since_us
                    + if place == POOL {
                        GROWTH_US
                    } else {
                        TOLERATED_US
                    }
        };
        if let Some(((invariant, job, place), _)) = self.since_us.iter().find(is_old) {
            let detail = format!(
                "at {} ms on {place}, with {:?}: {}",
                state.time_ms(),
                state.reservations(),
                world.oracle.why_not_ended(*job)
            );
            world.oracle.violated(invariant, detail);
        }
    }
}

impl View<'_> {
    /// Whether a job waits for nothing but workers. R5 covers those that wait for a limit.
    fn waits(&self, job: &Job) -> bool {
        job.tasks.is_some_and(|tasks| tasks.queued > 0) && job.queue != LIMITED
    }

    fn findings(&self, job: &Job) -> Vec<Finding> {
        let mut findings = Vec::new();
        let has_capacity = |worker: &&Worker| {
            self.suits(job, &worker.pool) && free_milli(worker) >= self.cpu_milli(job.id)
        };
        let free: Vec<&Worker> = self.workers.iter().filter(has_capacity).collect();
        let site = |worker: &Worker| (worker.pool.clone(), worker.labels["zone"].clone());
        let beside = |worker: &Worker| {
            Vec::from_iter(free.iter().filter(|other| site(other) == site(worker)))
        };
        for worker in free
            .iter()
            .filter(|worker| beside(worker).len() >= job.nodes as usize)
        {
            let open = beside(worker)
                .into_iter()
                .filter(|other| self.wrong_to_keep(job, other).is_some())
                .count();
            let wrong = self
                .wrong_to_keep(job, worker)
                .filter(|_| open >= job.nodes as usize);
            let invariant =
                wrong.or_else(|| (open == 0 && !self.is_explained(job)).then_some("R7"));
            findings.extend(invariant.map(|invariant| (invariant, job.id, worker.name.clone())));
        }
        // Advice must also work for a job that only some of the reserved workers would suit.
        if !free.is_empty() && !self.advice_works(job) {
            findings.push(("R7", job.id, String::new()));
        }
        if job.nodes == 0 {
            findings.extend(
                self.sooner_worker(job)
                    .map(|worker| ("R5", job.id, worker.name.clone())),
            );
            let may_grow = self.suits(job, POOL)
                && self.limit_ms(job.id) == 0
                && self.state.machines(POOL).len() < 2;
            findings.extend(may_grow.then(|| ("R4", job.id, POOL.to_owned())));
        }
        findings
    }

    /// The invariant that is broken if a job is kept from a worker's free room; `None` if a reservation justifies that.
    fn wrong_to_keep(&self, job: &Job, worker: &Worker) -> Option<&'static str> {
        let reservations = self.state.reservations();
        let parent = self
            .state
            .spec(job.id)
            .and_then(|spec| proto::parent::of(&spec));
        let of_parent = parent
            .map(|parent| self.state.sessions_of(parent.job_id))
            .unwrap_or_default();
        let mut wrong = "L4";
        for held in reservations
            .iter()
            .filter(|held| held.sessions.contains(&worker.session) && held.job_id != job.id)
        {
            let Some(holder) = self.jobs.iter().find(|other| other.id == held.job_id) else {
                continue;
            };
            let takes_all =
                self.cpu_milli(holder.id) == worker.capacity.unwrap_or_default().cpu_milli;
            let needs_ms = if self.limit_ms(job.id) > 0 {
                self.limit_ms(job.id)
            } else {
                PATIENCE_MS
            };
            let mut reserved = self
                .workers
                .iter()
                .filter(|other| held.sessions.contains(&other.session));
            wrong = if job.queue != holder.queue && self.standing(job) > self.standing(holder) {
                "R1"
            } else if takes_all && held.sessions.iter().any(|id| of_parent.contains(id)) {
                "R3"
            } else if reserved
                .any(|other| self.free_at_ms(held, other, 0) > self.state.time_ms() + needs_ms)
            {
                "R4"
            } else {
                return None;
            };
        }
        Some(wrong)
    }

    /// A worker that nobody has reserved, and that is sure to have room for a task soon, long before the reserved one.
    fn sooner_worker(&self, job: &Job) -> Option<&Worker> {
        let all = self.state.reservations();
        let held = all.iter().find(|held| held.job_id == job.id)?;
        let reserved = self
            .workers
            .iter()
            .find(|worker| held.sessions.contains(&worker.session))?;
        let by_ms = self
            .free_at_ms(held, reserved, 0)
            .min(self.state.time_ms() + PATIENCE_MS);
        let mut others = self.workers.iter().filter(|worker| {
            all.iter()
                .all(|one| !one.sessions.contains(&worker.session))
        });
        others.find(|worker| {
            self.suits(job, &worker.pool)
                && (self.state.time_ms() + 1..by_ms).contains(&self.free_at_ms(
                    held,
                    worker,
                    u64::MAX,
                ))
        })
    }

    /// The log time at which a worker has room for a reservation's job, if young tasks without a limit end at `young_ms`.
    fn free_at_ms(&self, held: &Reservation, worker: &Worker, young_ms: u64) -> u64 {
        let mut ends = Vec::new();
        for instruction in self.state.instructions_of(worker.session) {
            let Instruction::Grant { key, .. } = instruction else {
                continue;
            };
            let granted_ms = self.world.oracle.granted_ms[&key.into()];
            let is_young = self.state.time_ms()
                < granted_ms + PATIENCE_MS.max(granted_ms.saturating_sub(held.since_ms));
            let end_ms = match self.limit_ms(key.job_id) {
                0 if is_young => young_ms,
                0 => u64::MAX,
                limit_ms => granted_ms + limit_ms,
            };
            ends.push((end_ms, self.cpu_milli(key.job_id)));
        }
        let freed = |at_ms: u64| {
            ends.iter()
                .filter(|(end_ms, _)| *end_ms <= at_ms)
                .map(|(_, cpu)| cpu)
                .sum::<u64>()
        };
        let times = ends.iter().map(|(end_ms, _)| *end_ms).chain([0]);
        times
            .filter(|at_ms| free_milli(worker) + freed(*at_ms) >= self.cpu_milli(held.job_id))
            .min()
            .unwrap_or(u64::MAX)
    }

    /// R7: `explain` names a job that has a reservation.
    fn is_explained(&self, job: &Job) -> bool {
        let reasons = self
            .explained
            .explain(job.id, None, &[])
            .unwrap_or_default()
            .reasons;
        let names = |held: &Reservation| {
            reasons
                .iter()
                .any(|one| one.detail.contains(&format!("for job {},", held.job_id)))
        };
        self.state.reservations().iter().any(names)
    }

    /// R7: a job starts with the time limit that `explain` advises.
    fn advice_works(&self, job: &Job) -> bool {
        let reasons = self
            .explained
            .explain(job.id, None, &[])
            .unwrap_or_default()
            .reasons;
        let mut advised = reasons
            .iter()
            .filter(|one| one.workers > 0)
            .filter_map(|one| {
                let time = one.advice.split_once("--time ")?.1.split_once('`')?.0;
                Some(
                    time[..time.len() - 1].parse::<u64>().ok()?
                        * if time.ends_with('m') { 60_000 } else { 1_000 },
                )
            });
        advised.all(|limit_ms| self.starts_with(job, limit_ms))
    }

    fn starts_with(&self, job: &Job, limit_ms: u64) -> bool {
        let set = SetJob {
            job_id: job.id,
            time_limit_ms: Some(limit_ms),
            ..SetJob::default()
        };
        let mut state = self.state.clone();
        let commands = vec![Command {
            command: Some(command::Command::SetJob(set)),
        }];
        let entry = Entry {
            time_ms: state.time_ms(),
            wall_ms: state.wall_ms(),
            commands,
            ..Entry::default()
        };
        state.apply(self.world.oracle.applied() + 1, &entry);
        let heard = self.workers.iter().map(|worker| worker.session).collect();
        let plan = scheduler::plan(&state, &heard, &Default::default(), usize::MAX);
        // The limit also applies to the job's running tasks, and so changes the room that was offered.
        !self.state.sessions_of(job.id).is_empty()
            || plan.grants.iter().any(|run| run.job_id == job.id)
            || plan.gangs.iter().any(|gang| gang.job_id == job.id)
    }

    fn standing(&self, job: &Job) -> (bool, i32) {
        let queue = self.state.queue(&job.queue).unwrap_or_default();
        let guaranteed = queue.running + u64::from(job.nodes.max(1))
            <= queue.guarantee.unwrap_or_default().running;
        (guaranteed, queue.preemption.unwrap_or_default().tier)
    }

    fn suits(&self, job: &Job, pool: &str) -> bool {
        let constraints = self
            .state
            .submission(job.id)
            .map(|job| job.terms.constraints)
            .unwrap_or_default();
        constraints
            .iter()
            .all(|one| !["pool", "machine"].contains(&&*one.label) || (pool == POOL) != one.negated)
    }

    fn cpu_milli(&self, job: u64) -> u64 {
        self.state
            .needs(job)
            .map_or(0, |(resources, _)| resources.cpu_milli)
    }

    fn limit_ms(&self, job: u64) -> u64 {
        self.state.time_limit_ms(job).unwrap_or_default()
    }
}

fn free_milli(worker: &Worker) -> u64 {
    worker.free.unwrap_or_default().cpu_milli
}
