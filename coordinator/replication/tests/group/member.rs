//! One member: a replica, its log, its snapshots, and a state machine that remembers what it applied.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use proto::v1;
use replication::{
    Compaction, Configuration, Crash, Election, Input, Log, LogSettings, MemoryLog,
    MemorySnapshots, MemoryVolume, Outputs, Owner, PeerMessage, PeerMessageError, Recovered,
    Replica, Settings, SnapshotMetadata, Snapshots, Trailing, Write, recover,
};

/// Segments are small, so that logs rotate and compact all the time.
const SEGMENT_BYTES: u64 = 4096;
const TRAILING: Trailing = Trailing {
    entries: 30,
    bytes: 1 << 20,
};

/// Bugs that the checks have to find.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Plant {
    None,
    AckBeforeSync,
    NoSyncAtStart,
    /// A learner's messages count as those of the voter that it is to replace.
    LearnerCounts,
    /// A removed disk's messages count as those of its replacement.
    GhostCounts,
    /// A member that restarts in a joint configuration forgets the outgoing voters.
    JointForgotten,
    /// The disk with which a group begins anew keeps the id that it had.
    IdKept,
}

pub enum Work {
    Write(Write),
    Compact(Compaction),
}

pub struct Member {
    pub id: u64,
    /// The member's name.
    pub name: String,
    pub running: Option<Running>,
    /// Log and snapshots; absent while the member runs, and before it has joined.
    disk: Option<(MemoryVolume, MemoryVolume)>,
    /// Another disk has taken this member's name.
    pub is_ghost: bool,
    /// The member has applied its own removal, and never starts again.
    pub is_condemned: bool,
    starts: u64,
}

pub struct Running {
    pub replica: Replica,
    pub log: MemoryLog,
    pub snapshots: MemorySnapshots,
    pub queue: VecDeque<Work>,
    /// The write in progress: when it completes, its number, and whether it must be synced.
    pub syncing: Option<(u64, Option<u64>, bool)>,
    pub state: State,
    /// The configurations, by the log index at which each took effect.
    configurations: BTreeMap<u64, Configuration>,
    pub last_tick: u64,
}

/// Values in the order of their indexes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct State {
    pub applied: u64,
    pub applied_term: u64,
    pub values: BTreeMap<u64, u64>,
}

impl State {
    pub fn apply(&mut self, index: u64, term: u64, data: &[u8]) {
        assert_eq!(
            index,
            self.applied + 1,
            "committed entries come without gap"
        );
        self.applied = index;
        self.applied_term = term;
        if !data.is_empty() {
            let value = u64::from_le_bytes(data[..8].try_into().unwrap());
            assert_eq!(
                self.values.insert(value, index),
                None,
                "value {value} was committed twice"
            );
        }
    }

    pub fn encode(&self) -> Vec<u8> {
        let pairs = self
            .values
            .iter()
            .flat_map(|(value, index)| [*value, *index]);
        [self.applied, self.applied_term]
            .into_iter()
            .chain(pairs)
            .flat_map(u64::to_le_bytes)
            .collect()
    }

    fn decode(bytes: &[u8]) -> State {
        let mut numbers = bytes
            .chunks_exact(8)
            .map(|number| u64::from_le_bytes(number.try_into().unwrap()));
        let applied = numbers.next().unwrap();
        let applied_term = numbers.next().unwrap();
        let numbers: Vec<u64> = numbers.collect();
        let values = numbers
            .chunks_exact(2)
            .map(|pair| (pair[0], pair[1]))
            .collect();
        State {
            applied,
            applied_term,
            values,
        }
    }
}

fn record(id: u64, name: &str) -> v1::Member {
    v1::Member {
        id,
        name: name.to_owned(),
        ..v1::Member::default()
    }
}

fn members(count: u64) -> Configuration {
    let members = (1..=count)
        .map(|id| record(id, &format!("c{id}")))
        .collect();
    Configuration {
        voters: (1..=count).collect(),
        members,
        ..Configuration::default()
    }
}

fn owner(id: u64) -> Owner {
    Owner {
        cluster_id: "grid".to_owned(),
        member_id: id,
    }
}

impl Member {
    pub fn new(id: u64, count: u64) -> Member {
        let log = Log::create(MemoryVolume::new(), &owner(id), &members(count)).unwrap();
        let disk = Some((log, MemoryVolume::new()));
        Member {
            id,
            name: format!("c{id}"),
            running: None,
            disk,
            is_ghost: false,
            is_condemned: false,
            starts: 0,
        }
    }

