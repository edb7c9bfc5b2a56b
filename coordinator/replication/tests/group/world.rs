//! Three members, a network that loses and delays, and what must hold whatever happens.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use rand_xoshiro::{
    SplitMix64,
    rand_core::{Rng, SeedableRng},
};
use replication::{Crash, Input, JoinState, MembershipError, Outputs, PeerMessage, Proposal};

use crate::{
    member::{Member, Plant, State},
    sick_disks::Speed,
};

const MEMBERS: u64 = 3;
/// The interval between a non-voter's requests to join, in virtual milliseconds.
const JOIN_INTERVAL_MS: u64 = 100;
/// The tick interval, in virtual milliseconds.
const TICK: u64 = 50;
/// Values from here on are proposed to what is left of a group that began anew.
pub const FORMER_VALUES: u64 = 1 << 32;
const APPEND_RESPONSE: u32 = 4;

/// SplitMix64.
pub struct SeededRng(SplitMix64);

impl SeededRng {
    fn next(&mut self) -> u64 {
        self.0.next_u64()
    }

    fn below(&mut self, bound: u64) -> u64 {
        self.next() % bound
    }

    fn one_in(&mut self, bound: u64) -> bool {
        self.below(bound) == 0
    }
}

enum Packet {
    Message(PeerMessage),
    Snapshot(PeerMessage, Vec<u8>),
}

#[derive(Default, Debug, PartialEq, Eq)]
pub struct Figures {
    pub acked: u64,
    pub crashes: u64,
    pub terms: u64,
    pub installs: u64,
    pub reads: u64,
    /// Disks that were replaced.
    pub replaced: u64,
    /// Joins refused because a live member had the name.
    pub in_use: u64,
    /// Joins refused because the disk had been removed.
    pub removed: u64,
    pub history: u64,
}

pub struct World {
    pub dice: SeededRng,
    now: u64,
    pub plant: Plant,
    seed: u64,
    pub faults: bool,
    pub members: Vec<Member>,
    /// Messages in flight, in order per pair; a broken connection loses all of its messages.
    wires: BTreeMap<(u64, u64), VecDeque<(u64, Packet)>>,
    pub cut: BTreeSet<(u64, u64)>,
    /// The disks that are slower than usual.
    pub speeds: BTreeMap<u64, Speed>,
    /// The members that report nothing about their disks, like 0.5.0.
    pub old_releases: BTreeSet<u64>,
    leaders: BTreeMap<u64, u64>,
    committed: BTreeMap<u64, (u64, Bytes)>,
    pub acked: BTreeMap<u64, u64>,
    highest_acked: u64,
    dropped: BTreeSet<u64>,
    /// Pending reads by context: the highest index acknowledged when the read began, and the member that was asked.
    reads: BTreeMap<u64, (u64, u64)>,
    pub next_value: u64,
    /// The first value that was proposed after the last change of members was committed.
    after_change: u64,
    next_id: u64,
    /// Messages to disks that aren't in this world, with the name that their sender knows them by.
    pub strays: Vec<(String, PeerMessage)>,
    pub figures: Figures,
}

impl World {
    pub fn new(seed: u64, plant: Plant) -> World {
        let mut world = World {
            dice: SeededRng(SplitMix64::seed_from_u64(seed)),
            now: 0,
            plant,
            seed,
            faults: true,
            members: (1..=MEMBERS).map(|id| Member::new(id, MEMBERS)).collect(),
            wires: BTreeMap::new(),
            cut: BTreeSet::new(),
            speeds: BTreeMap::new(),
            old_releases: BTreeSet::new(),
            leaders: BTreeMap::new(),
            committed: BTreeMap::new(),
            acked: BTreeMap::new(),
            highest_acked: 0,
            dropped: BTreeSet::new(),
            reads: BTreeMap::new(),
            next_value: 1,
            after_change: 0,
            next_id: MEMBERS + 1,
            strays: Vec::new(),
            figures: Figures::default(),
        };
        for id in 1..=MEMBERS {
            world.start(id);
        }
        world
    }

    pub fn run(&mut self, milliseconds: u64) {
        let end = self.now + milliseconds;
        while self.now < end {
            self.now += 1;
            if self.faults {
                self.misfortune();
            }
            self.ask();
            for id in self.ids() {
                if self.now.is_multiple_of(JOIN_INTERVAL_MS) {
                    self.join(id);
                }
                self.pass_time(id);
                self.deliver(id);
                self.drain(id);
            }
        }
    }

