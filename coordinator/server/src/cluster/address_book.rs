//! The grid's members and their addresses, as far as this coordinator knows them.
//!
//! Membership is replicated, but addresses may change: the address that a coordinator announces when it opens a stream
//! is used from then on, without a log entry.

use std::{
    collections::BTreeMap,
    sync::{PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard},
};

use proto::v1::Member;
use replication::Configuration;
use tokio::sync::watch;

/// The most coordinators remembered that are not members yet, or no longer.
const MAX_NON_MEMBERS: usize = 64;
/// The epoch of what one member says of another: older than anything that a member says of itself.
const REPORTED: u64 = 0;
/// Past configurations that are kept, so that a snapshot being written finds the one of its index.
const CHANGES: usize = 256;

/// The coordinators that this one knows.
pub struct Roster {
    known: RwLock<KnownAddresses>,
    changed: watch::Sender<()>,
}

#[derive(Default)]
struct KnownAddresses {
    /// The configurations, by the log index at which each took effect. Never empty.
    configurations: BTreeMap<u64, Configuration>,
    /// The latest record that each coordinator announced, with its epoch, by id.
    said: BTreeMap<u64, (u64, Member)>,
}

impl KnownAddresses {
    fn newest(&self) -> &Configuration {
        self.configurations
            .last_key_value()
            .expect("there is one from the start")
            .1
    }
}

impl Roster {
    /// The members as of `index`.
    pub fn new(index: u64, configuration: Configuration) -> Self {
        let known = KnownAddresses {
            configurations: [(index, configuration)].into(),
            ..KnownAddresses::default()
        };
        Self {
            known: RwLock::new(known),
            changed: watch::Sender::new(()),
        }
    }

    /// From `index` on these are the members.
    pub fn change(&self, index: u64, configuration: Configuration) {
        let mut known = self.write();
        known.configurations.insert(index, configuration);
        while known.configurations.len() > CHANGES {
            known.configurations.pop_first();
        }
        drop(known);
        self.changed.send_replace(());
    }

    /// The members now.
    pub fn configuration(&self) -> Configuration {
        self.read().newest().clone()
    }

    /// The members as of an index.
    pub fn configuration_at(&self, index: u64) -> Configuration {
        let known = self.read();
        let then = known
            .configurations
            .range(..=index)
            .next_back()
            .map(|(_, configuration)| configuration);
        then.unwrap_or(known.newest()).clone()
    }

    /// Records a coordinator's announced identity and addresses; `epoch` rises with each announcement.
    pub fn note(&self, epoch: u64, member: Member) {
        let mut known = self.write();
        let before = known.said.get(&member.id);
        if before.is_some_and(|(last, _)| *last > epoch) {
            return;
        }
        let moved = before.is_none_or(|(_, before)| before.peer_address != member.peer_address);
        known.said.insert(member.id, (epoch, member));
        let strangers = |known: &KnownAddresses| {
            let members = &known.newest().members;
            let mut said = known
                .said
                .iter()
                .filter(|(id, _)| members.iter().all(|member| member.id != **id));
            let oldest = said
                .clone()
                .min_by_key(|(_, (epoch, _))| *epoch)
                .map(|(id, _)| *id);
            let count = said.by_ref().count();
            oldest.filter(|_| count > MAX_NON_MEMBERS)
        };
        if let Some(oldest) = strangers(&known) {
            known.said.remove(&oldest);
        }
        drop(known);
        if moved {
            self.changed.send_replace(());
        }
    }

    /// Records a coordinator's answer about itself and the other members; records of strangers are ignored.
    ///
    /// Its list of the others may be stale, so it never replaces what a member has said of itself. A leader that took a stale
    /// address for the newer one would never reach that member.
    pub fn note_answer(&self, epoch: u64, mut answer: Member) {
        let members = self.configuration().members;
        let others = std::mem::take(&mut answer.members)
            .into_iter()
            .map(|other| (REPORTED, other));
        for (epoch, record) in others.chain([(epoch, answer)]) {
            if members.iter().any(|member| member.id == record.id) {
                self.note(epoch, record);
            }
        }
    }

    /// All members, each as it is reached now.
    pub fn members(&self) -> Vec<Member> {
        let known = self.read();
        let now = |member: &Member| {
            known
                .said
                .get(&member.id)
                .map_or(member, |(_, said)| said)
                .clone()
        };
        known.newest().members.iter().map(now).collect()
    }

