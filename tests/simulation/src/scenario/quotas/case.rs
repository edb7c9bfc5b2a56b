//! One owner's limit, pool and jobs.

use proto::{
    internal::call_request::Request,
    v1::{
        Capacity, JobSpec, PoolSettings, QueueSettings, QuotaSettings, SetLicenseRequest,
        SetPoolRequest, SetQuotaRequest,
    },
};

use super::{BOOT_S, QUEUE, queue_settings, submit_as};
use crate::{
    client::prost_duration,
    random::Random,
    scenario::{ENDLESS_SECONDS, MINUTE_US, array, create_queue, in_pool, task},
    world::{Stopped, World},
};

/// The CPUs of a later task, which takes one unit of its limit.
const UNIT_CPU_MILLI: u64 = 250;
const ENDLESS_TASKS: u64 = 1_000;
/// The owner of the other tasks on a pool's machines.
const RIVAL: &str = "eve";

/// The state of the pool that the urgent job needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Supply {
    AtZero,
    /// The pool can grow, and another owner's endless task fills its one machine.
    OneBusyMachine,
    /// Another owner's later tasks keep the pool's only possible machine busy.
    AtMaximum,
    /// The pool is at zero, and its starts fail for some time.
    SoldOut,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Limit {
    Quota,
    Queue,
    License,
}

/// A stream of tasks that take between half of the longest time and all of it.
#[derive(Debug, Clone, Copy)]
pub(super) struct Stream {
    pub(super) longest_s: u64,
    limit_s: Option<u64>,
}

#[derive(Debug, Clone)]
pub(super) struct Case {
    /// Also the name of the pool, and of the owner's queue or license.
    pub(super) owner: String,
    pub(super) supply: Supply,
    limit: Limit,
    /// The size of the limit.
    pub(super) units: u64,
    /// The units that an urgent task takes. It fills a machine.
    pub(super) width: u64,
    urgent_tasks: u64,
    /// The urgent tasks are separate jobs, not an array.
    are_separate: bool,
    priority: i32,
    pub(super) later: Stream,
    pub(super) rival: Stream,
}

impl Stream {
    fn draw(random: &mut Random) -> Self {
        let longest_s = random.between(24, 40);
        let limits_s = [None, Some(longest_s + 2), Some(8 * longest_s)];
        Self {
            longest_s,
            limit_s: limits_s[random.below(3) as usize],
        }
    }

    fn applied_to(self, spec: JobSpec) -> JobSpec {
        let command = ["sleep", &self.longest_s.to_string(), "at-most"];
        JobSpec {
            command: command.map(str::to_owned).into(),
            time_limit: self.limit_s.map(|seconds| prost_duration(seconds * 1_000)),
            array: array(ENDLESS_TASKS),
            ..spec
        }
    }
}

impl Case {
    pub(super) fn draw(owner: &str, supply: Supply, random: &mut Random) -> Self {
        let units = random.between(1, 4);
        let widths = [1, units.div_ceil(2), units];
        Self {
            owner: owner.to_owned(),
            supply,
            limit: [Limit::Quota, Limit::Queue, Limit::License][random.below(3) as usize],
            units,
            width: widths[random.below(3) as usize],
            urgent_tasks: random.between(1, 4),
            are_separate: random.chance(500),
            priority: 100,
            later: Stream::draw(random),
            rival: Stream::draw(random),
        }
    }

    pub(super) fn of_bystander(owner: String) -> Self {
        let stream = Stream {
            longest_s: 40,
            limit_s: None,
        };
        Self {
            owner,
            supply: Supply::SoldOut,
            limit: Limit::Quota,
            units: 1,
            width: 1,
            urgent_tasks: 1,
            are_separate: false,
            priority: 200,
            later: stream,
            rival: stream,
        }
    }

    /// The urgent tasks that the limit and the pool allow at once.
    pub(super) fn possible_tasks(&self) -> u64 {
        let allowed = self.urgent_tasks.min(self.units / self.width);
        allowed.min(self.max_machines().into())
    }

    fn max_machines(&self) -> u32 {
        if self.supply == Supply::AtMaximum {
            1
        } else {
            8
        }
    }

