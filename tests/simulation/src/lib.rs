//! A whole grid on one thread, from a seed, with faults.
//!
//! Three coordinators (the real replica, write-ahead log, snapshots and core), workers (the real cores of
//! agent and keeper), clients and an S3 live in one [`World`] with one queue of events. Messages are delayed, lost and
//! repeated; processes crash, lose power, are paused and cut off; coordinators lose their disks and are replaced; workers die
//! in each phase. What the crates that run in production decide is decided by the same code here.
//!
//! *Invariant*: the same seed gives the same history, to the bit; no clock, no thread and no hash order is used.

// The crate is pure; `clippy.toml` lists what that rules out.
#![cfg_attr(
    not(test),
    warn(
        clippy::disallowed_macros,
        clippy::disallowed_methods,
        clippy::disallowed_types
    )
)]

mod call;
mod client;
mod crowding;
mod faults;
mod features;
mod figures;
mod member;
mod network;
mod oracle;
mod plant;
mod random;
mod scenario;
mod scratch;
mod store;
mod worker;
mod workload;
mod world;

pub use figures::Figures;
pub use oracle::Violation;
pub use plant::Plant;
pub use scenario::Scenario;
pub use world::{Run, World};

/// Runs one seed: a time with faults, then healing, then the wait for every job's end.
pub fn run(seed: u64, plant: Option<Plant>) -> Run {
    if plant == Some(Plant::StreaksIgnored) {
        return play(Scenario::BrokenWorkers, seed, 60, plant);
    }
    if plant.is_some_and(Plant::needs_shared_grid) {
        return play(Scenario::SharedGrid, seed, 0, plant);
    }
    if plant.map_or(seed % 16 == 12, Plant::needs_quotas) {
        return play(Scenario::Quotas, seed, 0, plant);
    }
    if crowding::is_in(seed, plant) {
        return World::crowded(seed, plant).run();
    }
    World::new(seed, plant).run()
}

/// Plays a scenario with one seed. `slots` is the length of [`Scenario::Slots`], and of [`Scenario::BrokenWorkers`] in seconds.
pub fn play(scenario: Scenario, seed: u64, slots: u64, plant: Option<Plant>) -> Run {
    World::scripted(seed, scenario.workers(seed), plant).play(scenario, slots)
}
