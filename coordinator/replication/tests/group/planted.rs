//! Planted bugs that confuse two disks of one name: a message is delivered again with the wrong sender or receiver.

use replication::{Input, PeerMessage};

use crate::{
    member::{Member, Plant},
    world::World,
};

impl World {
    /// Delivers the extra copy of a message that the planted bug causes.
    pub fn mistake(&mut self, from: u64, to: u64, message: &PeerMessage, lost: bool) {
        let name = self.member(from).name.clone();
        let is_ghost = self.member(from).is_ghost;
        let plant = self.plant;
        match plant {
            // A newcomer speaks for the lost disk whose name it has.
            Plant::LearnerCounts if !lost => {
                let receiver = self.member(to);
                if is_learner(receiver, from)
                    && let Some(predecessor) = voter_named(receiver, &name)
                {
                    hear(
                        receiver,
                        PeerMessage {
                            from: predecessor,
                            ..message.clone()
                        },
                    );
                }
            }
            // A removed disk's messages count as those of its replacement.
            Plant::GhostCounts if !lost && is_ghost => {
                let receiver = self.member(to);
                if let Some(successor) =
                    voter_named(receiver, &name).filter(|successor| *successor != from)
                {
                    hear(
                        receiver,
                        PeerMessage {
                            from: successor,
                            ..message.clone()
                        },
                    );
                }
            }
            // A removed disk gets the messages that can't reach its replacement.
            Plant::GhostCounts if lost => {
                let name = self.member(to).name.clone();
                let cut = self.cut.clone();
                let ghosts = self
                    .members
                    .iter_mut()
                    .filter(|member| member.is_ghost && member.name == name);
                for ghost in
                    ghosts.filter(|ghost| ghost.id != from && !cut.contains(&(from, ghost.id)))
                {
                    let to = ghost.id;
                    hear(
                        ghost,
                        PeerMessage {
                            to,
                            receiver_term: 0,
                            ..message.clone()
                        },
                    );
                }
            }
            _ => {}
        }
    }
}

fn is_learner(member: &Member, id: u64) -> bool {
    member
        .running
        .as_ref()
        .is_some_and(|running| running.replica.configuration().learners.contains(&id))
}

/// The id of the voter with this name, as this member knows it.
fn voter_named(member: &Member, name: &str) -> Option<u64> {
    let members = member.running.as_ref()?.replica.configuration();
    let named = members
        .members
        .iter()
        .find(|one| one.name == name && members.voters.contains(&one.id));
    named.map(|one| one.id)
}

/// Delivers a message and ignores a refusal.
fn hear(member: &mut Member, message: PeerMessage) {
    if let Some(running) = &mut member.running {
        let _ = running.replica.step(Input::Message(message));
    }
}
