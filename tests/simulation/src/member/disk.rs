//! A member's disk: its creation, its loss, and its replacement from a snapshot of the leader's.

use proto::{internal::SnapshotMetadata, v1};
use replication::{
    Configuration, Crash, JoinState, MembershipError, MemoryLog, MemorySnapshots, MemoryVolume,
    Owner,
};

use super::{CLUSTER, Member};
use crate::random::Random;

/// A learner counts as caught up within this many entries, as in the server.
const CLOSE: u64 = 1_000;
/// The step between the ids of a member's successive disks.
const NEXT_DISK: u64 = 100;

impl Member {
    /// The three members of a new grid.
    pub(crate) fn founders() -> Vec<Self> {
        let disks = [(11, "c1"), (22, "c2"), (33, "c3")];
        let configuration = Configuration {
            voters: disks.iter().map(|(id, _)| *id).collect(),
            members: disks.iter().map(|(id, name)| record(*id, name)).collect(),
            ..Configuration::default()
        };
        let founder = |(id, name): (u64, &'static str)| {
            let log = MemoryLog::create(MemoryVolume::new(), &owner(id), &configuration)
                .expect("memory takes it");
            Self {
                id,
                name,
                log: Some(log),
                snapshots: Some(MemoryVolume::new()),
                sync_us: 1_000,
                newest_rules: scheduler::NEWEST_RULES,
                known_members: (0, configuration.clone()),
                ..Self::default()
            }
        };
        disks.into_iter().map(founder).collect()
    }

    pub(super) fn owner(&self) -> Owner {
        owner(self.id)
    }

    /// Whether the disk is initialized: a member with an empty disk runs no replica.
    pub(crate) fn has_begun(&self) -> bool {
        self.process.is_some() || self.log.is_some()
    }

    /// Whether the process runs, and no fault affects it or its disk.
    pub(crate) fn is_well(&self, now_us: u64) -> bool {
        self.process.is_some()
            && self.writes_from_us() <= now_us
            && self.crawls_until_us <= now_us
            && self.sync_us <= 1_000
    }

    /// The time before which no write completes, because the process is paused or its disk hangs.
    pub(crate) fn writes_from_us(&self) -> u64 {
        self.paused_until_us.max(self.hung_until_us)
    }

    /// The duration of a sync that begins now.
    pub(crate) fn draw_sync_us(&self, random: &mut Random, now_us: u64) -> u64 {
        let crawl_us = if now_us < self.crawls_until_us {
            self.crawl_us
        } else {
            0
        };
        20 + random.skewed(self.sync_us) + crawl_us
    }

    /// Ends the process at once. What was not synced stays readable, or with the power vanishes or tears.
    pub(crate) fn crash(&mut self, power: bool, random: &mut Random) {
        if let Some(process) = self.process.take() {
            self.log = Some(process.log.into_volume());
            self.snapshots = Some(process.snapshots.into_volume());
        }
        let (Some(log), Some(snapshots)) = (&mut self.log, &mut self.snapshots) else {
            // A newcomer loses the snapshot that is on its way to it.
            self.boot += 1;
            return;
        };
        for volume in [log, snapshots] {
            volume.crash(if power {
                Crash::Power {
                    seed: random.next(),
                }
            } else {
                Crash::Process
            });
        }
    }

    /// Puts an empty disk in the place of the one that was lost. The process has to have ended.
    pub(crate) fn lose_disk(&mut self) {
        self.id += NEXT_DISK;
        (self.log, self.snapshots) = (None, None);
        self.lost_segments.append(&mut self.segments);
        self.awaits_vote = true;
        self.sent_vote = (0, 0);
    }

    /// The disk has a vote: the lost one counts no longer.
    pub(crate) fn replaced(&mut self) {
        self.awaits_vote = false;
        self.lost_segments.clear();
    }

    /// Initializes an empty disk from a snapshot of the leader's that lists it as a member.
    pub(crate) fn begin(&mut self, announced: &SnapshotMetadata, content: &[u8]) {
        let mut snapshots = MemorySnapshots::open(MemoryVolume::new()).expect("memory opens");
        let mut incoming = snapshots.receive(announced).expect("memory takes it");
        snapshots
            .write(&mut incoming, content)
            .expect("memory takes it");
        snapshots
            .finish(incoming)
            .expect("it is what was announced");
        let log = MemoryLog::create_behind(MemoryVolume::new(), &self.owner(), announced);
        self.log = Some(log.expect("memory takes it"));
        self.known_members = (
            announced.index,
            announced.configuration.clone().unwrap_or_default(),
        );
        self.snapshots = Some(snapshots.into_volume());
    }

    /// Handles another coordinator's request to join; `None` if this process is down.
    pub(crate) fn join(
        &mut self,
        asks: &v1::Member,
        ready: bool,
    ) -> Option<Result<JoinState, MembershipError>> {
        Some(self.process.as_mut()?.replica.join(asks, ready))
    }

    /// The newest local snapshot that lists this disk as a learner.
    pub(crate) fn snapshot_for(&self, id: u64) -> Option<(SnapshotMetadata, Vec<u8>)> {
        let snapshots = &self.process.as_ref()?.snapshots;
        let counts = |metadata: &&SnapshotMetadata| {
            metadata
                .configuration
                .as_ref()
                .is_some_and(|members| members.learners.contains(&id))
        };
        let metadata = snapshots.list().iter().rfind(counts)?;
        Some((
            metadata.clone(),
            snapshots.load(metadata).expect("what was stored is sound"),
        ))
    }

    /// This member's entry in the membership.
    pub(crate) fn record(&self) -> v1::Member {
        record(self.id, self.name)
    }

    /// Whether this member's applied membership has it as a voter, with no joint change under way.
    pub(crate) fn votes(&self) -> bool {
        self.process.as_ref().is_some_and(|process| {
            let members = process.replica.configuration();
            members.voters.contains(&self.id) && members.voters_outgoing.is_empty()
        })
    }

    /// Whether the member has what the others have: the state, and all segments of the history.
    pub(crate) fn has_all(&self) -> bool {
        self.process.as_ref().is_some_and(|process| {
            let status = process.replica.status();
            let applied = process.core.applied_index();
            let segments = process.core.state().segments().len() as u32;
            status.leader.is_some()
                && applied + CLOSE >= status.commit_index
                && self.holds(segments)
        })
    }

    /// The member's state as text, for reports of failures.
    pub(crate) fn describe(&self) -> String {
        let Some(process) = &self.process else {
            return format!("{} with disk {} is down", self.name, self.id);
        };
        let status = process.replica.status();
        let members = process.replica.configuration();
        let voters = &members.voters;
        let leaving = &members.voters_outgoing;
        let name = self.name;
        let id = self.id;
        let term = status.term;
        let standing = status.standing;
        format!(
            "{name} with disk {id} is a {standing:?} in term {term}, for which {voters:?} vote, and {leaving:?}"
        )
    }

    /// Whether all segments of the history up to this one are on the member's disk.
    pub(crate) fn holds(&self, through: u32) -> bool {
        (1..=through).all(|number| self.segments.contains_key(&number))
    }
}

fn record(id: u64, name: &str) -> v1::Member {
    v1::Member {
        id,
        name: name.to_owned(),
        ..v1::Member::default()
    }
}

fn owner(id: u64) -> Owner {
    Owner {
        cluster_id: CLUSTER.to_owned(),
        member_id: id,
    }
}