    /// Heals all faults, and checks that a leader is found, all members catch up, and no acknowledged value is lost.
    pub fn heal_and_check(&mut self) {
        self.faults = false;
        // The planted bug is switched off too: only the damage done so far is checked.
        self.plant = Plant::None;
        self.speeds.clear();
        self.cut.clear();
        let ghosts: Vec<_> = self
            .members
            .iter()
            .filter(|member| member.is_ghost)
            .map(Member::record)
            .collect();
        for ghost in &ghosts {
            self.crash(ghost.id, Crash::Process);
        }
        self.members.retain(|member| !member.is_ghost);
        for id in self.ids() {
            if self.member(id).running.is_none() && self.member(id).has_joined() {
                self.start(id);
            }
        }
        self.run(10_000);
        assert!(self.is_whole(), "a disk that was replaced has no vote");
        let acked_before = self.acked.len();
        self.run(3_000);
        assert!(
            self.acked.len() > acked_before,
            "nothing is acknowledged though all is healed"
        );
        self.next_value = u64::MAX;
        self.run(3_000);
        let states: Vec<&State> = self
            .members
            .iter()
            .map(|member| &member.running.as_ref().unwrap().state)
            .collect();
        assert!(
            states.iter().all(|state| **state == *states[0]),
            "states differ after healing"
        );
        for (value, index) in &self.acked {
            assert_eq!(
                states[0].values.get(value),
                Some(index),
                "acknowledged value {value} is lost"
            );
        }
        for value in &self.dropped {
            assert!(
                !states[0].values.contains_key(value),
                "dropped value {value} was committed"
            );
        }
        assert!(
            self.reads.is_empty(),
            "reads {:?} got no answer",
            self.reads
        );
        for ghost in &ghosts {
            let replica = &mut self.members[0].running.as_mut().unwrap().replica;
            let refusal = MembershipError::Removed { id: ghost.id };
            assert_eq!(replica.join(ghost, true), Err(refusal));
            self.figures.removed += 1;
        }
        self.figures.acked = self.acked.len() as u64;
        self.figures.terms = self.leaders.len() as u64;
    }

    /// All disks are lost for good but one, wherever the group is at that moment. Another group begins with what that one has,
    /// and awaits others under the names of the lost. Whatever this disk had counts as promised from now on.
    ///
    /// Returns the lost members, running again as a world of their own: they were only believed to be gone.
    pub fn recover_from_one_disk(&mut self) -> World {
        let seed = self.dice.next();
        self.ids()
            .into_iter()
            .for_each(|id| self.crash(id, Crash::Power { seed }));
        let survivor = self
            .members
            .iter()
            .position(|member| !member.is_ghost && member.has_joined())
            .unwrap();
        let mut survivor = self.members.remove(survivor);
        let state = survivor.rest();
        let lost = self
            .members
            .iter()
            .filter(|member| !member.is_ghost)
            .map(|member| member.name.clone());
        let awaited: Vec<(u64, String)> = (self.next_id..).step_by(2).zip(lost).collect();
        let newcomers = awaited.iter().map(|(id, name)| Member::empty(id + 1, name));
        let first = if self.plant == Plant::IdKept {
            survivor.id
        } else {
            self.next_id + 100
        };
        let members = std::mem::take(&mut self.members);
        let now = self.now;
        let next_value = self.next_value + FORMER_VALUES;
        let mut former = World {
            members,
            now,
            next_value,
            faults: false,
            ..World::new(self.seed, Plant::None)
        };
        for id in former.ids() {
            if former.member(id).has_joined() {
                former.start(id);
            }
        }
        self.members = newcomers
            .chain([Member::recovered_from(
                first,
                &survivor.name,
                &awaited,
                &state,
            )])
            .collect();
        self.next_id += 101;
        self.strays.clear();
        (self.wires, self.cut, self.reads) = Default::default();
        (self.leaders, self.committed, self.dropped) = Default::default();
        (self.acked, self.highest_acked) = (state.values, state.applied);
        self.start(first);
        former
    }

    pub fn member(&mut self, id: u64) -> &mut Member {
        self.members
            .iter_mut()
            .find(|member| member.id == id)
            .expect("it has not been forgotten")
    }

