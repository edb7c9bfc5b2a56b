//! Quotas beside pools. Each owner's urgent job needs a pool, while that owner's later tasks keep their common limit full on
//! the fixed workers. Module `case` draws the limits, the pools and the jobs, and module `bounds` checks Q1 to Q5.

mod bounds;
mod case;

use proto::v1::{JobSpec, QueueSettings};

use self::{
    bounds::Watch,
    case::{Case, Supply},
};
use super::{SECOND_US, create_queue};
use crate::{
    client::prost_duration,
    world::{Event, Stopped, World},
};

/// Enough for all later tasks at once.
pub(super) const WORKERS: usize = 4;
/// The queue of all owners, except those whose limit is a queue's.
const QUEUE: &str = "lab";
/// Shorter than the tasks, as the default patience is for long ones.
const PATIENCE_S: u64 = 20;
/// The longest boot of a simulated machine.
const BOOT_S: u64 = 6;
/// More than a queue's reservations.
const BYSTANDERS: usize = 5;
/// The mean time between two faults.
const FAULT_INTERVAL_S: u64 = 90;

const OWNERS: [(&str, Supply); 4] = [
    ("ann", Supply::AtZero),
    ("bob", Supply::OneBusyMachine),
    ("cy", Supply::AtMaximum),
    ("dee", Supply::SoldOut),
];

pub(super) fn play(world: &mut World) -> Result<(), Stopped> {
    // Workers rightly stand idle here, within Q4.
    world.is_audited = true;
    create_queue(world, QUEUE, queue_settings())?;

    let has_bystanders = world.random.chance(500);
    if has_bystanders {
        add_bystanders(world)?;
    }

    let mut watches = Vec::new();
    for (owner, supply) in OWNERS {
        let case = Case::draw(owner, supply, &mut world.random);
        let later_job = case.set_up(world)?;
        watches.push(Watch::new(case, later_job, has_bystanders, world));
    }

    while !watches.iter().all(Watch::is_over) {
        let has_fault = world.random.below(FAULT_INTERVAL_S) == 0;
        if has_fault {
            cause_fault(world);
        }

        for watch in &mut watches {
            watch.look(world, has_fault)?;
        }
        world.pass(SECOND_US)?;
    }
    Ok(())
}

fn queue_settings() -> QueueSettings {
    QueueSettings {
        patience: Some(prost_duration(PATIENCE_S * 1_000)),
        ..QueueSettings::default()
    }
}

/// Adds owners whose jobs come first in the queue, and wait for a pool that never delivers.
fn add_bystanders(world: &mut World) -> Result<(), Stopped> {
    for number in 0..BYSTANDERS {
        let case = Case::of_bystander(format!("bystander-{number}"));
        case.set_up(world)?;
        case.submit_urgent(world)?;
    }
    Ok(())
}

fn cause_fault(world: &mut World) {
    if world.random.chance(500) {
        return world.kill_leader();
    }

    let worker = world.random.below(WORKERS as u64) as usize;
    if world.workers[worker].agent.is_some() {
        world.count("agent killed");
        world.kill_agent(worker);
        world.after(2 * SECOND_US, Event::RestartAgent { worker });
    }
}

fn submit_as(world: &mut World, owner: &str, spec: JobSpec) -> Result<u64, Stopped> {
    let operator = std::mem::replace(&mut world.clients[0].name, owner.to_owned());
    let job = world.submit(spec);
    world.clients[0].name = operator;
    job
}
