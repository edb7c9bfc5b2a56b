//! Coordinators lose their disks, and take part again with empty ones, as those of the server do: they ask whoever leads,
//! first to get the log, and once they have all that the others have, for a vote.
//!
//! One disk at a time is lost: what two of three held may be gone with both of them, and no code can help that.

use std::collections::BTreeSet;

use coordinator_core::Input;
use proto::internal::SnapshotMetadata;
use replication::{Configuration, JoinState, MembershipError, RaftRole};

use super::{Event, World};
use crate::network::Node;

/// The interval at which a coordinator without a vote asks to join.
const JOIN_INTERVAL_US: u64 = 200_000;

/// The events of losing and replacing a disk.
#[derive(Debug)]
pub(crate) enum Renewal {
    /// A disk is lost, as soon as the grid can bear it.
    Lost { member: usize },
    /// A coordinator that has no vote asks for one, with this disk.
    Asks { member: usize, id: u64 },
    /// The snapshot that initializes the new disk has arrived.
    Begins {
        member: usize,
        boot: u64,
        metadata: SnapshotMetadata,
        content: Vec<u8>,
    },
    /// The leader crashes during a change of membership.
    LeaderDies { member: usize, boot: u64 },
}

impl Renewal {
    /// The member whose pause delays this event, if any.
    pub(super) fn member(&self) -> Option<usize> {
        match self {
            Self::Asks { member, .. } | Self::Begins { member, .. } => Some(*member),
            Self::Lost { .. } | Self::LeaderDies { .. } => None,
        }
    }
}

impl World {
    pub(super) fn renewal(&mut self, event: Renewal) {
        match event {
            Renewal::Lost { member } => self.lose_disk(member),
            Renewal::Asks { member, id } if self.members[member].id == id => {
                self.ask_for_vote(member)
            }
            // That disk has been replaced too, and its successor sends its own requests.
            Renewal::Asks { .. } => {}
            Renewal::Begins {
                member,
                boot,
                metadata,
                content,
            } => {
                if self.members[member].boot == boot && !self.members[member].has_begun() {
                    self.members[member].begin(&metadata, &content);
                    self.restart(member);
                }
            }
            Renewal::LeaderDies { member, boot } if self.runs(member, boot) => {
                self.count("leader died while members change");
                let power = self.random.chance(500);
                self.crash_member(member, power);
                let down_us = 1_000 + self.random.skewed(5_000_000);
                self.after(down_us, Event::Restart { member });
            }
            Renewal::LeaderDies { .. } => {}
        }
    }

    /// A disk is lost now, or as soon as the one before it is replaced.
    pub(crate) fn lose_disk(&mut self, member: usize) {
        if self.peaceful {
            return;
        }
        if !self.bears_loss_of(member) {
            return self.after(JOIN_INTERVAL_US, Event::Renewal(Renewal::Lost { member }));
        }
        self.count("disk lost");
        self.crash_member(member, true);
        self.members[member].lose_disk();
        let id = self.members[member].id;
        let empty_us = self.random.skewed(3_000_000);
        self.after(empty_us, Event::Renewal(Renewal::Asks { member, id }));
    }

    /// Whether the other two members can go on without this disk: they already lack its vote, or their disks know that
    /// all three vote. A member that knows only a joint configuration also needs a majority of the old voters, of which
    /// one is gone.
    fn bears_loss_of(&self, member: usize) -> bool {
        let disks = self.disks();
        let settled = self.oracle.state.settled_segments();
        let others = || {
            self.members
                .iter()
                .enumerate()
                .filter(|(other, _)| *other != member)
                .map(|(_, other)| other)
        };
        let is_missed =
            self.members[member].awaits_vote && others().all(|other| !other.awaits_vote);
        (is_missed || others().all(|other| are_all(&other.known_members.1, &disks)))
            && others().all(|other| other.holds(settled))
    }

    /// Whether some running member has applied a membership in which exactly the present disks vote.
    pub(super) fn is_whole(&self) -> bool {
        let disks = self.disks();
        let mut running = self
            .members
            .iter()
            .filter_map(|member| member.process.as_ref());
        running.any(|process| are_all(process.replica.configuration(), &disks))
    }

    fn disks(&self) -> BTreeSet<u64> {
        self.members.iter().map(|member| member.id).collect()
    }

    fn ask_for_vote(&mut self, member: usize) {
        if self.members[member].votes() {
            self.figures.replaced += 1;
            return self.members[member].replaced();
        }
        let id = self.members[member].id;
        // A member that is down asks again after its restart.
        let asks = self.members[member].process.is_some() || !self.members[member].has_begun();
        let transfer_us = if asks { self.ask_others(member) } else { None };
        self.after(
            transfer_us.unwrap_or(0) + JOIN_INTERVAL_US,
            Event::Renewal(Renewal::Asks { member, id }),
        );
    }

    /// Asks the reachable members to join. Returns the transfer time in microseconds if a snapshot is sent.
    fn ask_others(&mut self, member: usize) -> Option<u64> {
        let record = self.members[member].record();
        let ready = self.members[member].has_all();
        for other in (0..3).filter(|other| *other != member) {
            let here = Node::Member(member);
            let there = Node::Member(other);
            let reached = self.network.reaches(here, there) && self.network.reaches(there, here);
            let lost = self.random.chance(self.network.loss_permille);
            if !reached || lost || self.members[other].paused_until_us > self.now_us {
                continue;
            }
            let Some(answer) = self.members[other].join(&record, ready) else {
                continue;
            };
            let begins = answer == Ok(JoinState::Learner) && !self.members[member].has_begun();
            match answer {
                Ok(_)
                | Err(
                    MembershipError::NotLeading
                    | MembershipError::Busy
                    | MembershipError::NameInUse { .. },
                ) => {}
                Err(refused) => {
                    let detail = format!(
                        "{} with disk {} can't take part: {refused}",
                        record.name, record.id
                    );
                    self.oracle.violated("L5", detail);
                }
            }
            let snapshot = if begins {
                self.members[other].snapshot_for(record.id)
            } else {
                None
            };
            if begins && snapshot.is_none() {
                self.members[other].tell_core(Input::SnapshotWanted, self.now_us);
            }
            self.drive_member(other);
            if let Some((metadata, content)) = snapshot {
                let boot = self.members[member].boot;
                let transfer_us = 10_000 + self.random.skewed(2_000_000);
                self.after(
                    transfer_us,
                    Event::Renewal(Renewal::Begins {
                        member,
                        boot,
                        metadata,
                        content,
                    }),
                );
                return Some(transfer_us);
            }
        }
        None
    }

    /// A member has applied who the members are from now on.
    pub(super) fn members_changed(&mut self, member: usize, members: &Configuration) {
        let id = self.members[member].id;
        if members.removed.contains(&id) {
            self.oracle.violated(
                "L5",
                format!("disk {id} was taken out, though it is no other's place"),
            );
        }
        let changing = !members.learners.is_empty() || !members.voters_outgoing.is_empty();
        let process = self.members[member].process.as_ref();
        let leads =
            process.is_some_and(|process| process.replica.status().standing == RaftRole::Leader);
        if leads && changing && !self.peaceful && self.random.chance(250) {
            let boot = self.members[member].boot;
            self.after(0, Event::Renewal(Renewal::LeaderDies { member, boot }));
        }
    }
}

/// Whether these disks vote, no others, and no change is under way.
fn are_all(members: &Configuration, disks: &BTreeSet<u64>) -> bool {
    members.voters_outgoing.is_empty()
        && members.voters.iter().copied().collect::<BTreeSet<_>>() == *disks
}
