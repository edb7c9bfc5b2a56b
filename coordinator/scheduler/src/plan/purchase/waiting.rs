//! The tasks that lack nothing but a machine, and how many of them are worth a machine's start.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    plan::{
        Planner,
        grants::GrantKind,
        lanes::Head,
        machines::{queued_work_ms, run_time},
    },
    resources::{
        pools::{Pool, Size, shapes_on},
        requirements::Requirements,
        shape::Shape,
    },
    state::indexes::ReadyQueue,
};

/// The kinds of task that one decision considers. Beyond as many batches, tasks join the last batch of their kind.
const KINDS: usize = 256;
/// The tasks of one kind that one decision considers.
const MAX_TASKS_OF_A_KIND: u64 = 4_096;
/// The tasks that one decision considers in all. Beyond this, each turn still counts one task.
const MAX_TASKS: u64 = 16_384;
/// The turns after which a kind gives way to those behind it.
const TURNS_OF_A_KIND: usize = 1_024;
/// The jobs of a bucket from which its work is extrapolated.
const SAMPLED_JOBS: usize = 64;
/// The running tasks that are counted. Missing some only makes the pools grow sooner.
const COUNTED_LEASES: usize = 8_192;
/// A kind is stalled if no task has started for this many boot times, nor within its backlog.
const STALLED_BOOTS: u64 = 2;

/// Tasks with the same requirements.
#[derive(Debug)]
pub(super) struct Kind {
    /// A task's resources on each size of machine that may be started for it.
    pub shapes: Vec<Option<Shape>>,
    /// A task's hourly cost on the size that suits it best, when that is full of such tasks.
    pub value: f64,
    /// The expected run time of the first job's tasks.
    pub run_ms: u64,
    /// The boot time and the backlog of that size's pool.
    boot_ms: u64,
    backlog_ms: u64,
    /// The tasks that are still worth counting, given the pools' room.
    countable: u64,
    turns: usize,
    /// Tasks that don't wait in a backlog.
    urgent: u64,
}

/// Tasks of one kind that follow each other in the order of their turns.
#[derive(Debug, Clone, Copy)]
pub(super) struct Batch {
    pub kind: usize,
    /// The first task's job.
    pub job: u64,
    pub tasks: u64,
}

#[derive(Debug, Default)]
pub(super) struct Waiting {
    pub kinds: Vec<Kind>,
    /// The tasks that should get machines now.
    pub due: Vec<Batch>,
    /// The tasks that can wait for the machines that there are.
    pub backlog: Vec<Batch>,
    /// The shortest and the longest wait of their jobs.
    pub waited_ms: Option<(u64, u64)>,
}

/// What the present and the booting machines do for one kind.
#[derive(Debug, Clone, Copy, Default)]
struct Service {
    queued_work_ms: u64,
    planned: u64,
    /// The running tasks of the jobs that wait. Nothing is known about when those of other jobs make room.
    running: u64,
    last_grant_ms: u64,
}

/// Whether tasks may be left in a pool's backlog.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Urgency {
    Normal,
    /// The tasks are being evicted, could evict others, or have grown in memory.
    Urgent,
}

/// What one size of machine can do for a kind.
struct SizeFit<'s> {
    pool: &'s Pool,
    /// A task's hourly cost on a machine that is full of such tasks.
    cost_per_task: f64,
    /// The tasks on all machines of the size that may be started.
    tasks: u64,
}

struct Survey<'s, 'a> {
    sizes: &'a [Size<'s>],
    /// The room of each size, in machines.
    capacities: &'a [u32],
    now_ms: u64,
    /// The position of each kind in `found`.
    positions: BTreeMap<&'s Requirements, usize>,
    tasks: u64,
    /// The jobs that lack a machine, and not a quota or a place below their own limit.
    jobs: BTreeSet<u64>,
    found: Waiting,
}

