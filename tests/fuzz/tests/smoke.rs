//! Runs each target briefly, from a fixed seed, so that results are reproducible.
#![allow(clippy::unwrap_used)]

use std::time::Duration;

use mutatis::Session;
use rustix::time::{ClockId, clock_gettime};

/// The inputs of each target. A count, unlike a time, gives the same verdict on every machine.
const INPUTS: u64 = 20_000;
/// No input may take more CPU time.
const MAX_CPU_TIME: Duration = Duration::from_secs(1);

fn try_for_a_moment(name: &str) {
    let target = fuzz::TARGETS
        .iter()
        .find(|target| target.name == name)
        .unwrap();
    let seeds = (target.seeds)();
    seeds.iter().for_each(|seed| (target.run)(seed));
    let mut session = Session::new().seed(20_261_217);
    for tried in 0..INPUTS {
        let mut bytes = seeds[tried as usize % seeds.len()].clone();
        for _ in 0..=tried % 8 {
            session.mutate(&mut bytes).unwrap();
        }
        let started = cpu_time();
        (target.run)(&bytes);
        let took = cpu_time() - started;
        assert!(took < MAX_CPU_TIME, "{name}: {took:?} for {bytes:?}");
    }
}

fn cpu_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime).try_into().unwrap()
}

#[test]
fn calls_of_clients() {
    try_for_a_moment("calls");
}

#[test]
fn messages_of_workers() {
    try_for_a_moment("workers");
}

#[test]
fn what_strangers_send() {
    try_for_a_moment("door");
}

#[test]
fn ranges_and_selections() {
    try_for_a_moment("ranges");
}

#[test]
fn placeholders() {
    try_for_a_moment("placeholders");
}

#[test]
fn frames_of_the_keeper() {
    try_for_a_moment("keeper");
}

#[test]
fn globs_of_outputs() {
    try_for_a_moment("globs");
}

#[test]
fn bundles_of_logs() {
    try_for_a_moment("logs");
}