    /// A coordinator, member or not.
    pub fn find(&self, id: u64) -> Option<Member> {
        let known = self.read();
        let said = known.said.get(&id).map(|(_, said)| said);
        said.or_else(|| known.newest().members.iter().find(|member| member.id == id))
            .cloned()
    }

    /// Whether a coordinator's release is known to follow changes of members: it has said who it is, or it is a learner. A
    /// learner has asked to join, and Raft counts it as active before it has opened a stream.
    pub fn knows_changes(&self, id: u64) -> bool {
        let known = self.read();
        known.said.contains_key(&id) || known.newest().learners.contains(&id)
    }

    /// A receiver that is notified when members or addresses change.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }

    fn read(&self) -> RwLockReadGuard<'_, KnownAddresses> {
        self.known.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> RwLockWriteGuard<'_, KnownAddresses> {
        self.known.write().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: u64, peer_address: &str) -> Member {
        Member {
            id,
            name: format!("c{id}"),
            peer_address: peer_address.to_owned(),
            ..Member::default()
        }
    }

    fn configuration(ids: &[u64]) -> Configuration {
        let members = ids.iter().map(|id| member(*id, "old:1")).collect();
        Configuration {
            voters: ids.to_vec(),
            members,
            ..Configuration::default()
        }
    }

    #[test]
    fn a_snapshot_has_the_members_of_its_own_index() {
        let roster = Roster::new(5, configuration(&[1, 2, 3]));
        roster.change(9, configuration(&[1, 2, 4]));
        for (index, expected) in [
            (3, [1, 2, 4]),
            (5, [1, 2, 3]),
            (8, [1, 2, 3]),
            (9, [1, 2, 4]),
            (20, [1, 2, 4]),
        ] {
            assert_eq!(roster.configuration_at(index).voters, expected, "{index}");
        }
    }

    #[test]
    fn the_newest_word_of_a_coordinator_says_where_it_is() {
        let roster = Roster::new(0, configuration(&[1, 2]));
        roster.note(7, member(2, "new:1"));
        roster.note(6, member(2, "older:1"));
        let addresses: Vec<String> = roster
            .members()
            .into_iter()
            .map(|member| member.peer_address)
            .collect();
        assert_eq!(addresses, ["old:1", "new:1"]);
        assert!(roster.knows_changes(2));
        assert!(!roster.knows_changes(1));
    }

    #[test]
    fn a_report_about_a_member_never_replaces_its_own_word() {
        let roster = Roster::new(0, configuration(&[1, 2, 3]));
        let addresses = || {
            roster
                .members()
                .into_iter()
                .map(|member| member.peer_address)
                .collect::<Vec<_>>()
        };
        let answer = |id, members| Member {
            members,
            ..member(id, "own:1")
        };
        roster.note_answer(
            7,
            answer(
                2,
                vec![
                    member(1, "reported:1"),
                    member(2, "old:1"),
                    member(9, "stranger:1"),
                ],
            ),
        );
        roster.note_answer(8, answer(3, vec![member(2, "old:1")]));
        assert_eq!(addresses(), ["reported:1", "own:1", "own:1"]);
        assert_eq!(roster.find(9), None);
        // A stream that was opened before the report still corrects it.
        roster.note(5, member(1, "own:1"));
        assert_eq!(addresses(), ["own:1"; 3]);
    }

    #[test]
    fn a_learner_that_has_not_spoken_yet_is_not_taken_for_an_old_release() {
        let roster = Roster::new(0, configuration(&[1, 2]));
        roster.change(
            1,
            Configuration {
                voters: vec![1, 2],
                learners: vec![3],
                ..configuration(&[1, 2, 3])
            },
        );
        assert!(roster.knows_changes(3));
        assert!(!roster.knows_changes(2));
    }

    #[test]
    fn strangers_are_remembered_up_to_a_number() {
        let roster = Roster::new(0, configuration(&[1]));
        roster.note(1, member(1, "here:1"));
        (10..200).for_each(|id| roster.note(id, member(id, "there:1")));
        assert_eq!(
            (
                roster.read().said.len(),
                roster.knows_changes(1),
                roster.knows_changes(199)
            ),
            (MAX_NON_MEMBERS + 1, true, true)
        );
    }
}
