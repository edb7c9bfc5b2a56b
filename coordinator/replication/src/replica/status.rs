//! A replica's status.

use raft::{ProgressState, StateRole};

use super::{Replica, validate};
use crate::{Follower, FollowerState, RaftRole, Status};

impl Replica {
    /// This replica's status, for `cluster status` and metrics.
    pub fn status(&self) -> Status {
        let raft = &self.node.raft;
        let storage = self.node.store();

        let member_ids = validate::ids_of(&self.members.configuration);
        let other_ids = member_ids.into_iter().filter(|id| *id != self.id);
        let followers = other_ids.map(|id| self.follower(id)).collect();

        Status {
            id: self.id,
            term: raft.term,
            standing: self.raft_role(),
            leader: self.leader(),
            commit_index: raft.raft_log.committed,
            applied_index: self.applied_index,
            last_index: raft.raft_log.last_index(),
            persisted_index: raft.raft_log.persisted,
            first_index: storage.base().index + 1,
            log_bytes: storage.bytes(),
            uncommitted_bytes: raft.uncommitted_size() as u64,
            snapshot_index: storage.snapshot_index(),
            waiting_reads: self.reads.count(),
            disk: self.disk.state(),
            followers,
        }
    }

    fn raft_role(&self) -> RaftRole {
        let raft = &self.node.raft;
        let is_learner = raft.prs().conf().learners().contains(&self.id);
        match raft.state {
            StateRole::Leader => RaftRole::Leader,
            StateRole::Candidate | StateRole::PreCandidate => RaftRole::Candidate,
            StateRole::Follower if is_learner => RaftRole::Learner,
            StateRole::Follower => RaftRole::Follower,
        }
    }

    /// This replica's view of another member. Only a leader knows the member's progress.
    fn follower(&self, id: u64) -> Follower {
        let mut follower = Follower {
            id,
            matched_index: 0,
            active: self.is_active(id),
            state: FollowerState::Probe,
        };

        if self.leading()
            && let Some(progress) = self.node.raft.prs().get(id)
        {
            follower.matched_index = progress.matched;
            follower.state = match progress.state {
                ProgressState::Probe => FollowerState::Probe,
                ProgressState::Replicate => FollowerState::Replicate,
                ProgressState::Snapshot => FollowerState::Snapshot,
            };
        }
        follower
    }
}
