//! Scripted runs, each of which shows one promise. The invariants of the random runs hold in them too.

mod broken_workers;
mod quotas;
mod saturated_array;
mod shared_grid;
mod staged;

use clap::ValueEnum;
use proto::internal::call_request::Request;
use proto::v1::{
    Checkpoint, Constraint, CreateQueueRequest, IndexRange, JobSpec, JobState, QueueSettings,
    Resources, RetryPolicy, SetScheduleRequest, TaskArray,
};

use crate::{
    features::{every_minute, make_gang, preemptible, sleeper, timestamp},
    member::wall,
    world::{Stopped, World},
};

const SECOND_US: u64 = 1_000_000;
const MINUTE_US: u64 = 60 * SECOND_US;
const DAY_MS: i64 = 86_400_000;
/// The run time of a task that outlasts its scenario.
const ENDLESS_SECONDS: u64 = 1_000_000;
const EVICTIONS: u64 = 20;

/// A scripted run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Scenario {
    /// A task without retries is evicted 20 times, also across changes of leader, and succeeds.
    Evictions,
    /// Queues with random tiers and guarantees have tasks that never end, and evictions stop.
    FixedDemand,
    /// Two of 200 workers fail every long task, and then sweeps fail by their parameters.
    BrokenWorkers,
    /// An array with two retries loses no task to the one broken worker of a full grid, which has 3, 20 or 200 by the seed.
    SaturatedArray,
    /// The leader is killed before and after the commit of each slot, and each slot has one run.
    Slots,
    /// One clock after the other is 300 days ahead, then all three are for 5 s, and only the slots that are due fire.
    WrongClock,
    /// Random work of all kinds shares fixed workers and a pool, and reserved room follows its rule.
    SharedGrid,
    /// Hinted tasks stay queued: for failovers, dependents, limits of time and failures, and workers that become idle.
    Staged,
    /// Owners' jobs need pools that are at zero, full or sold out, while their later tasks fill quotas, queue limits and licenses.
    Quotas,
}

impl Scenario {
    pub(crate) fn workers(self, seed: u64) -> usize {
        match self {
            Self::BrokenWorkers => broken_workers::WORKERS,
            Self::SaturatedArray => saturated_array::workers(seed),
            Self::Quotas => quotas::WORKERS,
            _ => 3,
        }
    }

    pub(crate) fn play(self, world: &mut World, slots: u64) -> Result<(), Stopped> {
        await_workers(world)?;

        match self {
            Self::Evictions => evictions(world),
            Self::FixedDemand => fixed_demand(world),
            Self::BrokenWorkers => broken_workers::play(world, slots),
            Self::SaturatedArray => saturated_array::play(world),
            Self::Slots => killed_leaders(world, slots),
            Self::WrongClock => wrong_clock(world),
            Self::SharedGrid => shared_grid::play(world),
            Self::Staged => staged::play(world),
            Self::Quotas => quotas::play(world),
        }
    }
}

/// Waits for the workers of a new grid. They connect at once, and the leader holds them until the rules have risen.
fn await_workers(world: &mut World) -> Result<(), Stopped> {
    let joined = |world: &World| world.oracle.state.sessions().len();

    world.until("a worker has joined", MINUTE_US, |world| joined(world) > 0)?;
    let rules = world.oracle.state.rules_version();
    world.expect(
        rules == world.members[0].newest_rules,
        format!("a worker has joined under rules {rules}"),
    )?;

    world.until("all workers have joined", MINUTE_US, |world| {
        joined(world) == world.workers.len()
    })
}

fn evictions(world: &mut World) -> Result<(), Stopped> {
    create_queue(world, "night", preemptible(0))?;
    create_queue(
        world,
        "urgent",
        QueueSettings {
            tier: Some(1),
            ..QueueSettings::default()
        },
    )?;
    // Each job takes a whole worker, and all workers but one are taken for good.
    let cpu_milli = world.workers[0].capacity.cpu_milli;
    for number in 1..world.workers.len() {
        world.submit(task(
            &format!("filler {number}"),
            "default",
            cpu_milli,
            ENDLESS_SECONDS,
        ))?;
    }
    let victim = world.submit(JobSpec {
        retry: Some(RetryPolicy {
            retries: 0,
            ..RetryPolicy::default()
        }),
        checkpoint: Some(Checkpoint {
            path: "state".to_owned(),
            interval: None,
        }),
        ..task("victim", "night", cpu_milli, 120)
    })?;
    for round in 1..=EVICTIONS {
        world.until("the victim runs", MINUTE_US, |world| {
            world.oracle.starts(victim, 0) as u64 == round
        })?;
        let urgent = world.submit(task(&format!("urgent {round}"), "urgent", cpu_milli, 1))?;
        if round.is_multiple_of(4) {
            let delay_us = world.random.skewed(2 * SECOND_US);
            world.pass(delay_us)?;
            world.kill_leader();
        }
        world.until("the urgent job succeeds", MINUTE_US, |world| {
            has_succeeded(world, urgent)
        })?;
    }
    world.until("the victim succeeds", 4 * MINUTE_US, |world| {
        has_succeeded(world, victim)
    })?;
    let counted = world
        .oracle
        .state
        .job(victim)
        .map_or(0, |job| job.evictions);
    world.expect(
        counted == EVICTIONS,
        format!("the victim was evicted {counted} times"),
    )
}

