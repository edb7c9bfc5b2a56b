//! Replicas with instant disks and network, so that all effects of a command happen before the next command.

use std::collections::{BTreeMap, BTreeSet};

use proto::{
    internal::{Configuration, HardState, PeerMessage},
    v1::Member,
};
use replication::{Election, Input, RaftRole, Recovered, Replica, Settings, SnapshotMetadata};

/// Ticks per second.
const SECOND: u64 = 20;

pub struct Group {
    replicas: BTreeMap<u64, Replica>,
    /// Disks that don't answer.
    lost: BTreeSet<u64>,
    /// The leader that the test has last chosen.
    leader: u64,
    shown: String,
}

impl Group {
    /// Disks 1 to `count` of the members c1, c2, ..., of which the first leads.
    pub fn new(count: u64) -> Group {
        let members = (1..=count)
            .map(|id| record(&format!("c{id}"), id))
            .collect();
        let configuration = Configuration {
            voters: (1..=count).collect(),
            members,
            ..Configuration::default()
        };
        let begun = |id| (id, replica(id, configuration.clone(), None));
        let mut group = Group {
            replicas: (1..=count).map(begun).collect(),
            lost: BTreeSet::new(),
            leader: 1,
            shown: String::new(),
        };
        group.lead(1);
        group
    }

    /// A disk doesn't answer from now on.
    pub fn lose(&mut self, id: u64) -> String {
        self.lost.insert(id);
        String::new()
    }

    /// A lost disk answers again, with its old state.
    pub fn come_back(&mut self, id: u64) -> String {
        self.lost.remove(&id);
        String::new()
    }

    pub fn wait(&mut self, seconds: u64) -> String {
        for _ in 0..seconds * SECOND {
            self.tick();
        }
        String::new()
    }

    /// Waits for a leader to be elected, and transfers leadership to `id`.
    pub fn lead(&mut self, id: u64) -> String {
        for _ in 0..60 * SECOND {
            let leads = |(other, replica): &(&u64, &Replica)| {
                !self.lost.contains(other) && replica.status().standing == RaftRole::Leader
            };
            if let Some(leader) = self.replicas.iter().find(leads).map(|(leader, _)| *leader) {
                self.leader = leader;
                if leader == id {
                    return String::new();
                }
                self.leading()
                    .step(Input::TransferLeader { to: Some(id) })
                    .unwrap();
            }
            self.tick();
        }
        "it isn't elected".to_owned()
    }

    /// Starts a learner from a snapshot of the leader's state.
    pub fn begin(&mut self, id: u64) -> String {
        let leader = &self.replicas[&self.leader];
        let configuration = leader.configuration().clone();
        let status = leader.status();
        if !configuration.learners.contains(&id) {
            return "it gets no log".to_owned();
        }
        let snapshot = SnapshotMetadata {
            index: status.commit_index,
            term: status.term,
            configuration: Some(configuration.clone()),
            ..SnapshotMetadata::default()
        };
        self.replicas
            .insert(id, replica(id, configuration, Some(snapshot)));
        self.settle();
        String::new()
    }

    pub fn join(&mut self, name: &str, id: u64, ready: bool) -> String {
        let answer = self.leading().join(&record(name, id), ready);
        self.settle();
        answer.map_or_else(
            |refused| format!("refused: {refused}"),
            |place| format!("{place:?}").to_lowercase(),
        )
    }

    pub fn invite(&mut self, name: &str) -> String {
        self.leading()
            .invite(name)
            .map_or_else(|refused| format!("refused: {refused}"), |()| String::new())
    }

    pub fn remove(&mut self, name: &str) -> String {
        let answer = self.leading().remove(name);
        self.settle();
        answer.map_or_else(|refused| format!("refused: {refused}"), |()| String::new())
    }

    /// The membership as the leader sees it, if it changed.
    pub fn members(&mut self) -> String {
        let known = self.replicas[&self.leader].configuration();
        let parts = [
            ("voters", &known.voters),
            ("before", &known.voters_outgoing),
            ("learners", &known.learners),
            ("removed", &known.removed),
        ];
        let parts = parts.into_iter().filter(|(_, ids)| !ids.is_empty());
        let texts = parts.map(|(what, ids)| {
            let ids: Vec<String> = ids.iter().map(u64::to_string).collect();
            format!("{what} {}", ids.join(" "))
        });
        let shown = texts.collect::<Vec<_>>().join(", ");
        if shown == self.shown {
            return String::new();
        }
        self.shown.clone_from(&shown);
        shown
    }

    fn leading(&mut self) -> &mut Replica {
        self.replicas.get_mut(&self.leader).unwrap()
    }

    fn tick(&mut self) {
        for replica in self.replicas.values_mut() {
            replica.step(Input::Tick).unwrap();
        }
        self.settle();
    }

    /// Disks write and messages arrive until there is nothing more.
    fn settle(&mut self) {
        loop {
            let mut messages: Vec<PeerMessage> = Vec::new();
            for replica in self.replicas.values_mut() {
                while let Some(outputs) = replica.outputs() {
                    if let Some(write) = outputs.write {
                        replica
                            .step(Input::Persisted {
                                number: write.number,
                            })
                            .unwrap();
                    }
                    if let Some(last) = outputs.committed.last() {
                        replica.step(Input::Applied { index: last.index }).unwrap();
                    }
                    assert!(outputs.send_snapshot.is_empty(), "the log has everything");
                    messages.extend(outputs.messages);
                }
            }
            if messages.is_empty() {
                return;
            }
            for message in messages
                .into_iter()
                .filter(|one| !self.lost.contains(&one.from) && !self.lost.contains(&one.to))
            {
                if let Some(replica) = self.replicas.get_mut(&message.to) {
                    // Messages of removed members are refused, as expected.
                    let _ = replica.step(Input::Message(message));
                }
            }
        }
    }
}

fn record(name: &str, id: u64) -> Member {
    Member {
        id,
        name: name.to_owned(),
        ..Member::default()
    }
}

fn replica(id: u64, configuration: Configuration, snapshot: Option<SnapshotMetadata>) -> Replica {
    let settings = Settings {
        election: Election::Fast,
        replace_after: 5 * SECOND,
        ..Settings::new(id, id, 1)
    };
    let (index, term) = snapshot
        .as_ref()
        .map_or((0, 0), |snapshot| (snapshot.index, snapshot.term));
    let hard_state = HardState {
        term: term.max(1),
        vote: 0,
        commit: index,
    };
    let entries = Vec::new();
    Replica::new(
        settings,
        Recovered {
            hard_state,
            configuration,
            snapshot,
            base_index: index,
            base_term: term,
            entries,
        },
    )
    .unwrap()
}
