//! Simulated days with all kinds of faults, and their invariants: the pool kills no running attempt, no machine is left over,
//! no start exceeds a shared limit, and no job waits for ever.

use proto::v1::Capacity;

use crate::{
    Job, Policy, PoolTerms, Stuck, Terms, Trace,
    faults::Faults,
    random::Random,
    world::{Event, World},
};

const MINUTE_MS: u64 = 60_000;
const HOUR_MS: u64 = 60 * MINUTE_MS;
const DAY_MS: u64 = 24 * HOUR_MS;

/// The result of one such day.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Storm {
    /// Tasks that ran.
    pub tasks: u64,
    /// Machines that were started.
    pub machines: u32,
    /// Attempts that were lost with machines that were taken back.
    pub lost: u64,
    /// The number of leaders.
    pub leaders: u64,
    /// Attempts that the pool killed.
    pub killed: u64,
    /// Machines that were still there an hour after the last task.
    pub left_over: usize,
    /// Whether the pools have started more than their shared limit allows.
    pub over_limit: bool,
    /// Tasks that waited for ever.
    pub stuck: Option<Stuck>,
}

impl Storm {
    /// Whether all invariants held.
    pub fn is_weathered(&self) -> bool {
        self.killed == 0 && self.left_over == 0 && !self.over_limit && self.stuck.is_none()
    }
}

/// Plays a day with jobs, machines and faults that the seed alone decides.
pub fn storm(seed: u64) -> Storm {
    let mut chance = Random::new(seed);
    let jobs = (0..10 + chance.below(40))
        .map(|_| job(&mut chance))
        .collect();
    let Ok(trace) = Trace::new(jobs) else {
        return Storm::default();
    };
    let machine = Capacity {
        cpu_milli: 4_000,
        memory_mib: 16_384,
        ..Capacity::default()
    };
    let max = 1 + chance.below(12) as u32;
    let pool = PoolTerms {
        idle_ms: Some(chance.below(10) * MINUTE_MS).filter(|_| seed % 3 != 2),
        boot_ms: (1 + chance.below(180)) * 1_000,
        backlog_ms: (seed % 5 < 2).then_some(0),
        ..PoolTerms::new("pool", max, machine)
    };
    let pools = if matches!(seed % 7, 2..=4) {
        several_sizes(&pool, &mut chance)
    } else {
        vec![pool]
    };
    let terms = Terms {
        spot_loss: 0.3 * chance.share(),
        seed,
        ..Terms::of(pools)
    };
    let mut rate = |most: u64| chance.below(most + 1);
    let faults = Faults {
        lost_leader: rate(100),
        repeated: rate(200),
        late: rate(200),
        failed: rate(300),
        dead: rate(200),
        in_group: seed % 2 == 1,
    };
    let mut world = World::new(&trace, &terms, Policy::Pool, faults);
    for _ in 0..chance.below(4) {
        world.after(chance.below(DAY_MS), Event::Storm);
    }
    for _ in 0..chance.below(6) {
        world.after(chance.below(DAY_MS), Event::Elect);
    }
    let mut over_limit = false;
    let stuck = weather(&mut world, &mut over_limit).err();
    let left_over = world.machines.len();
    let leaders = world.leader.term();
    let outcome = world.finish();
    Storm {
        tasks: outcome.waits_ms.len() as u64,
        machines: outcome.machines,
        lost: outcome.lost,
        leaders,
        killed: outcome.killed,
        left_over,
        over_limit,
        stuck,
    }
}

/// Runs until an hour after the last job has ended.
fn weather(world: &mut World, over_limit: &mut bool) -> Result<(), Stuck> {
    while !world.is_over() {
        world.advance()?;
        *over_limit |= is_over_limit(world);
    }
    let end_ms = world.now_ms + HOUR_MS;
    while world.now_ms < end_ms {
        world.advance()?;
    }
    Ok(())
}

/// Machines that come up after a failed start are adopted or retired whatever the limit, so they don't count.
fn is_over_limit(world: &World) -> bool {
    let Some(limit) = world.terms.pools[0]
        .shared_limit
        .as_ref()
        .filter(|_| !world.faults.in_group)
    else {
        return false;
    };
    let cpu_milli = |pool: &PoolTerms| {
        world
            .leader
            .state()
            .machines(&pool.name)
            .iter()
            .filter(|machine| !machine.retired)
            .count() as u64
            * pool.machine.cpu_milli
    };
    world.terms.pools.iter().map(cpu_milli).sum::<u64>() > u64::from(limit.max_cpus()) * 1_000
}

/// Pools of three sizes under one limit, with noisy prices or none.
fn several_sizes(base: &PoolTerms, chance: &mut Random) -> Vec<PoolTerms> {
    let max_cpus = 4 + chance.below(44) as u32;
    let size = |cpus: u64| {
        let machine = Capacity {
            cpu_milli: cpus * 1_000,
            memory_mib: cpus * 4_096,
            ..base.machine
        };
        let price = chance
            .chance(900)
            .then(|| cpus as f64 * (1.0 + chance.share()));
        let mut pool = PoolTerms {
            name: format!("cpu{cpus}"),
            machine,
            price,
            ..base.clone()
        };
        pool.share_limit(max_cpus);
        pool
    };
    [1, 4, 16].map(size).into()
}

fn job(chance: &mut Random) -> Job {
    Job {
        submit_ms: chance.below(DAY_MS),
        tasks: 1 + chance.below(30) as u32,
        cpu_milli: 500 * (1 + chance.below(8)),
        memory_mib: 1_024 * chance.below(8),
        run_ms: 1_000 + chance.below(40 * MINUTE_MS),
        queue: String::new(),
    }
}