    /// A member with an empty disk, under a name that others may know.
    pub fn empty(id: u64, name: &str) -> Member {
        Member {
            id,
            name: name.to_owned(),
            running: None,
            disk: None,
            is_ghost: false,
            is_condemned: false,
            starts: 0,
        }
    }

    /// The founder of a new group, which begins with a state and awaits members under these names.
    pub fn recovered_from(id: u64, name: &str, awaited: &[(u64, String)], state: &State) -> Member {
        let others = awaited.iter().map(|(id, name)| record(*id, name));
        let members = [record(id, name)].into_iter().chain(others).collect();
        let configuration = Configuration {
            voters: vec![id],
            members,
            ..Configuration::default()
        };
        let mut snapshots = Snapshots::open(MemoryVolume::new()).unwrap();
        let index = state.applied;
        let term = state.applied_term;
        let snapshot = snapshots
            .store(index, term, &configuration, [state.encode()])
            .unwrap();
        let log = Log::create_behind(MemoryVolume::new(), &owner(id), &snapshot).unwrap();
        Member {
            disk: Some((log, snapshots.into_volume())),
            ..Member::empty(id, name)
        }
    }

    /// The state after all entries on this member's disk, committed or not.
    pub fn rest(&mut self) -> State {
        let (log, snapshots) = self.disk.take().unwrap();
        let (_, contents) = Log::open(
            log,
            &owner(self.id),
            LogSettings {
                segment_bytes: SEGMENT_BYTES,
            },
        )
        .unwrap();
        let mut snapshots = Snapshots::open(snapshots).unwrap();
        let recovered = recover(contents, &mut snapshots).unwrap();
        let mut state = match &recovered.snapshot {
            Some(metadata) => State::decode(&snapshots.load(metadata).unwrap()),
            None => State::default(),
        };
        let behind = state.applied;
        for entry in recovered
            .entries
            .iter()
            .filter(|entry| entry.index > behind)
        {
            let data: &[u8] = if entry.kind == 0 { &entry.data } else { &[] };
            state.apply(entry.index, entry.term, data);
        }
        state
    }

    pub fn has_joined(&self) -> bool {
        self.running.is_some() || self.disk.is_some()
    }

    pub fn record(&self) -> v1::Member {
        record(self.id, &self.name)
    }

    /// Begins behind a snapshot of the leader's that counts it as a member.
    pub fn join(&mut self, announced: &SnapshotMetadata, content: &[u8]) {
        let mut snapshots = Snapshots::open(MemoryVolume::new()).unwrap();
        receive(&mut snapshots, announced, content);
        let log = Log::create_behind(MemoryVolume::new(), &owner(self.id), announced).unwrap();
        self.disk = Some((log, snapshots.into_volume()));
    }

    /// Starts the member from its disk; panics if recovery fails.
    pub fn start(&mut self, seed: u64, plant: Plant) {
        let (mut log_volume, mut snapshot_volume) = self.disk.take().unwrap();
        self.starts += 1;
        let lies = plant == Plant::NoSyncAtStart;
        log_volume.set_sync_lies(lies);
        snapshot_volume.set_sync_lies(lies);
        let settings = LogSettings {
            segment_bytes: SEGMENT_BYTES,
        };
        let (mut log, contents) = Log::open(log_volume, &owner(self.id), settings).unwrap();
        let mut snapshots = Snapshots::open(snapshot_volume).unwrap();
        log.volume_mut().set_sync_lies(false);
        snapshots.volume_mut().set_sync_lies(false);
        let mut recovered: Recovered = recover(contents, &mut snapshots).unwrap();
        if plant == Plant::JointForgotten {
            recovered.configuration.voters_outgoing.clear();
        }
        let state = match &recovered.snapshot {
            Some(metadata) => State::decode(&snapshots.load(metadata).unwrap()),
            None => State::default(),
        };
        let mut settings = Settings::new(self.id, seed ^ self.id, self.starts);
        settings.election = Election::Fast;
        settings.trailing = TRAILING;
        settings.replace_after = Election::Fast.replace_ticks();
        let configurations = [(state.applied, recovered.configuration.clone())].into();
        let replica = Replica::new(settings, recovered).unwrap();
        let queue = VecDeque::new();
        self.running = Some(Running {
            replica,
            log,
            snapshots,
            queue,
            syncing: None,
            state,
            configurations,
            last_tick: 0,
        });
    }

    pub fn crash(&mut self, crash: Crash) {
        let Some(running) = self.running.take() else {
            return;
        };
        self.is_condemned = running.replica.configuration().removed.contains(&self.id);
        let mut log = running.log.into_volume();
        let mut snapshots = running.snapshots.into_volume();
        log.crash(crash);
        snapshots.crash(crash);
        self.disk = Some((log, snapshots));
    }