    pub fn ids(&self) -> Vec<u64> {
        self.members.iter().map(|member| member.id).collect()
    }

    pub fn any(&mut self) -> u64 {
        let count = self.members.len() as u64;
        self.members[self.dice.below(count) as usize].id
    }

    /// Whether some leader has applied a configuration whose voters are exactly the members that weren't replaced.
    fn is_whole(&self) -> bool {
        let voters: Vec<u64> = self
            .members
            .iter()
            .filter(|member| !member.is_ghost)
            .map(|member| member.id)
            .collect();
        self.members
            .iter()
            .filter_map(|member| member.running.as_ref())
            .any(|running| {
                let members = running.replica.configuration();
                running.replica.status().standing == replication::RaftRole::Leader
                    && members.voters.iter().collect::<BTreeSet<_>>() == voters.iter().collect()
                    && members.voters_outgoing.is_empty()
            })
    }

    /// The disk of a member is lost, or the machine is only out of reach and comes back when nobody expects it.
    pub fn replace(&mut self, id: u64, comes_back: bool) {
        // The caller has made sure that any earlier replacement is complete.
        self.figures.replaced += 1;
        let name = self.member(id).name.clone();
        if comes_back {
            self.member(id).is_ghost = true;
            for other in self.ids() {
                self.cut.extend([(id, other), (other, id)]);
            }
        } else {
            self.crash(id, Crash::Process);
            self.members.retain(|member| member.id != id);
        }
        self.members.push(Member::empty(self.next_id, &name));
        self.next_id += 1;
    }

    /// Lets a non-voter ask the leader to join, and starts it from a snapshot once it is a learner.
    fn join(&mut self, id: u64) {
        let member = self.member(id);
        let record = member.record();
        let has_joined = member.has_joined();
        let votes =
            |running: &crate::member::Running| running.replica.configuration().voters.contains(&id);
        if (has_joined && member.running.is_none()) || member.running.as_ref().is_some_and(votes) {
            return;
        }
        for other in self.ids().into_iter().filter(|other| *other != id) {
            let lost = self.cut.contains(&(id, other)) || (self.faults && self.dice.one_in(10));
            let Some(running) = self.member(other).running.as_mut().filter(|_| !lost) else {
                continue;
            };
            let answer = running.replica.join(&record, has_joined);
            let seed = self.seed;
            match answer {
                Ok(JoinState::Learner) if !has_joined => {
                    let running = self.member(other).running.as_mut().unwrap();
                    match running.snapshot_for(id) {
                        Some((metadata, content)) => {
                            self.member(id).join(&metadata, &content);
                            self.start(id);
                            return;
                        }
                        None => running.snapshot(),
                    }
                }
                Ok(JoinState::Asked | JoinState::Learner | JoinState::Voter) => {}
                Err(MembershipError::NameInUse { .. }) => self.figures.in_use += 1,
                Err(MembershipError::Removed { .. }) => {
                    assert!(
                        self.member(id).is_ghost,
                        "seed {seed}: {id} was removed, and another has its name"
                    );
                    self.figures.removed += 1;
                }
                Err(MembershipError::NotLeading | MembershipError::Busy) => {}
                Err(refused) => panic!("seed {seed}: {refused}"),
            }
        }
    }

    pub fn start(&mut self, id: u64) {
        let seed = self.seed;
        let plant = self.plant;
        let now = self.now;
        let member = self.member(id);
        if member.is_condemned {
            return;
        }
        member.start(seed, plant);
        member.running.as_mut().unwrap().last_tick = now;
    }

