//! Judges every job that waits beside free room. The verdicts come from the grants, the time limits and the stored
//! reservations, not from the planner's estimates. A finding counts once it has outlasted a claim and a round of the log.

use std::collections::{BTreeMap, VecDeque};

use proto::{
    internal::{Command, Entry, Reservation, SetJob, command},
    v1::{Budget, Job, WaitReason, Worker, WorkerState},
};
use scheduler::{Feature, Instruction, State};

use super::{
    LARGE_POOL, LIMITED, PATIENCE_MS, POOL, SECOND_US,
    drivers::{DRIVER, SPENDER},
    pools::{LIMIT_CPU_MILLI, SMALL_CPU_MILLI},
};
use crate::{oracle::covers, plant::Plant, world::World};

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
    jobs: &'w [Job],
    spent_budgets: Vec<Budget>,
}

impl Audit {
    pub(super) fn look(&mut self, world: &mut World, jobs: &[Job]) {
        check_machines(world);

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
        let mut spent_budgets = state.budgets();
        spent_budgets.retain(|budget| budget.spent_nanos >= budget.limit_nanos);
        let view = View {
            world,
            state,
            explained: &self.states[self.states.len() - 1],
            workers,
            jobs,
            spent_budgets,
        };
        let waiting = view
            .jobs
            .iter()
            .filter(|job| world.is_calm() && view.waits(job));
        let stalling = jobs
            .iter()
            .filter(|job| world.is_calm() && view.stalls_parent(job));
        let findings = waiting
            .flat_map(|job| view.findings(job))
            .chain(stalling.map(|job| ("B6", job.id, String::new())));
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

/// No small machine is drained, because a drain couldn't yield (R8). The grid pays for no machine that doesn't exist (B1).
fn check_machines(world: &mut World) {
    let state = &world.oracle.state;
    let mut workers = state.workers("", usize::MAX).into_iter();
    let drained = workers.find(|worker| {
        worker.pool == POOL && worker.state() == WorkerState::Draining && worker.running > 0
    });

    let mut machines = [POOL, LARGE_POOL]
        .into_iter()
        .flat_map(|pool| state.machines(pool));
    let imagined = machines.find(|machine| {
        machine.worker.is_some()
            && world
                .workers
                .iter()
                .all(|worker| worker.name != machine.name)
    });

    if let Some(worker) = drained {
        world.oracle.violated(
            "R8",
            format!("{} is drained while it has tasks", worker.name),
        );
    }
    if let Some(machine) = imagined {
        world.oracle.violated(
            "B1",
            format!("{} is charged, and was never started", machine.name),
        );
    }
}

impl View<'_> {
    /// Whether a job waits for nothing but workers. R5 covers those that wait for a limit.
    fn waits(&self, job: &Job) -> bool {
        // A budget also blocks the jobs of other queues whose children it has blocked.
        let submits = job.name.starts_with(DRIVER) || job.name.starts_with(SPENDER);
        let mut budgets = self.spent_budgets.iter();
        let may_be_blocked =
            budgets.any(|budget| submits || covers(budget, &job.owner, &job.queue));

        is_queued(job) && job.queue != LIMITED && !may_be_blocked
    }

    /// B6: whether a budget blocks a job while the task that has submitted it runs, and wasn't asked to stop.
    fn stalls_parent(&self, job: &Job) -> bool {
        let is_promised = self.world.oracle.promises("B6", Feature::BoundedOverruns);
        if !is_promised || self.spent_budgets.is_empty() || !is_queued(job) {
            return false;
        }
        let Some(parent) = self
            .state
            .spec(job.id)
            .and_then(|spec| proto::parent::of(&spec))
        else {
            return false;
        };

        let mut runs = false;
        for session in self.state.sessions_of(parent.job_id) {
            for instruction in self.state.instructions_of(session) {
                match instruction {
                    Instruction::Grant { key, .. } if key.job_id == parent.job_id => runs = true,
                    Instruction::Kill { key, .. } if key.job_id == parent.job_id => return false,
                    _ => {}
                }
            }
        }

        let explanation = self.state.explain(job.id, None, &[]).unwrap_or_default();
        runs && explanation
            .reasons
            .iter()
            .any(|one| one.reason() == WaitReason::Budget)
    }

    fn findings(&self, job: &Job) -> Vec<Finding> {
        let mut findings = Vec::new();
        let has_capacity = |worker: &&Worker| {
            self.suits(job, &worker.pool)
                && !self.state.is_paused_for(&worker.name, job.id)
                && free_milli(worker) >= self.cpu_milli(job.id)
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
            findings.extend(
                self.could_get_machine(job)
                    .then(|| ("R4", job.id, POOL.to_owned())),
            );
        }
        findings
    }

    /// Whether the small pool should grow for a job: the limit has the CPUs, and no reservation may keep them from it.
    fn could_get_machine(&self, job: &Job) -> bool {
        let used_cpu_milli = self
            .state
            .pool(POOL)
            .map_or(0, |pool| pool.shared_cpu_milli);
        let has_room = used_cpu_milli + SMALL_CPU_MILLI <= LIMIT_CPU_MILLI
            && self.state.machines(POOL).len() < 2;
        let fits = self.suits(job, POOL) && self.cpu_milli(job.id) <= SMALL_CPU_MILLI;

        let reservations = self.state.reservations();
        let mut holders = self.jobs.iter().filter(|other| {
            other.id != job.id && reservations.iter().any(|held| held.job_id == other.id)
        });
        let passes = self.limit_ms(job.id) == 0 || holders.all(|holder| self.outranks(job, holder));

        has_room && fits && passes
    }

    fn outranks(&self, job: &Job, other: &Job) -> bool {
        job.queue != other.queue && self.standing(job) > self.standing(other)
    }

    /// The CPUs that a job reserves on a worker. One that it can't use is reserved whole, to make way for another machine.
    fn reserved_milli(&self, holder: u64, worker: &Worker) -> u64 {
        let capacity_milli = worker.capacity.unwrap_or_default().cpu_milli;
        let job = self.jobs.iter().find(|job| job.id == holder);

        if job.is_some_and(|job| self.suits(job, &worker.pool)) {
            self.cpu_milli(holder).min(capacity_milli)
        } else {
            capacity_milli
        }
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
            let takes_all = self.reserved_milli(holder.id, worker)
                == worker.capacity.unwrap_or_default().cpu_milli;
            let needs_ms = if self.limit_ms(job.id) > 0 {
                self.limit_ms(job.id)
            } else {
                PATIENCE_MS
            };
            let mut reserved = self
                .workers
                .iter()
                .filter(|other| held.sessions.contains(&other.session));
            wrong = if self.outranks(job, holder) {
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
                && !self.state.is_paused_for(&worker.name, job.id)
                && self.cpu_milli(job.id) <= worker.capacity.unwrap_or_default().cpu_milli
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
            let is_evicted = held.is_clearing && self.state.max_grace_ms(&key).is_some();
            let end_ms = match self.limit_ms(key.job_id) {
                _ if is_evicted => 0,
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
            .filter(|at_ms| {
                free_milli(worker) + freed(*at_ms) >= self.reserved_milli(held.job_id, worker)
            })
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
        constraints.iter().all(|one| {
            let matches = match &*one.label {
                "pool" => one.values.iter().any(|value| value == pool),
                "machine" => pool != "local",
                _ => return true,
            };
            matches != one.negated
        })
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

fn is_queued(job: &Job) -> bool {
    !job.held && job.tasks.is_some_and(|tasks| tasks.queued > 0)
}