impl Waiting {
    /// The tasks that a filled plan has left for want of room.
    pub fn find<'s>(
        mut planner: Planner<'s>,
        sizes: &[Size<'s>],
        capacities: &[u32],
        now_ms: u64,
    ) -> Self {
        let mut survey = Survey {
            sizes,
            capacities,
            now_ms,
            positions: BTreeMap::new(),
            tasks: 0,
            jobs: BTreeSet::new(),
            found: Self::default(),
        };

        let unplaced_victims = planner.place_victims();
        planner.walk(|planner, head, offered| survey.take(planner, head, offered));

        // These jobs may stand behind one with the same requirements that a reservation keeps out.
        for head in planner.awaited_heads() {
            let pending = planner.pending(&head);
            if pending > 0 && !survey.jobs.contains(&head.job_id()) {
                survey.take(&mut planner, &head, pending.into());
            }
        }

        for job_id in unplaced_victims {
            survey.add_victim(&planner, job_id);
        }

        let services = survey.services(&planner);
        let mut waiting = survey.found;
        waiting.split_off_backlog(&services, now_ms);
        waiting
    }

    /// Moves the tasks that aren't worth a machine's start from `due` to `backlog`. The earliest of each kind stay due.
    fn split_off_backlog(&mut self, services: &[Service], now_ms: u64) {
        let mut worth_by_kind: Vec<u64> = self
            .kinds
            .iter()
            .zip(services)
            .map(|(kind, service)| kind.tasks_worth_machines(service, now_ms))
            .collect();

        for batch in &mut self.due {
            let due_tasks = batch.tasks.min(worth_by_kind[batch.kind]);
            worth_by_kind[batch.kind] -= due_tasks;

            self.backlog.push(Batch {
                tasks: batch.tasks - due_tasks,
                ..*batch
            });
            batch.tasks = due_tasks;
        }
    }

    /// Appends due tasks. They join the last batch if it is of their kind, and any batch of their kind once there are many.
    fn push_due(&mut self, batch: Batch) {
        let reach = if self.due.len() < KINDS {
            1
        } else {
            self.due.len()
        };
        let mut newest_first = self.due.iter_mut().rev().take(reach);

        match newest_first.find(|earlier| earlier.kind == batch.kind) {
            Some(earlier) => earlier.tasks += batch.tasks,
            None => self.due.push(batch),
        }
    }

    fn note_wait(&mut self, wait_ms: u64) {
        let (shortest_ms, longest_ms) = self.waited_ms.unwrap_or((wait_ms, wait_ms));
        self.waited_ms = Some((shortest_ms.min(wait_ms), longest_ms.max(wait_ms)));
    }
}

impl Kind {
    /// The further tasks that must run at once for the queued work to end within the backlog.
    fn tasks_worth_machines(&self, service: &Service, now_ms: u64) -> u64 {
        let stall_ms = self.backlog_ms.max(STALLED_BOOTS * self.boot_ms);
        if service.running > 0 && now_ms >= service.last_grant_ms + stall_ms {
            // No task has started for so long that the estimates can't be trusted.
            return u64::MAX;
        }

        let horizon_ms = self.backlog_ms.max(self.boot_ms).max(1);
        let needed = service.queued_work_ms.div_ceil(horizon_ms);
        let lacking = needed.saturating_sub(service.running + service.planned);
        lacking.max(self.urgent)
    }

    /// Rules out the sizes on which a task would take another shape, if a size with this shape can grow.
    fn narrow_to(&mut self, shape: Shape, capacities: &[u32]) {
        let mut sizes = self.shapes.iter().zip(capacities);
        let can_grow = sizes.any(|(on_size, machines)| *on_size == Some(shape) && *machines > 0);
        if !can_grow {
            return;
        }

        for on_size in &mut self.shapes {
            if *on_size != Some(shape) {
                *on_size = None;
            }
        }
    }

    /// Counts a turn in which tasks were taken. After too many turns, no further task of the kind counts.
    fn count_turn(&mut self, tasks: u64) {
        self.turns += 1;
        if self.turns < TURNS_OF_A_KIND {
            self.countable -= tasks;
        } else {
            self.countable = 0;
        }
    }
}