    fn misfortune(&mut self) {
        let id = self.any();
        // As for `cluster status`, a replacement is over once an entry behind it is committed.
        let is_over = self
            .acked
            .last_key_value()
            .is_some_and(|(value, _)| *value >= self.after_change);
        if self.dice.one_in(6_000) && is_over && !self.member(id).is_ghost && self.is_whole() {
            let comes_back = self.dice.one_in(3);
            return self.replace(id, comes_back);
        }
        if self.dice.one_in(4_000) {
            let crash = match self.dice.below(2) {
                0 => Crash::Process,
                _ => Crash::Power {
                    seed: self.dice.next(),
                },
            };
            self.crash(id, crash);
        }
        if self.dice.one_in(30_000) {
            let seed = self.dice.next();
            self.ids()
                .into_iter()
                .for_each(|id| self.crash(id, Crash::Power { seed }));
        }
        if self.member(id).running.is_none()
            && self.member(id).has_joined()
            && self.dice.one_in(300)
        {
            // Power may fail also between two starts: what the first one read back must be on the disk.
            self.start(id);
            if self.dice.one_in(3) {
                (0..5).for_each(|_| self.drain(id));
            }
        }
        if self.member(id).running.is_none() && self.dice.one_in(1_000) {
            let seed = self.dice.next();
            self.member(id).lose_power(seed);
        }
        if self.dice.one_in(3_000) {
            let other = self.any();
            self.cut.insert((id, other));
            if self.dice.one_in(2) {
                self.cut.insert((other, id));
            }
        }
        if self.dice.one_in(2_000) {
            self.cut.clear();
        }
        if self.dice.one_in(2_000) {
            self.wires.retain(|(from, _), _| *from != id);
        }
        if self.dice.one_in(5_000)
            && let Some(running) = &mut self.member(id).running
        {
            running.step(Input::TransferLeader { to: None });
        }
    }

    pub fn crash(&mut self, id: u64, crash: Crash) {
        if self.member(id).running.is_some() {
            self.figures.crashes += 1;
        }
        self.member(id).crash(crash);
        self.wires.retain(|(from, to), _| *from != id && *to != id);
        self.reads.retain(|_, (_, asked)| *asked != id);
    }

    /// Simulates clients, which propose and read at any member.
    fn ask(&mut self) {
        let id = self.any();
        if self.next_value < u64::MAX && self.dice.one_in(5) {
            let count = 1 + self.dice.below(4);
            let first = self.next_value;
            self.next_value += count;
            let size = 8 + self.dice.below(100) as usize;
            if let Some(running) = &mut self.member(id).running {
                for value in first..first + count {
                    let mut data = value.to_le_bytes().to_vec();
                    data.resize(size, 7);
                    running.step(Input::Propose(Proposal {
                        id: value,
                        data: data.into(),
                    }));
                }
            }
        }
        if self.next_value < u64::MAX && self.dice.one_in(20) {
            let context = self.now;
            let least = self.highest_acked;
            if let Some(running) = &mut self.member(id).running {
                running.step(Input::Read { context });
                self.reads.insert(context, (least, id));
            }
        }
    }

    fn pass_time(&mut self, id: u64) {
        let now = self.now;
        let plant = self.plant;
        let slow = self.faults && self.dice.one_in(50);
        let speed = self.speeds.get(&id).copied();
        let sync_time = match speed {
            Some(Speed::Slow { mean_ms }) => mean_ms / 2 + self.dice.below(mean_ms),
            Some(Speed::Hung) | None => 1 + self.dice.below(if slow { 400 } else { 8 }),
        };
        let snapshot = self.dice.one_in(1_500);
        let Some(running) = &mut self.member(id).running else {
            return;
        };
        if now - running.last_tick >= TICK {
            running.last_tick = now;
            running.step(Input::Tick);
        }
        if speed != Some(Speed::Hung) && running.syncing.is_some_and(|(done, ..)| done <= now) {
            running.end_sync();
        }
        if running.syncing.is_none() && !running.queue.is_empty() {
            running.begin_sync(now + sync_time, plant);
        }
        if snapshot && running.state.applied > 0 {
            running.snapshot();
        }
    }

    fn deliver(&mut self, to: u64) {
        for from in self.ids() {
            let now = self.now;
            let Some(wire) = self.wires.get_mut(&(from, to)) else {
                continue;
            };
            let mut arrived = Vec::new();
            while wire.front().is_some_and(|(at, _)| *at <= now) {
                arrived.extend(wire.pop_front().map(|(_, parcel)| parcel));
            }
            for parcel in arrived {
                let lost = self.cut.contains(&(from, to)) || (self.faults && self.dice.one_in(50));
                let repeated = self.faults && self.dice.one_in(50);
                self.arrive(from, to, parcel, lost, repeated);
            }
        }
    }

