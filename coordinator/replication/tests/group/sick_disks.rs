//! Disks that hang, crawl or fill up, and who leads meanwhile.

use replication::{Crash, DiskEvent, DiskState, Input, RaftRole, Status};

use crate::{member::Plant, world::World};

const SLOW: Speed = Speed::Slow { mean_ms: 400 };

/// The speed of a sick disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Speed {
    Slow { mean_ms: u64 },
    Hung,
}

/// A busy group without faults, and the roles that its members had at first.
struct Group {
    world: World,
    leader: u64,
    followers: Vec<u64>,
    term: u64,
}

impl Group {
    fn new(seed: u64) -> Group {
        let mut world = World::new(seed, Plant::None);
        world.faults = false;
        world.run(3_000);

        let status = world.member(1).running.as_ref().unwrap().replica.status();
        let leader = status.leader.unwrap();
        let mut followers = world.ids();
        followers.retain(|id| *id != leader);

        Group {
            world,
            leader,
            followers,
            term: status.term,
        }
    }

    fn status(&mut self, id: u64) -> Status {
        self.world
            .member(id)
            .running
            .as_ref()
            .unwrap()
            .replica
            .status()
    }

    fn step(&mut self, id: u64, input: Input) {
        self.world.member(id).running.as_mut().unwrap().step(input);
    }

    fn fill(&mut self, id: u64) {
        self.step(id, Input::Disk(DiskEvent::Full(true)));
    }

    /// Checks that the first leader follows a successor, after a single election.
    #[track_caller]
    fn check_handed_over(&mut self, disk: DiskState) {
        let status = self.status(self.leader);

        assert_eq!(status.disk, disk);
        assert_eq!(status.term, self.term + 1);
        assert!(self.followers.contains(&status.leader.unwrap()));
    }

    #[track_caller]
    fn check_stayed_put(&mut self) {
        let status = self.status(self.leader);

        assert_eq!(status.standing, RaftRole::Leader);
        assert_eq!(status.term, self.term);
    }

    #[track_caller]
    fn check_writes_within(&mut self, milliseconds: u64) {
        let before = self.world.acked.len();
        self.world.run(milliseconds);

        assert!(self.world.acked.len() > before, "nothing is acknowledged");
    }
}

#[test]
fn a_leader_with_a_hung_or_slow_disk_hands_over_once_to_either_release() {
    for (speed, state) in [(Speed::Hung, DiskState::Hung), (SLOW, DiskState::Slow)] {
        for are_followers_old in [false, true] {
            let mut group = Group::new(1);
            if are_followers_old {
                group.world.old_releases.extend(&group.followers);
            }

            group.world.speeds.insert(group.leader, speed);
            group.world.run(5_500);
            group.check_handed_over(state);

            group.check_writes_within(10_000);
            group.check_handed_over(state);

            group.world.heal_and_check();
            group.check_handed_over(DiskState::Ok);
        }
    }
}

#[test]
fn a_hung_member_never_vouches_for_a_term_that_it_could_forget() {
    let mut group = Group::new(8);
    group.world.speeds.insert(group.leader, Speed::Hung);
    group.world.run(7_000);
    group.check_handed_over(DiskState::Hung);

    group.world.crash(group.leader, Crash::Power { seed: 8 });
    group.world.start(group.leader);
    assert_eq!(group.status(group.leader).term, group.term);

    // If the successor had heard from it, the disk would be refused as an old copy.
    group.world.heal_and_check();
}

#[test]
fn quick_syncs_between_stalls_hide_nothing_and_shared_stalls_move_nothing() {
    for is_shared in [false, true] {
        let mut group = Group::new(9);
        let stalling = if is_shared {
            group.world.ids()
        } else {
            vec![group.leader]
        };

        for _ in 0..4 {
            group.world.speeds = stalling.iter().map(|id| (*id, Speed::Hung)).collect();
            group.world.run(4_500);
            group.world.speeds.clear();
            group.world.run(500);
        }

        if is_shared {
            group.check_stayed_put();
        } else {
            group.check_handed_over(DiskState::Slow);
        }
    }
}

