//! Coordinators' disks that hang or crawl, and L6: writes resume within ten seconds while one member's disk hangs.

use proto::internal::PeerMessage;
use replication::DiskState;

use super::{FAULTS_US, World};
use crate::{member::Member, plant::Plant, random::Random};

const SECOND_US: u64 = 1_000_000;
/// The longest time without a write, while the other two members are well.
const RESUME_US: u64 = 10 * SECOND_US;
/// Every disk has recovered by this time, so that its last slow sync ends before the other faults do.
const LAST_RECOVERY_US: u64 = FAULTS_US - 5 * SECOND_US;
/// The `MsgTimeoutNow` of raft, by which a leader hands over.
const TIMEOUT_NOW: u32 = 14;

/// The schedule of sick disks, one at a time, and the progress of writes.
#[derive(Debug)]
pub(super) struct SickDisks {
    /// A stream of its own, which leaves the other faults' choices alone.
    random: Random,
    next_us: u64,
    /// No other fault begins before this time. They are so frequent that they would always excuse L6.
    undisturbed_until_us: u64,
    /// The entry that a leader has to apply next, and the time since which nothing has excused it.
    awaited_index: u64,
    awaited_since_us: u64,
}

impl SickDisks {
    /// A third of the seeds have sick disks.
    pub(super) fn of(seed: u64, plant: Option<Plant>) -> Option<Self> {
        let are_in = plant.map_or(seed % 3 == 2, |plant| plant == Plant::HungLeaderStays);
        let mut random = Random::new(seed ^ u64::from_le_bytes(*b"sickdisk"));
        let next_us = random.between(4 * SECOND_US, 20 * SECOND_US);

        are_in.then_some(Self {
            random,
            next_us,
            undisturbed_until_us: 0,
            awaited_index: 0,
            awaited_since_us: 0,
        })
    }
}

impl World {
    pub(super) fn drive_sick_disks(&mut self) {
        if self.workload.faults().of_coordinators()
            && let Some(mut disks) = self.sick_disks.take()
        {
            self.sicken_disk_if_due(&mut disks);
            self.check_writes_resume(&mut disks);
            self.sick_disks = Some(disks);
        }
    }

    /// The time before which no other fault begins.
    pub(super) fn undisturbed_until_us(&self) -> u64 {
        self.sick_disks
            .as_ref()
            .map_or(0, |disks| disks.undisturbed_until_us)
    }

    /// Whether [`Plant::HungLeaderStays`] swallows this message.
    pub(super) fn is_handover_lost(&self, from: usize, message: &PeerMessage) -> bool {
        if self.plant != Some(Plant::HungLeaderStays) || message.kind != TIMEOUT_NOW {
            return false;
        }

        let process = self.members[from].process.as_ref();
        process.is_some_and(|process| process.replica.status().disk == DiskState::Hung)
    }

    fn sicken_disk_if_due(&mut self, disks: &mut SickDisks) {
        if !(disks.next_us..LAST_RECOVERY_US).contains(&self.now_us) {
            return;
        }

        let random = &mut disks.random;
        let Some(leader) = self.members.iter().position(Member::leads) else {
            return;
        };
        let member = if random.chance(600) {
            leader
        } else {
            random.below(3) as usize
        };
        let span_us = random.between(5 * SECOND_US, 25 * SECOND_US);
        let until_us = (self.now_us + span_us).min(LAST_RECOVERY_US);

        if random.chance(600) {
            self.count("disk hung");
            self.members[member].hung_until_us = until_us;
        } else {
            self.count("disk crawling");
            self.members[member].crawls_until_us = until_us;
            self.members[member].crawl_us = random.between(200_000, 4 * SECOND_US);
        }

        if random.chance(500) {
            disks.undisturbed_until_us = until_us;
        }
        disks.next_us = until_us + random.between(5 * SECOND_US, 15 * SECOND_US);
    }

    /// L6. A leader answers a write when it applies its entry.
    fn check_writes_resume(&mut self, disks: &mut SickDisks) {
        let leaders = self.members.iter().filter(|member| member.leads());
        let leader = leaders
            .filter_map(|member| member.process.as_ref())
            .map(|process| process.replica.status())
            .max_by_key(|status| status.term);

        // A new leader may lack the awaited entry.
        if let Some(leader) = leader
            && leader.applied_index >= disks.awaited_index.min(leader.last_index)
        {
            disks.awaited_index = leader.last_index;
            disks.awaited_since_us = self.now_us;
        }
        if !self.is_hung_disk_the_only_fault() {
            disks.awaited_since_us = self.now_us;
        }

        if self.now_us > disks.awaited_since_us + RESUME_US {
            let members: Vec<String> = self.members.iter().map(Member::describe).collect();
            let detail = format!(
                "no write for 10 s while one disk hangs: {}",
                members.join("; ")
            );
            self.oracle.violated("L6", detail);
        }
    }

    fn is_hung_disk_the_only_fault(&self) -> bool {
        let is_hung = |member: &Member| member.hung_until_us > self.now_us;
        let is_well = |member: &Member| member.is_well(self.now_us) && member.votes();

        self.members.iter().any(is_hung)
            && self
                .members
                .iter()
                .all(|member| is_hung(member) || is_well(member))
            && self.network.is_calm_among_members()
    }
}