    fn arrive(&mut self, from: u64, to: u64, parcel: Packet, lost: bool, repeated: bool) {
        if let Packet::Message(message) = &parcel {
            self.mistake(from, to, message, lost);
        }
        let receiver = self.member(to).running.as_mut().filter(|_| !lost);
        let delivered = receiver.is_some();
        match (parcel, receiver) {
            (Packet::Message(message), Some(running)) => {
                for _ in 0..1 + u64::from(repeated) {
                    running.hear(message.clone());
                }
            }
            (Packet::Snapshot(message, content), Some(running)) => {
                running.receive_snapshot(message.snapshot.as_ref().unwrap(), &content);
                // A snapshot is refused while another is being installed, which serves as well.
                let _ = running.replica.step(Input::Message(message));
                self.report(
                    from,
                    Input::SnapshotReport {
                        to,
                        delivered: true,
                    },
                );
            }
            (Packet::Message(message), None) => {
                if message.kind != APPEND_RESPONSE {
                    self.report(from, Input::Unreachable { to });
                }
            }
            (Packet::Snapshot(..), None) => {
                self.report(from, Input::SnapshotReport { to, delivered })
            }
        }
    }

    fn report(&mut self, id: u64, input: Input) {
        let member = self.members.iter_mut().find(|member| member.id == id);
        if let Some(running) = member.and_then(|member| member.running.as_mut()) {
            running.step(input);
        }
    }

    fn drain(&mut self, id: u64) {
        while let Some(running) = &mut self.member(id).running
            && let Some(mut outputs) = running.replica.outputs()
        {
            if let Some(role) = outputs.role
                && role.leading
            {
                let leader = *self.leaders.entry(role.term).or_insert(id);
                assert_eq!(leader, id, "term {} has two leaders", role.term);
            }
            self.check(id, &outputs);
            self.figures.installs += u64::from(outputs.install.is_some());
            let running = self.member(id).running.as_mut().unwrap();
            let snapshots: Vec<Packet> = outputs
                .send_snapshot
                .drain(..)
                .map(|message| {
                    let content = running
                        .snapshots
                        .load(message.snapshot.as_ref().unwrap())
                        .unwrap();
                    Packet::Snapshot(message, content)
                })
                .collect();
            running.take(&mut outputs);
            if outputs.want_snapshot && running.state.applied > 0 {
                running.snapshot();
            }
            self.send(
                id,
                outputs
                    .messages
                    .into_iter()
                    .map(Packet::Message)
                    .chain(snapshots)
                    .collect(),
            );
        }
    }

    fn check(&mut self, id: u64, outputs: &Outputs) {
        for committed in &outputs.committed {
            if committed.members.is_some() && !self.committed.contains_key(&committed.index) {
                self.after_change = self.next_value;
            }
            let entry = (committed.term, committed.data.clone());
            let known = self
                .committed
                .entry(committed.index)
                .or_insert_with(|| entry.clone());
            assert_eq!(*known, entry, "committed entry {} changed", committed.index);
            if let Some(value) = committed.proposal {
                self.acked.insert(value, committed.index);
                self.highest_acked = self.highest_acked.max(committed.index);
            }
            self.figures.history = self
                .figures
                .history
                .wrapping_mul(31)
                .wrapping_add(self.now ^ committed.index);
        }
        for read in &outputs.reads {
            let (least, asked) = self
                .reads
                .remove(&read.context)
                .expect("a read is answered once");
            assert_eq!(asked, id);
            assert!(
                read.index >= least,
                "a read at {} misses what was acknowledged at {least}",
                read.index
            );
            self.figures.reads += 1;
        }
        for context in &outputs.lost_reads {
            self.reads.remove(context).expect("a read is answered once");
        }
        self.dropped.extend(&outputs.dropped);
    }

    fn send(&mut self, from: u64, parcels: Vec<Packet>) {
        for mut parcel in parcels {
            let (Packet::Message(message) | Packet::Snapshot(message, _)) = &mut parcel;
            if self.old_releases.contains(&from) {
                message.disk = None;
            }
            let to = message.to;
            if self.members.iter().all(|member| member.id != to) {
                let known = &self
                    .member(from)
                    .running
                    .as_ref()
                    .unwrap()
                    .replica
                    .configuration()
                    .members;
                let name = known
                    .iter()
                    .find(|member| member.id == to)
                    .map(|member| member.name.clone());
                self.strays.extend(name.map(|name| (name, message.clone())));
            }
            let slow = self.faults && self.dice.one_in(100);
            let delay = 1 + self.dice.below(if slow { 300 } else { 5 });
            let now = self.now;
            let wire = self.wires.entry((from, to)).or_default();
            let at = wire.back().map_or(0, |(at, _)| *at).max(now + delay);
            wire.push_back((at, parcel));
        }
    }
}