impl<'s> Survey<'s, '_> {
    /// Counts up to `offered` tasks of a head as waiting for a machine, and returns their number.
    fn take(&mut self, planner: &mut Planner<'s>, head: &Head<'s>, offered: u64) -> u64 {
        let job_id = head.job_id();
        let requirements = head.requirements();
        let Some(position) = self.kind_of(planner, job_id, requirements) else {
            return 0;
        };
        let kind = &mut self.found.kinds[position];

        // A plan that has run out of steps may have left capacity unused.
        if planner.is_out_of_budget() && kind.turns == 0 && planner.has_capacity_for(requirements) {
            return 0;
        }

        // Of a job's alternatives, the first that a pool can serve decides.
        let first_served = requirements.shapes.iter().position(|shape| {
            kind.shapes.contains(&Some(*shape)) && planner.allowance(head, shape) > 0
        });
        let Some(alternative) = first_served else {
            return 0;
        };
        let shape = requirements.shapes[alternative];
        kind.narrow_to(shape, self.capacities);

        let left_in_decision = MAX_TASKS.saturating_sub(self.tasks).max(1);
        let tasks = offered
            .min(planner.allowance(head, &shape))
            .min(kind.countable)
            .min(left_in_decision);
        kind.count_turn(tasks);
        planner.count_load(head, tasks as u32, alternative, GrantKind::Now);

        let urgency =
            if head.grown.is_some() || planner.state.has_eviction_right(planner.job(job_id)) {
                Urgency::Urgent
            } else {
                Urgency::Normal
            };
        self.add(
            planner,
            Batch {
                kind: position,
                job: job_id,
                tasks,
            },
            urgency,
        );
        tasks
    }

    /// Counts a task that is being evicted, and for which no worker has capacity.
    fn add_victim(&mut self, planner: &Planner<'s>, job_id: u64) {
        let requirements = &planner.job(job_id).settings.requirements;
        if let Some(kind) = self.kind_of(planner, job_id, requirements) {
            self.add(
                planner,
                Batch {
                    kind,
                    job: job_id,
                    tasks: 1,
                },
                Urgency::Urgent,
            );
        }
    }

    fn add(&mut self, planner: &Planner, batch: Batch, urgency: Urgency) {
        let state = planner.state;
        let age_ms = state.wall_ms.abs_diff(planner.job(batch.job).created_ms);
        let since_entry_ms = self.now_ms.saturating_sub(state.time_ms);
        self.found.note_wait(age_ms.saturating_add(since_entry_ms));

        if urgency == Urgency::Urgent {
            self.found.kinds[batch.kind].urgent += batch.tasks;
        }
        self.tasks += batch.tasks;
        self.jobs.insert(batch.job);
        self.found.push_due(batch);
    }

    /// The position of a task's kind, which is added if it is new. `None` if no size suits it, or there are too many kinds.
    fn kind_of(
        &mut self,
        planner: &Planner<'s>,
        job_id: u64,
        requirements: &'s Requirements,
    ) -> Option<usize> {
        if let Some(position) = self.positions.get(requirements) {
            return Some(*position);
        }
        if self.positions.len() >= KINDS {
            return None;
        }

        let kind = self.new_kind(planner, job_id, requirements)?;
        let position = self.found.kinds.len();
        self.found.kinds.push(kind);
        self.positions.insert(requirements, position);
        Some(position)
    }

    /// The kind of a job's tasks; `None` if no size suits them.
    fn new_kind(
        &self,
        planner: &Planner<'s>,
        job_id: u64,
        requirements: &'s Requirements,
    ) -> Option<Kind> {
        // A pool whose places are reserved for another job doesn't grow for this one.
        let contender = planner.contender(job_id, requirements);
        let mut shapes = shapes_on(self.sizes, requirements);
        for (size, shape) in self.sizes.iter().zip(&mut shapes) {
            if shape.is_some() && planner.keeper_of_places(&contender, size.name).is_some() {
                *shape = None;
            }
        }

        let fits = shapes
            .iter()
            .enumerate()
            .filter_map(|(size, shape)| Some(self.fit(size, shape.as_ref()?)));
        let cheapest = fits
            .clone()
            .min_by(|one, other| one.cost_per_task.total_cmp(&other.cost_per_task))?;
        // One more task than there is capacity for shows that a limit is in the way.
        let countable = fits.map(|fit| fit.tasks).sum::<u64>() + 1;

        Some(Kind {
            shapes,
            value: cheapest.cost_per_task,
            run_ms: run_time(planner.job(job_id), self.now_ms),
            boot_ms: cheapest.pool.boot_ms,
            backlog_ms: cheapest.pool.backlog_ms,
            countable: countable.min(MAX_TASKS_OF_A_KIND),
            turns: 0,
            urgent: 0,
        })
    }

    /// What the size at this position can do for tasks of a shape.
    fn fit(&self, position: usize, shape: &Shape) -> SizeFit<'s> {
        let size = &self.sizes[position];
        let tasks_per_machine = shape.times(&size.next.capacity).min(MAX_TASKS_OF_A_KIND);

        SizeFit {
            pool: size.pool,
            cost_per_task: size.price as f64 / tasks_per_machine as f64,
            tasks: tasks_per_machine * u64::from(self.capacities[position]),
        }
    }

    /// The service of each kind, in the order of the kinds.
    fn services(&self, planner: &Planner) -> Vec<Service> {
        let mut services = vec![Service::default(); self.found.kinds.len()];
        if services.is_empty() {
            return services;
        }

        self.add_queued_work(planner, &mut services);
        self.add_planned_tasks(planner, &mut services);
        self.add_running_tasks(planner, &mut services);
        services
    }

    fn add_queued_work(&self, planner: &Planner, services: &mut [Service]) {
        for (bucket, line) in &planner.state.indexes.ready {
            if let Some(position) = self.positions.get(&*bucket.requirements) {
                let service = &mut services[*position];
                let work_ms = self.estimated_work_ms(planner, line);
                service.queued_work_ms = service.queued_work_ms.saturating_add(work_ms);
            }
        }
    }

    /// The run time of all queued tasks of a bucket, extrapolated from its first jobs.
    fn estimated_work_ms(&self, planner: &Planner, line: &ReadyQueue) -> u64 {
        let mut sample_ms = 0u64;
        for (_, job_id) in line.iter().take(SAMPLED_JOBS) {
            sample_ms = sample_ms.saturating_add(queued_work_ms(planner.job(job_id), self.now_ms));
        }

        let sampled_jobs = line.len().clamp(1, SAMPLED_JOBS);
        sample_ms.saturating_mul(line.len() as u64) / sampled_jobs as u64
    }

    fn add_planned_tasks(&self, planner: &Planner, services: &mut [Service]) {
        for run in &planner.grants {
            let requirements = &*planner.job(run.job_id).settings.requirements;
            if let Some(position) = self.positions.get(requirements)
                && let Some(tasks) = run.tasks
            {
                services[*position].planned += u64::from(tasks.count);
            }
        }
    }

    /// Counts the leases of the jobs that wait for machines, and finds the last grant of each kind.
    fn add_running_tasks(&self, planner: &Planner, services: &mut [Service]) {
        let sessions = planner
            .state
            .sessions
            .values()
            .filter(|session| session.accepts());
        let leases = sessions.flat_map(|session| session.holds.leases());

        for (job_id, ordinal) in leases.take(COUNTED_LEASES) {
            let job = planner.job(*job_id);
            if self.jobs.contains(job_id)
                && let Some(position) = self.positions.get(&*job.settings.requirements)
                && let Some(lease) = job.records.get(ordinal).and_then(|record| record.lease())
            {
                let service = &mut services[*position];
                service.running += u64::from(lease.holds_slot());
                service.last_grant_ms = service.last_grant_ms.max(lease.granted_ms);
            }
        }
    }
}

impl Planner<'_> {
    /// Whether some worker could still take a task with these requirements.
    fn has_capacity_for(&self, requirements: &Requirements) -> bool {
        requirements.shapes.iter().any(|shape| {
            let mut workers = self.workers.iter();
            workers.any(|worker| {
                worker.fits(requirements, shape) && worker.could_hold(requirements, shape)
            })
        })
    }
}
