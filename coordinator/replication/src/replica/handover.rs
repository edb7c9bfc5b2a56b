//! A leader with a sick disk hands over, if a quorum of other voters is better off.
//!
//! The handover is Raft's ordinary transfer of leadership. The leader writes nothing for it, and the others elect its
//! successor without its vote. Nothing here bears on safety.

use std::collections::BTreeMap;

use proto::internal::DiskReport;

use super::Replica;
use crate::{DiskState, disk_health::HUNG_TICKS};

/// The others must be better off for two seconds on end. Members that share a disk notice its trouble within that time.
const CONFIRMATION_TICKS: u32 = 40;
/// A slow leader gives way only to members that are this many times as quick.
const SPEED_FACTOR: u32 = 4;

/// What a leader has learned in its term about the other voters' disks.
#[derive(Default)]
pub(super) struct Handover {
    followers: BTreeMap<u64, FollowerDisk>,
    /// Consecutive ticks in which a quorum of others was better off.
    worse_off_ticks: u32,
}

/// A follower's own report, and the timing of its acknowledgements. An older release provides only the latter.
#[derive(Default)]
struct FollowerDisk {
    report: DiskReport,
    /// The entry whose acknowledgement is being timed, or was timed last.
    timed_index: u64,
    /// The wait for that acknowledgement so far; `None` once it has arrived.
    waiting_ticks: Option<u32>,
    /// The last wait that has ended.
    last_wait_ticks: u32,
}

impl Handover {
    pub(super) fn note_report(&mut self, id: u64, report: DiskReport) {
        if let Some(follower) = self.followers.get_mut(&id) {
            follower.report = report;
        }
    }

    pub(super) fn disk_of(&self, id: u64) -> DiskState {
        self.followers
            .get(&id)
            .map_or(DiskState::Ok, FollowerDisk::state)
    }
}

impl FollowerDisk {
    fn tick(&mut self, matched_index: u64, last_index: u64) {
        if let Some(ticks) = self.waiting_ticks {
            if matched_index < self.timed_index {
                self.waiting_ticks = Some(ticks.saturating_add(1));
                return;
            }
            self.last_wait_ticks = ticks;
            self.waiting_ticks = None;
        }

        if last_index > self.timed_index {
            self.timed_index = last_index;
            self.waiting_ticks = Some(0);
        }
    }

    fn state(&self) -> DiskState {
        if self.waiting_ticks.is_some_and(|ticks| ticks >= HUNG_TICKS) {
            return DiskState::Hung;
        }
        DiskState::of(&self.report)
    }

    fn is_better_than(&self, leader: &DiskReport) -> bool {
        let leader_state = DiskState::of(leader);
        if self.state() >= leader_state {
            return false;
        }
        if leader_state != DiskState::Slow {
            return true;
        }

        // Disks of about the same speed may fall on either side of the limit for `Slow`.
        let wait_ticks = self.last_wait_ticks.max(self.waiting_ticks.unwrap_or(0));
        let delay_ticks = wait_ticks.max(self.report.sync_ticks);
        delay_ticks.saturating_mul(SPEED_FACTOR) < leader.sync_ticks
    }
}

impl Replica {
    /// On a leader: compares the disks, and begins a transfer if it is due. A transfer that fails is tried again.
    pub(super) fn tick_handover(&mut self) {
        if !self.leading() {
            return;
        }
        self.time_followers();

        let better_off = self.voters_with_better_disks();
        let are_quorum = self
            .node
            .raft
            .prs()
            .has_quorum(&better_off.iter().copied().collect());
        if !are_quorum {
            self.handover.worse_off_ticks = 0;
            return;
        }

        self.handover.worse_off_ticks += 1;
        if self.handover.worse_off_ticks >= CONFIRMATION_TICKS {
            self.handover.worse_off_ticks = 0;

            let successor = better_off
                .into_iter()
                .max_by_key(|id| self.successor_rank(*id));
            self.transfer_leadership(successor);
        }
    }

    fn time_followers(&mut self) {
        let raft = &self.node.raft;
        let voters = &self.members.configuration.voters;
        let followers = &mut self.handover.followers;
        followers.retain(|id, _| voters.contains(id));

        for &id in voters.iter().filter(|id| **id != self.id) {
            let matched_index = raft.prs().get(id).map_or(0, |progress| progress.matched);
            let follower = followers.entry(id).or_default();
            follower.tick(matched_index, raft.raft_log.last_index());
        }
    }

    fn voters_with_better_disks(&self) -> Vec<u64> {
        let own = self.disk.report();

        let followers = self.handover.followers.iter();
        followers
            .filter(|(id, follower)| self.is_active(**id) && follower.is_better_than(&own))
            .map(|(id, _)| *id)
            .collect()
    }
}
