//! Three replicas driven from a seed, with their real logs and snapshots on disks that crash.

#![allow(clippy::unwrap_used)]

mod member;
mod partitions;
mod planted;
mod recovery;
mod sick_disks;
mod world;

use std::panic::{AssertUnwindSafe, catch_unwind};

use self::{
    member::Plant,
    world::{Figures, World},
};

const SECONDS: u64 = 30;

/// The messages of the checks that planted bugs must break.
const LOST_WRITE: &[&str] = &[
    "committed entry ",
    "acknowledged value ",
    "lost what it acknowledged",
];
const FORGOTTEN_VOTE: &[&str] = &["has two leaders", "this disk is an old copy"];

/// The seeds to run: twenty, or as many as `MILLGRID_TEST_SEEDS` says.
fn seeds() -> std::ops::Range<u64> {
    0..std::env::var("MILLGRID_TEST_SEEDS").map_or(20, |count| count.parse().unwrap())
}

fn run(seed: u64, plant: Plant) -> Figures {
    let mut world = World::new(seed, plant);
    world.run(SECONDS * 1_000);
    world.heal_and_check();
    world.figures
}

#[test]
fn what_was_acknowledged_survives_whatever_happens() {
    let mut total = Figures::default();
    for seed in seeds() {
        let figures = catch_unwind(AssertUnwindSafe(|| run(seed, Plant::None)))
            .unwrap_or_else(|panic| panic!("seed {seed}: {}", reason(&*panic)));
        total.acked += figures.acked;
        total.crashes += figures.crashes;
        total.installs += figures.installs;
        total.reads += figures.reads;
        total.terms += figures.terms;
        total.replaced += figures.replaced;
        total.in_use += figures.in_use;
        total.removed += figures.removed;
    }
    println!("{total:?}");
    assert!(total.acked > 1_000);
    assert!(total.crashes > 50);
    assert!(total.installs > 10);
    assert!(total.reads > 100);
    assert!(total.terms > 60);
    assert!(total.replaced > 10);
    assert!(total.in_use > 10);
    assert!(total.removed > 0);
}

#[test]
fn a_group_that_begins_anew_keeps_what_its_disk_had_though_the_lost_members_return() {
    let arrived: u64 = seeds()
        .map(|seed| recovery::lost_members_return(1_000 + seed, Plant::None))
        .sum();
    assert!(
        arrived > 1_000,
        "only {arrived} messages of former groups arrived"
    );
}

#[test]
fn a_group_that_begins_anew_under_an_old_id_is_found() {
    assert!((1_000..1_020).any(|seed| is_found(&["former"], || _ =
        recovery::lost_members_return(seed, Plant::IdKept))));
}

#[test]
fn one_entry_after_a_replacement_the_leaders_disk_may_be_lost() {
    seeds().for_each(|seed| partitions::lose_the_leader_after_the_change(seed, true));
    assert!(
        is_found(&["has no vote"], || {
            partitions::lose_the_leader_after_the_change(0, false)
        }),
        "the entry is needed"
    );
}

#[test]
fn the_same_seed_gives_the_same_history() {
    assert_eq!(run(7, Plant::None), run(7, Plant::None));
}

#[test]
fn an_acknowledgement_before_the_sync_is_found() {
    assert!(found(LOST_WRITE, Plant::AckBeforeSync), "no seed finds it");
}

#[test]
fn a_start_without_sync_is_found() {
    assert!(
        found(FORGOTTEN_VOTE, Plant::NoSyncAtStart),
        "no seed finds it"
    );
}

#[test]
fn a_newcomer_that_counts_as_its_predecessor_is_found() {
    partitions::part_before_the_change(Plant::None);
    assert!(is_found(LOST_WRITE, || partitions::part_before_the_change(
        Plant::LearnerCounts
    )));
}

#[test]
fn a_change_that_only_the_new_majority_confirms_is_found() {
    partitions::part_amid_the_change(Plant::None);
    assert!(is_found(&["has two leaders"], || {
        partitions::part_amid_the_change(Plant::JointForgotten)
    }));
}

#[test]
fn a_removed_disk_that_counts_as_its_successor_is_found() {
    partitions::part_after_the_change(Plant::None);
    assert!(is_found(LOST_WRITE, || partitions::part_after_the_change(
        Plant::GhostCounts
    )));
}

/// Whether some seed fails as expected with this bug.
fn found(expected: &[&str], plant: Plant) -> bool {
    (0..400).any(|seed| is_found(expected, || _ = run(seed, plant)))
}

/// Whether `check` fails with one of the `expected` messages. Any other panic may be a fault of the test.
fn is_found(expected: &[&str], check: impl FnOnce()) -> bool {
    catch_unwind(AssertUnwindSafe(check))
        .is_err_and(|panic| expected.iter().any(|text| reason(&*panic).contains(text)))
}

fn reason(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().cloned();
    text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()))
        .unwrap_or_default()
}
