//! Network partitions while a lost disk is replaced and then comes back. Each side has one of the remaining members and
//! one of the two disks with the third member's name: if both disks count as voters, both sides elect a leader.

use replication::{Configuration, Crash, Input, Proposal, RaftRole};

use crate::{member::Plant, world::World};

const LOST: u64 = 3;
const NEWCOMER: u64 = 4;

/// The network parts when the newcomer has the log and no vote.
pub fn part_before_the_change(plant: Plant) {
    let (mut world, leader, follower) = without_one(1, plant);
    run_until(&mut world, leader, |members| {
        members.learners.contains(&NEWCOMER)
    });
    while !world.member(NEWCOMER).has_joined() {
        world.run(1);
    }
    part(&mut world, [leader, NEWCOMER], [follower, LOST]);
}

/// The network parts at the one moment at which the leader knows of the change and its follower does not, and the leader has
/// to read from its disk who the members are.
pub fn part_amid_the_change(plant: Plant) {
    let (mut world, leader, follower) = without_one(1, plant);
    run_until(&mut world, leader, |members| {
        !members.voters_outgoing.is_empty()
    });
    assert!(
        members(&mut world, follower).voters_outgoing.is_empty(),
        "it knows before the leader can tell it"
    );
    world
        .member(leader)
        .running
        .as_mut()
        .expect("it leads")
        .snapshot();
    world.crash(leader, Crash::Process);
    world.start(leader);
    part(&mut world, [leader, NEWCOMER], [follower, LOST]);
}

/// The network parts when the newcomer votes and the lost disk does not.
pub fn part_after_the_change(plant: Plant) {
    let (mut world, leader, follower) = without_one(1, plant);
    for member in [leader, follower] {
        run_until(&mut world, member, |members| {
            members.removed.contains(&LOST)
        });
    }
    part(&mut world, [leader, NEWCOMER], [follower, LOST]);
}

/// The leader's disk is lost and the others lose power, as soon as the leader has ended the change or, with `marked`, has
/// committed one entry more. `cluster status` commits such an entry before it shows the grid as whole.
pub fn lose_the_leader_after_the_change(seed: u64, marked: bool) {
    const MARK: u64 = 999_999;
    let (mut world, leader, follower) = without_one(seed, Plant::None);
    run_until(&mut world, leader, |members| {
        members.removed.contains(&LOST)
    });
    if marked {
        // One follower with the entry is enough: the other learns of it in the election.
        world.cut.insert((
            leader,
            if seed.is_multiple_of(2) {
                follower
            } else {
                NEWCOMER
            },
        ));
        let mark = Proposal {
            id: MARK,
            data: MARK.to_le_bytes().to_vec().into(),
        };
        world
            .member(leader)
            .running
            .as_mut()
            .expect("it leads")
            .step(Input::Propose(mark));
        let committed = (0..1_000).any(|_| {
            world.run(1);
            world.acked.contains_key(&MARK)
        });
        assert!(committed, "seed {seed}");
    }
    world
        .ids()
        .into_iter()
        .for_each(|id| world.crash(id, Crash::Power { seed }));
    world.replace(leader, false);
    world.next_value = MARK + 1;
    world.heal_and_check();
}

/// A group whose third disk is unreachable, with an empty disk that asks to replace it; also the leader and follower.
fn without_one(seed: u64, plant: Plant) -> (World, u64, u64) {
    let begun = (seed..)
        .map(|seed| World::new(seed, plant))
        .find_map(|mut world| {
            world.faults = false;
            world.run(3_000);
            (!leads(&mut world, LOST)).then_some(world)
        });
    let mut world = begun.expect("the third one doesn't always lead");
    let (leader, follower) = if leads(&mut world, 1) { (1, 2) } else { (2, 1) };
    // The lost disk misses so little that it can catch up with whoever speaks to it.
    world.next_value = u64::MAX;
    world.replace(LOST, true);
    (world, leader, follower)
}

/// Partitions the network for a while, then heals it and checks the result.
fn part(world: &mut World, one: [u64; 2], other: [u64; 2]) {
    let across = one.iter().flat_map(|here| {
        other
            .iter()
            .flat_map(|there| [(*here, *there), (*there, *here)])
    });
    world.cut = across.collect();
    world.next_value = 1_000_000;
    world.run(10_000);
    world.heal_and_check();
}

fn run_until(world: &mut World, member: u64, reached: impl Fn(&Configuration) -> bool) {
    while !reached(members(world, member)) {
        world.run(1);
    }
}

/// The configuration that this member has applied.
fn members(world: &mut World, member: u64) -> &Configuration {
    world
        .member(member)
        .running
        .as_ref()
        .expect("it runs")
        .replica
        .configuration()
}

fn leads(world: &mut World, member: u64) -> bool {
    let running = world.member(member).running.as_ref().expect("it runs");
    running.replica.status().standing == RaftRole::Leader
}