    /// The power of a stopped machine fails too.
    pub fn lose_power(&mut self, seed: u64) {
        if let Some((log, snapshots)) = &mut self.disk {
            log.crash(Crash::Power { seed });
            snapshots.crash(Crash::Power { seed });
        }
    }
}

impl Running {
    pub fn step(&mut self, input: Input) {
        self.replica
            .step(input)
            .expect("no message of a healthy peer is refused");
    }

    /// Delivers a peer's message. A refused sender is tolerated: it may not know yet that it was removed.
    pub fn hear(&mut self, message: PeerMessage) {
        let term = message.term;
        match self.replica.step(Input::Message(message)) {
            Ok(()) | Err(PeerMessageError::Sender { .. }) => {}
            // A slow disk's vote may arrive during the next campaign.
            Err(PeerMessageError::Untimely { .. }) if term < self.replica.status().term => {}
            Err(refused) => panic!("no message of a healthy peer is refused: {refused}"),
        }
    }

    /// Handles outputs as the driver does, except for sending: applies entries, and queues writes for the log.
    pub fn take(&mut self, outputs: &mut Outputs) {
        self.queue.extend(outputs.write.take().map(Work::Write));
        self.queue.extend(outputs.compact.take().map(Work::Compact));
        if let Some(metadata) = outputs.install.take() {
            self.state = State::decode(&self.snapshots.load(&metadata).unwrap());
            assert_eq!(self.state.applied, metadata.index);
            self.configurations =
                [(metadata.index, metadata.configuration.clone().unwrap())].into();
            self.step(Input::Installed { metadata });
        }
        for committed in &outputs.committed {
            self.state
                .apply(committed.index, committed.term, &committed.data);
            if let Some(members) = &committed.members {
                self.configurations
                    .insert(committed.index, (**members).clone());
            }
        }
        if let Some(last) = outputs.committed.last() {
            self.step(Input::Applied { index: last.index });
        }
    }

    pub fn snapshot(&mut self) {
        let chunks = [Bytes::from(self.state.encode())];
        let applied = self.state.applied;
        let term = self.state.applied_term;
        let (_, members) = self.configurations.range(..=applied).next_back().unwrap();
        let metadata = self
            .snapshots
            .store(applied, term, members, chunks)
            .unwrap();
        self.step(Input::SnapshotStored { metadata });
    }

    /// The leader's file, stored before its message is stepped.
    pub fn receive_snapshot(&mut self, announced: &SnapshotMetadata, content: &[u8]) {
        receive(&mut self.snapshots, announced, content);
    }

    /// The newest snapshot that counts a disk as a member's.
    pub fn snapshot_for(&mut self, id: u64) -> Option<(SnapshotMetadata, Vec<u8>)> {
        let counts = |metadata: &&SnapshotMetadata| {
            metadata
                .configuration
                .as_ref()
                .unwrap()
                .learners
                .contains(&id)
        };
        let metadata = self.snapshots.list().iter().rfind(counts)?.clone();
        let content = self.snapshots.load(&metadata).unwrap();
        Some((metadata, content))
    }

    /// Hands all waiting writes to the log; they complete at time `done`.
    pub fn begin_sync(&mut self, done: u64, plant: Plant) {
        let mut number = None;
        let mut must_sync = false;
        while let Some(Work::Write(write)) = self.queue.front() {
            self.log.append(write).unwrap();
            number = Some(write.number);
            must_sync |= write.must_sync;
            self.queue.pop_front();
        }
        self.syncing = Some((done, number, must_sync));
        if plant == Plant::AckBeforeSync
            && let Some(number) = number
        {
            self.step(Input::Persisted { number });
        }
    }

    pub fn end_sync(&mut self) {
        let Some((_, number, must_sync)) = self.syncing.take() else {
            return;
        };
        if must_sync {
            self.log.sync().unwrap();
        }
        if let Some(number) = number {
            self.step(Input::Persisted { number });
        }
        if let Some(Work::Compact(_)) = self.queue.front()
            && let Some(Work::Compact(compaction)) = self.queue.pop_front()
        {
            self.log.compact(&compaction).unwrap();
            self.snapshots.prune(compaction.snapshot.index).unwrap();
        }
        if self.queue.is_empty() {
            self.log.idle().unwrap();
        }
    }
}

fn receive(snapshots: &mut MemorySnapshots, announced: &SnapshotMetadata, content: &[u8]) {
    let mut incoming = snapshots.receive(announced).unwrap();
    for chunk in content.chunks(100) {
        snapshots.write(&mut incoming, chunk).unwrap();
    }
    snapshots.finish(incoming).unwrap();
}