fn fixed_demand(world: &mut World) -> Result<(), Stopped> {
    create_queue(world, "lowest", preemptible(-5))?;
    world.submit(JobSpec {
        array: array(50),
        ..task("filler", "lowest", 500, ENDLESS_SECONDS)
    })?;
    for queue in ["a", "b", "c", "d"] {
        let tier = world.random.below(3) as i32;
        let guarantee = world.random.below(4);
        let settings = match world.random.chance(500) {
            true => QueueSettings {
                guaranteed_running: Some(guarantee),
                ..preemptible(tier)
            },
            false => QueueSettings {
                guaranteed_cpu_milli: Some(guarantee * 1_000),
                ..preemptible(tier)
            },
        };
        create_queue(world, queue, settings)?;
        for number in 0..3 {
            let cpu_milli = world.random.between(1, 4) * 500;
            let mut spec = task(
                &format!("{queue} {number}"),
                queue,
                cpu_milli,
                ENDLESS_SECONDS,
            );
            spec.array = array(world.random.between(1, 4));
            if world.random.chance(300) {
                make_gang(&mut spec, world.random.between(2, 3) as u32);
            }
            world.submit(spec)?;
        }
        let pause_us = world.random.skewed(10 * SECOND_US);
        world.pass(pause_us)?;
    }
    world.pass(MINUTE_US)?;
    let before = world.figures.evictions;
    // Nothing that a leader keeps in memory may be what holds the evictions back.
    world.kill_leader();
    world.pass(2 * MINUTE_US)?;
    let later = world.figures.evictions - before;
    world.expect(
        before > 0 && later == 0,
        format!("{before} evictions in the first minute, and {later} after it"),
    )
}

fn killed_leaders(world: &mut World, slots: u64) -> Result<(), Stopped> {
    world.call(Request::SetSchedule(every_minute(
        &world.clients[0].name,
        "minutes",
        1,
    )))?;
    world.ambush = Some(Default::default());
    let first = minute(world);
    for slot in 1..=slots {
        let has_run = |world: &World| {
            world.oracle.slots.len() as u64 == slot
                && world
                    .oracle
                    .slots
                    .values()
                    .max()
                    .is_some_and(|job| has_succeeded(world, *job))
        };
        world.until(&format!("slot {slot} has run"), 2 * MINUTE_US, has_run)?;
        // Nothing fires early, so as many runs as minutes are one for each.
        let minutes = minute(world) - first;
        let kills = world.ambush.as_ref().map(|ambush| ambush.kills());
        let detail = format!(
            "{slot} runs in {minutes} minutes, with leaders killed before and after {kills:?} commits"
        );
        world.expect(minutes == slot && kills == Some((slot, slot)), detail)?;
    }
    Ok(())
}

fn wrong_clock(world: &mut World) -> Result<(), Stopped> {
    let owner = world.clients[0].name.clone();
    world.call(Request::SetSchedule(every_minute(&owner, "minutes", 1)))?;
    let daily = SetScheduleRequest {
        cron: "0 12 * * *".to_owned(),
        ..every_minute(&owner, "days", 1)
    };
    world.call(Request::SetSchedule(daily))?;
    let not_before = Some(timestamp(wall(world.now_us) + DAY_MS));
    let delayed = world.submit(JobSpec {
        not_before,
        ..sleeper("tomorrow", 1)
    })?;
    let first = minute(world);
    for member in 0..3 {
        world.members[member].clock_off_ms = 300 * DAY_MS;
        world.pass(30 * SECOND_US)?;
        // The member with the wrong clock starts afresh, and leads for longer than a jump takes to be trusted.
        world.crash_member(member, false);
        world.restart(member);
        world.make_leader(member)?;
        world.pass(2 * MINUTE_US)?;
        world.members[member].clock_off_ms = 0;
        world.pass(10 * SECOND_US)?;
    }
    let second = |world: &World| wall(world.now_us) / 1_000 % 60;
    world.until("a slot is near", 2 * MINUTE_US, |world| second(world) == 58)?;
    world
        .members
        .iter_mut()
        .for_each(|member| member.clock_off_ms = 300 * DAY_MS);
    world.pass(5 * SECOND_US)?;
    world
        .members
        .iter_mut()
        .for_each(|member| member.clock_off_ms = 0);
    world.pass(MINUTE_US + 30 * SECOND_US)?;
    let runs = world.oracle.slots.len() as u64;
    let minutes = minute(world) - first;
    let starts = world.oracle.starts(delayed, 0);
    world.expect(
        runs == minutes && starts == 0,
        format!("{runs} runs in {minutes} minutes, {starts} of tomorrow's job"),
    )
}

fn create_queue(world: &mut World, name: &str, settings: QueueSettings) -> Result<(), Stopped> {
    let request_id = format!("queue-{name}");
    world.call(Request::CreateQueue(CreateQueueRequest {
        request_id,
        name: name.to_owned(),
        settings: Some(settings),
    }))
}

pub(crate) fn task(name: &str, queue: &str, cpu_milli: u64, seconds: u64) -> JobSpec {
    let resources = Some(Resources {
        cpu_milli,
        ..Resources::default()
    });
    JobSpec {
        queue: queue.to_owned(),
        resources,
        ..sleeper(name, seconds)
    }
}

pub(crate) fn array(tasks: u64) -> Option<TaskArray> {
    Some(TaskArray {
        ranges: vec![IndexRange {
            first: 1,
            last: tasks,
            step: 1,
        }],
        rows: None,
    })
}

fn in_pool(pool: &str) -> Constraint {
    Constraint {
        label: "pool".to_owned(),
        values: vec![pool.to_owned()],
        ..Constraint::default()
    }
}

fn has_succeeded(world: &World, job: u64) -> bool {
    world
        .oracle
        .state
        .job(job)
        .is_some_and(|job| job.state() == JobState::Succeeded)
}

/// The true time of day, in minutes.
fn minute(world: &World) -> u64 {
    wall(world.now_us).unsigned_abs() / 60_000
}