    /// Creates the limit and the pool, and fills both. Returns the job of the later tasks.
    pub(super) fn set_up(&self, world: &mut World) -> Result<u64, Stopped> {
        self.create_limit(world)?;
        self.create_pool(world)?;

        let on_machine = JobSpec {
            constraints: vec![in_pool(&self.owner)],
            ..task(
                &format!("rival of {}", self.owner),
                QUEUE,
                self.width * UNIT_CPU_MILLI,
                ENDLESS_SECONDS,
            )
        };
        match self.supply {
            Supply::AtZero => {}
            Supply::OneBusyMachine => occupy_machine(world, on_machine)?,
            Supply::AtMaximum => occupy_machine(world, self.rival.applied_to(on_machine))?,
            Supply::SoldOut => _ = world.sold_out_pools.insert(self.owner.clone()),
        }

        let later = self.task("later", 1, "local");
        submit_as(world, &self.owner, self.later.applied_to(later))
    }

    pub(super) fn submit_urgent(&self, world: &mut World) -> Result<Vec<u64>, Stopped> {
        let jobs = if self.are_separate {
            self.urgent_tasks
        } else {
            1
        };

        let mut ids = Vec::new();
        for number in 0..jobs {
            let spec = JobSpec {
                array: array(self.urgent_tasks / jobs),
                priority: self.priority,
                ..self.task(&format!("urgent {number}"), self.width, &self.owner)
            };
            ids.push(submit_as(world, &self.owner, spec)?);
        }
        Ok(ids)
    }

    /// An endless task that takes some units of the limit.
    fn task(&self, name: &str, units: u64, pool: &str) -> JobSpec {
        let name = format!("{name} of {}", self.owner);
        let mut spec = task(&name, QUEUE, units * UNIT_CPU_MILLI, ENDLESS_SECONDS);
        spec.constraints.push(in_pool(pool));

        match self.limit {
            Limit::Quota => {}
            Limit::Queue => spec.queue.clone_from(&self.owner),
            Limit::License => _ = spec.licenses.insert(self.owner.clone(), units as u32),
        }
        spec
    }

    fn create_limit(&self, world: &mut World) -> Result<(), Stopped> {
        let request_id = format!("limit of {}", self.owner);
        let max_cpu_milli = Some(self.units * UNIT_CPU_MILLI);

        match self.limit {
            Limit::Quota => world.call(Request::SetQuota(SetQuotaRequest {
                request_id,
                queue: QUEUE.to_owned(),
                owner: self.owner.clone(),
                settings: Some(QuotaSettings {
                    max_cpu_milli,
                    ..QuotaSettings::default()
                }),
                removed: false,
            })),
            Limit::Queue => {
                // The tier puts the urgent job before the rival's tasks, as its priority does within one queue.
                let settings = QueueSettings {
                    max_cpu_milli,
                    tier: Some(1),
                    ..queue_settings()
                };
                create_queue(world, &self.owner, settings)
            }
            Limit::License => world.call(Request::SetLicense(SetLicenseRequest {
                request_id,
                name: self.owner.clone(),
                total: self.units,
            })),
        }
    }

    fn create_pool(&self, world: &mut World) -> Result<(), Stopped> {
        let boot = Some(prost_duration(BOOT_S * 1_000));
        let settings = PoolSettings {
            max: Some(self.max_machines()),
            machine: Some(Capacity {
                cpu_milli: self.width * UNIT_CPU_MILLI,
                ..world.workers[0].capacity
            }),
            boot,
            idle: boot,
            backlog: boot,
            ..PoolSettings::default()
        };

        world.call(Request::SetPool(SetPoolRequest {
            request_id: format!("pool of {}", self.owner),
            name: self.owner.clone(),
            settings: Some(settings),
            create: true,
        }))
    }
}

fn occupy_machine(world: &mut World, spec: JobSpec) -> Result<(), Stopped> {
    let job = submit_as(world, RIVAL, spec)?;
    world.until("the pool's machine is busy", MINUTE_US, |world| {
        world.oracle.starts(job, 0) > 0
    })
}
