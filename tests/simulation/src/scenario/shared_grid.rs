//! A shared grid: a pool, multi-node jobs, tiers, a guarantee, a queue limit, nested submits, cordons, agent restarts,
//! failovers, a schedule and tasks without time limits, all in every seed. Module `audit` watches the reserved room.

mod audit;
mod work;

use proto::{
    internal::call_request::Request,
    v1::{
        CancelJobRequest, Constraint, CordonWorkerRequest, DeleteScheduleRequest, Job, JobSpec,
        PoolSettings, QueueSettings, SetPoolRequest, SetQueueRequest, UncordonWorkerRequest,
    },
};
use scheduler::JobFilter;

use self::audit::Audit;
use super::{ENDLESS_SECONDS, SECOND_US, array, create_queue, task};
use crate::{
    client::prost_duration,
    features::{every_minute, make_gang, preemptible},
    world::{Event, Stopped, World},
};

/// Shorter than some tasks, so that starts become unknown.
const PATIENCE_MS: u64 = 20_000;
const POOL: &str = "elastic";
/// The queue with a limit on its running tasks.
const LIMITED: &str = "limited";

struct Grid<'w> {
    world: &'w mut World,
    audit: Audit,
}

pub(super) fn play(world: &mut World) -> Result<(), Stopped> {
    world.is_audited = true;
    let mut grid = Grid {
        world,
        audit: Audit::default(),
    };
    grid.set_up()?;
    grid.mixed_work()?;
    grid.endless_stream()?;
    grid.fixed_demand()
}

fn open_jobs(world: &World) -> Vec<Job> {
    world
        .oracle
        .state
        .jobs(&JobFilter::default(), None, 1_000)
        .jobs
}

