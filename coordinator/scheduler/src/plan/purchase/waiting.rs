//! The tasks that lack nothing but a machine, and how many of them are worth a machine's start.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    job::Job,
    plan::{Planner, lanes::Head, machines::run_time},
    resources::{
        pools::{Size, shapes_on},
        requirements::Requirements,
        shape::Shape,
    },
};

/// The kinds of task that one decision considers. Beyond as many batches, tasks join the last batch of their kind.
const KINDS: usize = 256;
/// The tasks that one decision considers, of one kind and in all.
const TASKS: (u64, u64) = (4_096, 16_384);
/// The turns after which a kind gives way to those behind it.
const TURNS_OF_A_KIND: usize = 1_024;
/// The jobs of a bucket from which its work is extrapolated.
const SAMPLED_JOBS: usize = 64;
/// The running tasks that are counted. Missing some only makes the pools grow sooner.
const COUNTED_LEASES: usize = 8_192;

/// Tasks with the same requirements.
#[derive(Debug)]
pub(super) struct Kind<'s> {
    pub requirements: &'s Requirements,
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
pub(super) struct Waiting<'s> {
    pub kinds: Vec<Kind<'s>>,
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

struct Survey<'s, 'a> {
    sizes: &'a [Size<'s>],
    /// The room of each size, in machines.
    capacities: &'a [u32],
    now_ms: u64,
    positions: BTreeMap<&'s Requirements, usize>,
    tasks: u64,
    /// The jobs that lack a machine, and not a quota or a place below their own limit.
    jobs: BTreeSet<u64>,
    found: Waiting<'s>,
}

impl<'s> Waiting<'s> {
    /// The tasks that a filled plan has left for want of room.
    pub fn find(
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
        let victims = planner.place_victims();
        planner.walk(|planner, head, offered| survey.take(planner, head, offered));
        for id in victims {
            let job = planner.job(id);
            if let Some(kind) = survey.kind_of(&planner, id, &job.settings.requirements) {
                survey.add(
                    &planner,
                    Batch {
                        kind,
                        job: id,
                        tasks: 1,
                    },
                    true,
                );
            }
        }
        let services = survey.services(&planner);
        let Self {
            kinds,
            due,
            backlog,
            ..
        } = &mut survey.found;
        let mut worth: Vec<u64> = kinds
            .iter()
            .zip(services)
            .map(|(kind, service)| kind.worth(service, now_ms))
            .collect();
        for batch in due {
            let tasks = batch.tasks.min(worth[batch.kind]);
            worth[batch.kind] -= tasks;
            backlog.push(Batch {
                tasks: batch.tasks - tasks,
                ..*batch
            });
            batch.tasks = tasks;
        }
        survey.found
    }
}

impl Kind<'_> {
    /// The further tasks that must run at once for the queued work to end within the backlog.
    fn worth(&self, service: Service, now_ms: u64) -> u64 {
        if service.running > 0
            && now_ms >= service.last_grant_ms + self.backlog_ms.max(2 * self.boot_ms)
        {
            // No task has started for so long that the estimates can't be trusted.
            return u64::MAX;
        }
        let needed = service
            .queued_work_ms
            .div_ceil(self.backlog_ms.max(self.boot_ms).max(1));
        needed
            .saturating_sub(service.running + service.planned)
            .max(self.urgent)
    }
}