#[test]
fn an_idle_leader_hands_over_when_its_probe_hangs() {
    let mut group = Group::new(2);
    group.world.next_value = u64::MAX;

    group.step(group.leader, Input::Disk(DiskEvent::ProbeBegun));
    group.world.run(5_500);
    group.check_handed_over(DiskState::Hung);

    group.step(group.leader, Input::Disk(DiskEvent::ProbeEnded));
    group.check_handed_over(DiskState::Ok);
}

#[test]
fn a_full_leader_stays_until_a_quorum_of_others_has_room() {
    let mut group = Group::new(3);
    group.fill(group.leader);

    for follower in group.followers.clone() {
        group.world.run(500);
        group.fill(follower);
    }
    for follower in group.followers.clone() {
        group.world.run(3_000);
        group.check_stayed_put();
        group.step(follower, Input::Disk(DiskEvent::Full(false)));
    }

    group.world.run(3_000);
    group.check_handed_over(DiskState::Full);
}

#[test]
fn leadership_stays_put_when_all_disks_are_slow() {
    for mean_ms in [200, 1_000, 4_000] {
        for are_reports_missing in [false, true] {
            let mut group = Group::new(mean_ms);
            if are_reports_missing {
                group.world.old_releases.extend(&group.followers);
            }

            for id in group.world.ids() {
                group.world.speeds.insert(id, Speed::Slow { mean_ms });
            }
            group.world.run(10_000);
            group.check_writes_within(30_000);

            group.check_stayed_put();
        }
    }
}

#[test]
fn leadership_outlasts_a_stall_of_a_shared_disk() {
    let mut group = Group::new(4);

    for id in group.world.ids() {
        group.world.speeds.insert(id, Speed::Hung);
    }
    group.world.run(9_000);
    group.world.heal_and_check();

    group.check_stayed_put();
}

#[test]
fn a_hung_leader_waits_for_a_follower_that_is_down() {
    let mut group = Group::new(5);
    group.world.speeds.insert(group.leader, Speed::Hung);
    group.world.crash(group.followers[0], Crash::Process);

    group.world.run(12_000);
    group.check_stayed_put();

    group.world.start(group.followers[0]);
    group.check_writes_within(4_000);
    group.check_handed_over(DiskState::Hung);
}

#[test]
fn a_hung_follower_knows_its_leader_and_takes_no_entries_without_end() {
    let mut group = Group::new(6);
    let hung = group.followers[0];
    group.world.speeds.insert(hung, Speed::Hung);
    group.world.run(12_000);
    let last_index = group.status(hung).last_index;

    group.check_writes_within(5_000);

    assert_eq!(group.status(hung).last_index, last_index);
    assert_eq!(group.status(hung).leader, Some(group.leader));
    group.world.heal_and_check();
    group.check_stayed_put();
}

#[test]
fn a_healthy_follower_succeeds_a_leader_that_crashes_or_resigns() {
    for seed in 0..12 {
        let mut group = Group::new(seed);
        let sick = group.followers[1];
        group.fill(sick);
        group.world.next_value = u64::MAX;
        group.world.run(500);

        if seed % 2 == 0 {
            group.world.crash(group.leader, Crash::Process);
        } else {
            group.step(group.leader, Input::TransferLeader { to: None });
        }
        group.world.run(2_000);

        assert_eq!(
            group.status(sick).leader,
            Some(group.followers[0]),
            "seed {seed}"
        );
    }
}

#[test]
fn a_sick_follower_leads_if_it_has_the_only_complete_log() {
    let mut group = Group::new(7);
    let sick = group.followers[0];
    group.fill(sick);
    group.world.cut.insert((group.leader, group.followers[1]));
    group.world.run(300);

    group.world.crash(group.leader, Crash::Process);
    group.check_writes_within(3_000);

    assert_eq!(group.status(sick).standing, RaftRole::Leader);
}

#[test]
fn what_was_acknowledged_survives_sick_disks_among_all_other_faults() {
    for seed in crate::seeds().step_by(4) {
        println!("seed {seed}");
        let mut world = World::new(seed, Plant::None);

        for speed in [Speed::Hung, SLOW, Speed::Slow { mean_ms: 1_500 }] {
            world.speeds = [(world.any(), speed), (world.any(), speed)].into();
            world.run(12_000);
        }

        world.heal_and_check();
    }
}