impl Grid<'_> {
    fn set_up(&mut self) -> Result<(), Stopped> {
        let world = &mut *self.world;
        let plain = QueueSettings {
            patience: Some(prost_duration(PATIENCE_MS)),
            ..QueueSettings::default()
        };
        let name = "default".to_owned();
        let settings = Some(plain);
        world.call(Request::SetQueue(SetQueueRequest {
            name,
            settings,
            ..SetQueueRequest::default()
        }))?;
        create_queue(
            world,
            "low",
            QueueSettings {
                patience: plain.patience,
                ..preemptible(-1)
            },
        )?;
        create_queue(
            world,
            "high",
            QueueSettings {
                tier: Some(1),
                ..plain
            },
        )?;
        create_queue(
            world,
            "assured",
            QueueSettings {
                guaranteed_running: Some(2),
                ..plain
            },
        )?;
        create_queue(
            world,
            LIMITED,
            QueueSettings {
                max_running: Some(4),
                ..plain
            },
        )?;
        let machine = Some(world.workers[0].capacity);
        let time = Some(prost_duration(5_000));
        let settings = Some(PoolSettings {
            max: Some(3),
            machine,
            boot: time,
            idle: time,
            backlog: time,
            ..PoolSettings::default()
        });
        let request_id = POOL.to_owned();
        let name = POOL.to_owned();
        world.call(Request::SetPool(SetPoolRequest {
            request_id,
            name,
            settings,
            create: true,
        }))?;
        world.call(Request::SetSchedule(every_minute(
            &world.clients[0].name,
            "minutes",
            5,
        )))
    }

    fn pass(&mut self, seconds: u64) -> Result<(), Stopped> {
        (0..seconds).try_for_each(|_| {
            work::drive(self.world);
            self.audit.look(self.world);
            self.world.pass(SECOND_US)
        })
    }

    fn mixed_work(&mut self) -> Result<(), Stopped> {
        let service = self
            .world
            .submit(task("service", "default", 1_000, ENDLESS_SECONDS))?;
        for number in 0..40 {
            let spec = work::job(number, &mut self.world.random);
            self.world.submit(spec)?;
            match self.world.random.below(20) {
                0 => self.world.kill_leader(),
                1 | 2 => self.restart_agent(),
                3 => self.cordon(),
                4 => self.uncordon_all(),
                _ => {}
            }
            let seconds = self.world.random.below(12);
            self.pass(seconds)?;
        }
        self.cancel(service)
    }

    /// R5: small tasks that never run out starve no job of their tier, whatever its fair share.
    fn endless_stream(&mut self) -> Result<(), Stopped> {
        let mut streams = Vec::new();
        for queue in ["default", LIMITED] {
            let spec = task(&format!("stream {queue}"), queue, 500, 0);
            let command = ["sleep", "30", "at-most"].map(str::to_owned).into();
            streams.push(self.world.submit(JobSpec {
                command,
                priority: -1,
                array: array(100_000),
                ..spec
            })?);
        }
        self.drain(|job| job.queue != "low" && !streams.contains(&job.id))?;
        streams.into_iter().try_for_each(|job| self.cancel(job))?;
        let request_id = "no more".to_owned();
        let name = "minutes".to_owned();
        self.world
            .call(Request::DeleteSchedule(DeleteScheduleRequest {
                request_id,
                name,
                owner: String::new(),
            }))?;
        self.drain(|_| true)
    }

    /// Waits for the end of some jobs. The wait for the next end is bounded, since their sum depends on the seed.
    fn drain(&mut self, selects: impl Fn(&Job) -> bool) -> Result<(), Stopped> {
        let mut left: Vec<u64> = open_jobs(self.world)
            .iter()
            .filter(|job| selects(job))
            .map(|job| job.id)
            .collect();
        let mut progress_us = self.world.now_us;
        while let Some(&oldest) = left.last() {
            if self.world.now_us > progress_us + 600 * SECOND_US {
                let detail = format!(
                    "jobs {left:?} starve: {}",
                    self.world.oracle.why_not_ended(oldest)
                );
                self.world.oracle.violated("R5", detail);
            }
            self.uncordon_all();
            self.pass(1)?;
            if left
                .extract_if(.., |job| self.world.oracle.state.job_has_ended(*job))
                .count()
                > 0
            {
                progress_us = self.world.now_us;
            }
        }
        Ok(())
    }

    /// R6: with tasks that never end, evictions and launches stop.
    fn fixed_demand(&mut self) -> Result<(), Stopped> {
        self.world.submit(JobSpec {
            array: array(6),
            ..task("filler", "low", 1_000, ENDLESS_SECONDS)
        })?;
        let mut choosy = task("no machine", "default", 1_000, ENDLESS_SECONDS);
        make_gang(&mut choosy, 2);
        choosy.constraints.push(Constraint {
            label: "machine".to_owned(),
            negated: true,
            ..Constraint::default()
        });
        choosy.constraints.push(Constraint {
            label: "pool".to_owned(),
            values: vec![POOL.to_owned()],
            ..Constraint::default()
        });
        self.world.submit(choosy)?;
        for number in 100..100 + self.world.random.below(6) {
            let spec = work::job(number, &mut self.world.random);
            let JobSpec { name, command, .. } =
                task(&format!("endless {number}"), "", 0, ENDLESS_SECONDS);
            self.world.submit(JobSpec {
                name,
                command,
                time_limit: None,
                ..spec
            })?;
            self.restart_agent();
            self.pass(3)?;
        }
        let counts = |world: &World| (world.figures.evictions, world.figures.launches);
        let first = counts(self.world);
        for _ in 0..8 {
            let before = counts(self.world);
            self.world.kill_leader();
            self.pass(30)?;
            self.restart_agent();
            self.pass(45)?;
            if counts(self.world) == before {
                return Ok(());
            }
        }
        let detail = format!(
            "evictions and launches go on, from {first:?} to {:?}",
            counts(self.world)
        );
        self.world.oracle.violated("R6", detail);
        Err(Stopped)
    }

    fn any_worker(&mut self) -> usize {
        let workers = &self.world.workers;
        let running: Vec<usize> = (0..workers.len())
            .filter(|at| workers[*at].agent.is_some())
            .collect();
        running
            .get(self.world.random.below(running.len().max(1) as u64) as usize)
            .copied()
            .unwrap_or_default()
    }

    fn restart_agent(&mut self) {
        let worker = self.any_worker();
        let down_us = self.world.random.skewed(5 * SECOND_US);
        self.world.count("agent killed");
        self.world.kill_agent(worker);
        self.world.after(down_us, Event::RestartAgent { worker });
    }

    fn cordon(&mut self) {
        let worker = self.any_worker();
        let name = self.world.workers[worker].name.clone();
        self.world.count("cordon");
        self.world.send(
            None,
            Request::CordonWorker(CordonWorkerRequest {
                name,
                ..CordonWorkerRequest::default()
            }),
        );
    }

    fn uncordon_all(&mut self) {
        let closed = self
            .world
            .oracle
            .state
            .sessions()
            .filter(|session| session.draining);
        for name in closed.map(|session| session.worker).collect::<Vec<_>>() {
            self.world.send(
                None,
                Request::UncordonWorker(UncordonWorkerRequest {
                    name,
                    ..Default::default()
                }),
            );
        }
    }

    fn cancel(&mut self, job_id: u64) -> Result<(), Stopped> {
        self.world.call(Request::CancelJob(CancelJobRequest {
            job_id,
            ..CancelJobRequest::default()
        }))
    }
}