impl<'s> Survey<'s, '_> {
    fn take(&mut self, planner: &mut Planner<'s>, head: &Head<'s>, offered: u64) -> u64 {
        let id = head.job_id();
        let requirements = &*head.bucket.requirements;
        // A plan that has run out of steps may have left room unused.
        let is_cut_short = planner.steps_left == 0 || planner.tasks_left == 0;
        let Some(position) = self.kind_of(planner, id, requirements) else {
            return 0;
        };
        let kind = &mut self.found.kinds[position];
        if is_cut_short && kind.turns == 0 && planner.has_capacity_for(requirements) {
            return 0;
        }
        let is_open = |shape: &Shape| {
            kind.shapes.contains(&Some(*shape)) && planner.allowance(head, shape) > 0
        };
        let Some(alternative) = requirements.shapes.iter().position(is_open) else {
            return 0;
        };
        // Of a job's alternatives, the first that a pool can serve decides.
        let shape = requirements.shapes[alternative];
        let has_capacity =
            |(own, capacity): (&Option<Shape>, &u32)| *own == Some(shape) && *capacity > 0;
        if kind.shapes.iter().zip(self.capacities).any(has_capacity) {
            kind.shapes
                .iter_mut()
                .for_each(|own| *own = own.filter(|own| *own == shape));
        }
        let countable = kind
            .countable
            .min(TASKS.1.saturating_sub(self.tasks).max(1));
        let tasks = offered.min(planner.allowance(head, &shape)).min(countable);
        kind.turns += 1;
        kind.countable = if kind.turns < TURNS_OF_A_KIND {
            kind.countable - tasks
        } else {
            0
        };
        planner.count_load(head, tasks as u32, alternative, false);
        let is_urgent = head.grown.is_some() || planner.state.has_eviction_right(planner.job(id));
        self.add(
            planner,
            Batch {
                kind: position,
                job: id,
                tasks,
            },
            is_urgent,
        );
        tasks
    }

    /// The position of a task's kind; `None` if no size suits it.
    fn kind_of(
        &mut self,
        planner: &Planner<'s>,
        id: u64,
        requirements: &'s Requirements,
    ) -> Option<usize> {
        if self.positions.contains_key(requirements) || self.positions.len() >= KINDS {
            return self.positions.get(requirements).copied();
        }
        let mut shapes = shapes_on(self.sizes, requirements);
        let contender = planner.contender(id, requirements);
        for (size, shape) in self.sizes.iter().zip(&mut shapes) {
            shape.take_if(|_| planner.keeper_of_places(&contender, size.name).is_some());
        }
        let suited = self.sizes.iter().zip(&shapes).zip(self.capacities);
        let suited = suited.filter_map(|((size, shape), capacity)| {
            Some((
                size,
                (*shape)?.times(&size.next.capacity).min(TASKS.0),
                *capacity,
            ))
        });
        let costs = suited
            .clone()
            .map(|(size, times, _)| (size.price as f64 / times as f64, size.pool));
        let (value, pool) = costs.min_by(|one, other| one.0.total_cmp(&other.0))?;
        // One more task than there is room for shows that a limit is in the way.
        let countable = suited
            .map(|(_, times, capacity)| times * u64::from(capacity))
            .sum::<u64>()
            + 1;
        self.positions.insert(requirements, self.found.kinds.len());
        self.found.kinds.push(Kind {
            requirements,
            shapes,
            value,
            run_ms: run_time(planner.job(id), self.now_ms),
            boot_ms: pool.boot_ms,
            backlog_ms: pool.backlog_ms,
            countable: countable.min(TASKS.0),
            turns: 0,
            urgent: 0,
        });
        Some(self.found.kinds.len() - 1)
    }

    fn add(&mut self, planner: &Planner, batch: Batch, is_urgent: bool) {
        let Waiting {
            kinds,
            due,
            waited_ms,
            ..
        } = &mut self.found;
        let kind = &mut kinds[batch.kind];
        let job = planner.job(batch.job);
        let wait_ms = planner.state.waited_ms(job, self.now_ms);
        let (shortest_ms, longest_ms) = waited_ms.unwrap_or((wait_ms, wait_ms));
        *waited_ms = Some((shortest_ms.min(wait_ms), longest_ms.max(wait_ms)));
        kind.urgent += if is_urgent { batch.tasks } else { 0 };
        self.tasks += batch.tasks;
        self.jobs.insert(batch.job);
        let reach = if due.len() < KINDS { 1 } else { due.len() };
        match due
            .iter_mut()
            .rev()
            .take(reach)
            .find(|last| last.kind == batch.kind)
        {
            Some(last) => last.tasks += batch.tasks,
            None => due.push(batch),
        }
    }

    fn services(&self, planner: &Planner) -> Vec<Service> {
        let state = planner.state;
        let mut services = vec![Service::default(); self.found.kinds.len()];
        if services.is_empty() {
            return services;
        }
        for (bucket, line) in &state.indexes.ready {
            let Some(position) = self.positions.get(&*bucket.requirements) else {
                continue;
            };
            let work_ms = |job: &Job| {
                u64::from(job.counts.pending).saturating_mul(run_time(job, self.now_ms))
            };
            let sample = line
                .iter()
                .take(SAMPLED_JOBS)
                .map(|(_, id)| work_ms(planner.job(id)));
            let sum_ms = sample
                .fold(0, u64::saturating_add)
                .saturating_mul(line.len() as u64);
            let total_ms = &mut services[*position].queued_work_ms;
            *total_ms = total_ms.saturating_add(sum_ms / line.len().clamp(1, SAMPLED_JOBS) as u64);
        }
        for run in &planner.grants {
            if let Some(position) = self
                .positions
                .get(&*planner.job(run.job_id).settings.requirements)
            {
                services[*position].planned += run.tasks.map_or(0, |tasks| u64::from(tasks.count));
            }
        }
        let sessions = state.sessions.values().filter(|session| session.accepts());
        for (id, ordinal) in sessions
            .flat_map(|session| &session.holds.leases)
            .take(COUNTED_LEASES)
        {
            let job = planner.job(*id);
            if self.jobs.contains(id)
                && let Some(position) = self.positions.get(&*job.settings.requirements)
                && let Some(lease) = job.records.get(ordinal).and_then(|record| record.lease())
            {
                let service = &mut services[*position];
                service.running += u64::from(!lease.ahead);
                service.last_grant_ms = service.last_grant_ms.max(lease.granted_ms);
            }
        }
        services
    }
}

impl Planner<'_> {
    fn has_capacity_for(&self, requirements: &Requirements) -> bool {
        let fits = |shape| {
            self.workers.iter().any(|worker| {
                worker.fits(requirements, shape) && worker.could_hold(requirements, shape)
            })
        };
        requirements.shapes.iter().any(fits)
    }
}
