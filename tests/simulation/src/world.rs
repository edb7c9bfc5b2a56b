//! The world: one queue of events, and what each does.

mod calls;
mod clients;
mod defects;
mod disks;
mod extras;
mod fleet;
mod gpus;
mod history;
mod members;
mod parking;
mod pauses;
mod restarts;
mod script;
mod sick_disks;
mod spending;
mod stalls;
mod unhealthy;
mod watch;
mod workers;

use std::collections::{BTreeMap, BTreeSet};

use coordinator_core::{CallId, Input};
use proto::internal::{MemberReport, PeerMessage};
use proto::v1::AttemptKey;
use scheduler::State;
use worker_core::{Key, keeper::Table};

pub(crate) use self::{
    defects::{AT_ONCE_US, Defect, DefectScope},
    disks::Renewal,
    history::SegmentEvent,
    script::Stopped,
    spending::{PRICE, UNIT_NANOS},
};
use self::{pauses::PausedWaits, script::LeaderKills, sick_disks::SickDisks, watch::Watch};
use crate::{
    call::{Calls, Origin, ToCaller, ToLeader},
    client::{Client, Known},
    crowding::{self, Crowding},
    features,
    figures::Figures,
    member::{Member, wall},
    network::{Network, Node},
    oracle::{Oracle, Violation},
    plant::Plant,
    random::Random,
    store::Store,
    worker::Worker,
    workload::{Faults, Workload},
};

const TICK_US: u64 = 50_000;
/// Faults happen for so long.
const FAULTS_US: u64 = 90_000_000;
/// With schedules they last longer, so that three slots fall among them.
const LONGER_FAULTS_US: u64 = 170_000_000;
/// The zones of the workers of multi-node jobs, by number.
const ZONES: [&str; 4] = ["a", "a", "a", "b"];
/// All work has to drain within so long after the last fault.
const DRAIN_US: u64 = 400_000_000;

/// The result of one seed.
#[derive(Debug)]
pub struct Run {
    /// The first invariant that broke.
    pub violation: Option<Violation>,
    /// The run's statistics.
    pub figures: Figures,
    /// A hash of everything that happened, in order.
    pub history: [u8; 32],
}

/// A scheduled event of the simulation.
#[derive(Debug)]
pub(crate) enum Event {
    MemberTick {
        member: usize,
        boot: u64,
    },
    Synced {
        member: usize,
        boot: u64,
    },
    Stored {
        member: usize,
        boot: u64,
        index: u64,
        term: u64,
        state: Box<State>,
    },
    Peer {
        to: usize,
        message: PeerMessage,
    },
    SnapshotArrives {
        from: usize,
        boot: u64,
        message: PeerMessage,
        content: Vec<u8>,
    },
    SnapshotReport {
        member: usize,
        boot: u64,
        to: u64,
        delivered: bool,
    },
    Digested {
        member: usize,
        boot: u64,
        index: u64,
        digest: [u8; 32],
        took_ms: u64,
    },
    Answer {
        member: usize,
        boot: u64,
        input: Box<Input>,
    },
    Report {
        to: usize,
        report: Box<MemberReport>,
    },
    Up {
        call: CallId,
        up: ToLeader,
    },
    Down {
        call: CallId,
        down: ToCaller,
    },
    WorkerTick {
        worker: usize,
        incarnation: u64,
    },
    Tell {
        worker: usize,
        incarnation: u64,
        input: Box<worker_core::Input>,
    },
    ProcessEnds {
        worker: usize,
        machine: u64,
        key: Key,
        signalled: bool,
    },
    KeeperTimer {
        worker: usize,
        machine: u64,
    },
    Think {
        client: usize,
    },
    GiveUp {
        client: usize,
        operation: u64,
        call: CallId,
    },
    Ghost {
        session: u64,
        key: AttemptKey,
    },
    Fault,
    VoterDies {
        member: usize,
        boot: u64,
    },
    Restart {
        member: usize,
    },
    PowerOfAll,
    RestartAgent {
        worker: usize,
    },
    TurnOn {
        worker: usize,
    },
    QuickDisk {
        member: usize,
    },
    RightClock {
        member: usize,
    },
    Recovered {
        worker: usize,
    },
    GpuRepaired {
        worker: usize,
    },
    Heal,
    WorkerRestored {
        worker: usize,
    },
    Calm,
    CheckLeader,
    Watch,
    Segmental(SegmentEvent),
    Renewal(Renewal),
}

/// A whole grid.
#[derive(Debug)]
pub struct World {
    pub(crate) now_us: u64,
    pub(crate) random: Random,
    queue: BTreeMap<(u64, u64), Event>,
    events: u64,
    pub(crate) members: Vec<Member>,
    pub(crate) workers: Vec<Worker>,
    pub(crate) clients: Vec<Client>,
    pub(crate) network: Network,
    calls: Calls,
    store: Store,
    known: Known,
    pub(crate) oracle: Oracle,
    pub(crate) workload: Workload,
    pub(crate) figures: Figures,
    pub(crate) plant: Option<Plant>,
    history: blake3::Hasher,
    peer_order: BTreeMap<(usize, usize), u64>,
    peaceful: bool,
    /// Absent unless this seed has disks that hang or crawl.
    sick_disks: Option<SickDisks>,
    /// Whether this seed has removals, requeues and an outbox.
    has_extras: bool,
    /// Whether agents restart with other descriptions.
    has_restarts: bool,
    /// The destination that takes nothing until all other work is done.
    pub(crate) stalled: Option<proto::v1::Destination>,
    /// The share of the fleet's calls in which it throttles the starts.
    pub(crate) throttling_permille: u64,
    /// A group whose starts the fleet refuses, and its hint.
    pub(crate) refused_group: Option<(&'static str, Option<coordinator_core::FleetHint>)>,
    /// The pools whose starts the fleet refuses.
    pub(crate) sold_out_pools: BTreeSet<String>,
    /// The refusal of a scenario's last call.
    refusal: Option<proto::internal::Refusal>,
    /// Whether this seed has multi-node jobs, preemption and schedules.
    has_features: bool,
    /// Whether this seed has priced pools, budgets and job definitions.
    has_spending: bool,
    /// Present if health checks fail in this seed.
    health_random: Option<Random>,
    /// Whether workers have GPUs, which tasks ask for and faults break.
    has_gpus: bool,
    pub(crate) defects: Vec<Defect>,
    /// Set while a scenario kills the leaders that fire slots.
    pub(crate) ambush: Option<LeaderKills>,
    /// Whether a scenario judges idle room itself, more strictly than L4 does.
    pub(crate) is_audited: bool,
    ghosts: u64,
    watch: Watch,
    paused_waits: PausedWaits,
}

impl World {
    /// A grid of three coordinators and some workers, all about to start.
    pub fn new(seed: u64, plant: Option<Plant>) -> Self {
        let mut random = Random::new(seed);
        let mut members = Member::founders();
        for member in &mut members {
            member.drift_permille = random.below(3) as i64 - 1;
        }
        // Some grids begin with an older release, on one member or on all, which is replaced as time goes on.
        if random.chance(300) {
            let old = random.between(1, 3) as usize;
            members
                .iter_mut()
                .take(old)
                .for_each(|member| member.newest_rules = scheduler::OLDEST_RULES);
        }
        let has_features = features::are_in(seed, plant);
        let workload = if has_features {
            Workload::Mixed
        } else {
            Workload::of(seed, &mut random)
        };
        // Runs that measure shares need more capacity, so that enough attempts end in a minute.
        let more = u64::from(workload.saturation().is_some());
        let workers = random.between(2 + more, 4);
        let mut workers: Vec<Worker> = (0..workers as usize)
            .map(|number| {
                Worker::new(
                    number,
                    random.between(2 + more, 3 + more),
                    random.below(3) as i64 - 1,
                )
            })
            .collect();
        let mut clients: Vec<Client> = (0..3).map(Client::new).collect();
        if has_features {
            workers
                .iter_mut()
                .zip(ZONES)
                .for_each(|(worker, zone)| worker.zone = Some(zone));
            clients
                .iter_mut()
                .for_each(|client| client.last_requests = features::winding_down(&client.name));
        }
        let workers = with_twin(seed, &workload, workers);
        let has_extras = extras::are_in(seed, plant);
        let has_spending = spending::is_in(seed, plant);
        let mut world = Self {
            clients,
            has_extras,
            has_restarts: restarts::are_in(seed, plant),
            stalled: extras::stalled_in(seed),
            sick_disks: SickDisks::of(seed, plant),
            health_random: unhealthy::random_of(seed, plant),
            has_spending,
            has_features,
            ..Self::of(random, members, workers, workload, plant)
        };
        world.oracle.checks_spending = has_spending;
        if defects::are_in(seed, plant) {
            world.break_a_worker(seed);
        }
        if gpus::are_in(seed, plant) {
            world.install_gpus();
        }
        world
    }

    /// A grid of two or three equal workers with the workload [`Crowding`].
    pub(crate) fn crowded(seed: u64, plant: Option<Plant>) -> Self {
        let mut random = Random::new(seed);
        let count = random.between(2, 3);
        let workers = (0..count as usize).map(|number| Worker::new(number, crowding::CPUS, 0));
        let workload = Workload::Crowded(Crowding::new(count, &mut random));

        let mut members = Member::founders();
        if plant == Some(Plant::TrialsRare) {
            for member in &mut members {
                member.newest_rules = 12;
            }
        }
        Self::of(random, members, workers.collect(), workload, plant)
    }

    /// A grid with equal workers in one zone, where nothing happens but what a scenario does.
    pub(crate) fn scripted(seed: u64, workers: usize, plant: Option<Plant>) -> Self {
        let workers = (0..workers)
            .map(|number| Worker {
                zone: Some(ZONES[0]),
                ..Worker::new(number, 2, 0)
            })
            .collect();
        let mut world = Self::of(
            Random::new(seed),
            Member::founders(),
            workers,
            Workload::Scripted,
            plant,
        );

        if plant == Some(Plant::StreaksIgnored) {
            for member in &mut world.members {
                member.newest_rules = 11;
            }
        }

        world.oracle.assumed = plant.and_then(Plant::invariant_beyond_rules_9);
        if world.oracle.assumed.is_some() {
            for member in &mut world.members {
                member.newest_rules = 9;
            }
        }
        world
    }

    fn of(
        random: Random,
        members: Vec<Member>,
        workers: Vec<Worker>,
        workload: Workload,
        plant: Option<Plant>,
    ) -> Self {
        let watch = Watch::new(workers.len());
        let mut network = Network::default();
        network.calm();
        Self {
            now_us: 0,
            random,
            queue: BTreeMap::new(),
            events: 0,
            members,
            workers,
            clients: vec![Client::new(0)],
            network,
            calls: Calls::default(),
            store: Store::default(),
            known: Known::new(),
            oracle: Oracle::new(&workload),
            workload,
            figures: Figures {
                seeds: 1,
                ..Figures::default()
            },
            plant,
            history: blake3::Hasher::new(),
            peer_order: BTreeMap::new(),
            peaceful: false,
            sick_disks: None,
            has_extras: false,
            has_restarts: false,
            stalled: None,
            throttling_permille: 0,
            refused_group: None,
            sold_out_pools: BTreeSet::new(),
            refusal: None,
            has_features: false,
            has_spending: false,
            health_random: None,
            has_gpus: false,
            defects: Vec::new(),
            ambush: None,
            is_audited: false,
            ghosts: 0,
            watch,
            paused_waits: PausedWaits::default(),
        }
    }

    /// Runs the simulation to its end.
    pub fn run(mut self) -> Run {
        self.begin();
        let faults_us = if self.has_features {
            LONGER_FAULTS_US
        } else {
            FAULTS_US
        };
        let mut drain_us = DRAIN_US;
        while self.oracle.violation.is_none()
            && let Some((key, event)) = self.queue.pop_first()
        {
            self.now_us = self.now_us.max(key.0);
            if !self.peaceful && self.now_us >= faults_us {
                self.make_peace();
            }
            if self.peaceful
                && self.now_us >= faults_us + 10_000_000
                && self.outboxes_are_empty(None)
                && self.over()
            {
                break;
            }
            if self.now_us >= faults_us + drain_us && self.repair_quarantined_worker() {
                drain_us += proto::limits::FIRST_QUARANTINE_MS * 1_000;
            }
            if self.now_us >= faults_us + drain_us {
                let detail = format!(
                    "not over {} s after the last fault: {}",
                    drain_us / 1_000_000,
                    self.describe()
                );
                self.oracle.violated("L2", detail);
                break;
            }
            self.record(key, event);
        }
        self.check_end();
        self.finish()
    }

    fn begin(&mut self) {
        for member in 0..3 {
            self.restart(member);
        }
        for worker in 0..self.workers.len() {
            match self.workers[worker].is_off {
                true => self.after(30_000_000, Event::TurnOn { worker }),
                false => self.after(0, Event::RestartAgent { worker }),
            }
        }
        if !matches!(self.workload, Workload::Scripted) {
            (0..self.clients.len())
                .for_each(|client| self.after(2_000_000, Event::Think { client }));
        }
        self.after(0, Event::Watch);
        if self.workload.faults() != Faults::None {
            self.after(5_000_000, Event::Fault);
        }
    }

    /// Adds an event to the history, and lets it happen.
    fn record(&mut self, (at_us, number): (u64, u64), event: Event) {
        self.history.update(&at_us.to_le_bytes());
        self.history.update(&number.to_le_bytes());
        self.happens(event);
    }

    fn finish(mut self) -> Run {
        self.history.update(&self.oracle.state.digest());
        self.figures.simulated_ms = self.now_us / 1_000;
        Run {
            violation: self.oracle.violation,
            figures: self.figures,
            history: *self.history.finalize().as_bytes(),
        }
    }

    /// The first job that has not ended, the members and the workers, for the report of a run that is stuck.
    fn describe(&self) -> String {
        let why = self
            .oracle
            .unended()
            .map(|job| self.oracle.why_not_ended(job))
            .unwrap_or_default();
        let members = self.members.iter().map(Member::describe);
        [why]
            .into_iter()
            .chain(members)
            .chain(self.workers.iter().map(Worker::describe))
            .collect::<Vec<_>>()
            .join("; ")
    }

    pub(crate) fn after(&mut self, delay_us: u64, event: Event) {
        self.at(self.now_us + delay_us, event);
    }

    fn at(&mut self, at_us: u64, event: Event) {
        self.events += 1;
        self.queue
            .insert((at_us.max(self.now_us), self.events), event);
    }

    pub(crate) fn count(&mut self, fault: &'static str) {
        *self.figures.faults.entry(fault).or_default() += 1;
    }

    /// Ends the faults: restarts all processes, heals the network, and lets no new operations begin.
    ///
    /// Pauses run to their end, because the events that they have put off, such as a keeper's timer, stay queued for it.
    fn make_peace(&mut self) {
        self.peaceful = true;
        self.network.calm();
        for member in 0..3 {
            self.members[member].sync_us = 1_000;
            self.members[member].clock_off_ms = 0;
            self.restart(member);
            self.upgrade(member);
        }
        for worker in 0..self.workers.len() {
            self.workers[worker].gone_until_us = 0;
            if self.workers[worker].agent.is_none() {
                self.after(0, Event::RestartAgent { worker });
            }
        }
        self.at(self.healed_us() + 5_000_000, Event::CheckLeader);
    }

    /// The time at which the last fault of the coordinators is over. A delayed message holds up the later ones on its link.
    fn healed_us(&self) -> u64 {
        let mut latest_first = self.queue.iter().rev();
        let last_message = latest_first.find(|(_, event)| matches!(event, Event::Peer { .. }));
        let pauses = self.members.iter().map(|member| member.paused_until_us);

        pauses
            .chain(last_message.map(|((at_us, _), _)| *at_us))
            .fold(self.now_us, u64::max)
    }

    fn over(&self) -> bool {
        self.clients
            .iter()
            .all(|client| client.operation.is_none() && client.last_requests.is_empty())
            && self.oracle.unended().is_none()
            && self.is_whole()
            && self.segments_are_everywhere()
    }

    /// The time until which an event is put off, usually because the process that it is for is paused.
    fn paused_until(&self, event: &Event) -> u64 {
        match event {
            Event::Synced { member, .. }
            | Event::Stored { member, .. }
            | Event::Segmental(SegmentEvent::Stored { member, .. }) => {
                self.members[*member].writes_from_us()
            }
            Event::Fault => self.undisturbed_until_us(),
            Event::MemberTick { member, .. }
            | Event::Digested { member, .. }
            | Event::Answer { member, .. }
            | Event::Report { to: member, .. }
            | Event::SnapshotReport { member, .. }
            | Event::Peer { to: member, .. } => self.members[*member].paused_until_us,
            Event::SnapshotArrives { message, .. } => self
                .member_of(message.to)
                .map_or(0, |member| self.members[member].paused_until_us),
            Event::Up { call, .. } => self
                .calls
                .by_id
                .get(call)
                .map_or(0, |call| self.members[call.leader].paused_until_us),
            Event::Down { call, .. } => match self.calls.by_id.get(call).map(|call| call.origin) {
                Some(Origin::Worker { worker, .. }) => self.workers[worker].agent_paused_until_us,
                Some(Origin::Client { .. }) | None => 0,
            },
            Event::WorkerTick { worker, .. } | Event::Tell { worker, .. } => {
                self.workers[*worker].agent_paused_until_us
            }
            Event::ProcessEnds { worker, .. } | Event::KeeperTimer { worker, .. } => {
                self.workers[*worker].machine_paused_until_us
            }
            Event::Think { .. }
            | Event::GiveUp { .. }
            | Event::Ghost { .. }
            | Event::VoterDies { .. }
            | Event::Restart { .. }
            | Event::PowerOfAll
            | Event::RestartAgent { .. }
            | Event::TurnOn { .. }
            | Event::QuickDisk { .. }
            | Event::RightClock { .. }
            | Event::Recovered { .. }
            | Event::GpuRepaired { .. }
            | Event::Heal
            | Event::WorkerRestored { .. }
            | Event::Calm
            | Event::CheckLeader
            | Event::Watch => 0,
            Event::Segmental(event) => self.members[event.member()].paused_until_us,
            Event::Renewal(event) => event
                .member()
                .map_or(0, |member| self.members[member].paused_until_us),
        }
    }

    fn happens(&mut self, event: Event) {
        let paused_until_us = self.paused_until(&event);
        if paused_until_us > self.now_us {
            return self.at(paused_until_us, event);
        }
        match event {
            // The process that these events were for has ended.
            Event::MemberTick { member, boot }
            | Event::Synced { member, boot }
            | Event::Stored { member, boot, .. }
            | Event::Digested { member, boot, .. }
            | Event::Answer { member, boot, .. }
            | Event::SnapshotReport { member, boot, .. }
            | Event::VoterDies { member, boot }
                if !self.runs(member, boot) => {}
            Event::MemberTick { member, boot } => {
                self.after(TICK_US, Event::MemberTick { member, boot });
                self.members[member].send_to_replica(replication::Input::Tick);
                self.send_ends(member);
                self.members[member].tell_core(Input::Tick, self.now_us);
                self.drive_member(member);
            }
            Event::Synced { member, .. } => {
                self.members[member].synced(self.plant);
                self.drive_member(member);
            }
            Event::Stored {
                member,
                index,
                term,
                state,
                ..
            } => {
                self.members[member].store(index, term, &state, self.now_us);
                self.drive_member(member);
            }
            Event::Digested {
                member,
                index,
                digest,
                took_ms,
                ..
            } => {
                self.members[member].tell_core(
                    Input::Digested {
                        index,
                        digest,
                        took_ms,
                    },
                    self.now_us,
                );
                self.drive_member(member);
            }
            Event::Answer { member, input, .. } => {
                self.members[member].tell_core(*input, self.now_us);
                self.drive_member(member);
            }
            Event::Report { to, report } => {
                self.members[to].tell_core(Input::Reported(report), self.now_us);
                self.drive_member(to);
            }
            Event::Peer { to, message } => {
                let lost = self.members[to].send_to_replica(replication::Input::Message(message));
                if let Some(lost) = lost {
                    self.oracle
                        .violated("durability", format!("member {}: {lost}", to + 1));
                }
                self.drive_member(to);
            }
            Event::Segmental(event) => self.segmental(event),
            Event::Renewal(event) => self.renewal(event),
            Event::SnapshotArrives {
                from,
                boot,
                message,
                content,
            } => {
                let Some(member) = self.member_of(message.to) else {
                    return;
                };
                let to = message.to;
                let reached = self
                    .network
                    .reaches(Node::Member(from), Node::Member(member));
                let delivered = reached && self.members[member].receive_snapshot(message, &content);
                self.drive_member(member);
                self.after(
                    1_000,
                    Event::SnapshotReport {
                        member: from,
                        boot,
                        to,
                        delivered,
                    },
                );
            }
            Event::SnapshotReport {
                member,
                to,
                delivered,
                ..
            } => {
                self.members[member]
                    .send_to_replica(replication::Input::SnapshotReport { to, delivered });
                self.drive_member(member);
            }
            Event::Up { call, up } => self.arrives_above(call, up),
            Event::Down { call, down } => self.arrives_below(call, down),
            Event::WorkerTick {
                worker,
                incarnation,
            } => {
                if self.workers[worker].incarnation == incarnation
                    && self.workers[worker].agent.is_some()
                {
                    self.after(
                        TICK_US,
                        Event::WorkerTick {
                            worker,
                            incarnation,
                        },
                    );
                    self.sample_output(worker);
                    self.tell_worker(worker, worker_core::Input::Tick);
                }
            }
            Event::Tell {
                worker,
                incarnation,
                input,
            } => {
                if self.workers[worker].incarnation == incarnation {
                    self.tell_worker(worker, *input);
                }
            }
            Event::ProcessEnds {
                worker,
                machine,
                key,
                signalled,
            } => {
                if self.workers[worker].machine == machine {
                    self.process_ends(worker, key, signalled);
                }
            }
            Event::KeeperTimer { worker, machine } => {
                if self.workers[worker].machine == machine && !self.workers[worker].forgetful {
                    self.workers[worker].due_ms = None;
                    self.tell_keeper(worker, Table::on_time);
                }
            }
            Event::Think { client } => self.think(client),
            Event::GiveUp {
                client,
                operation,
                call,
            } => {
                let waits = self.clients[client].operation.as_ref();
                if waits.is_some_and(|waits| waits.number == operation && waits.call == Some(call))
                {
                    self.hang_up(call);
                    self.repeat(client, 10_000);
                }
            }
            Event::Ghost { session, key } => self.ghost(session, key),
            Event::Fault => {
                if !self.peaceful {
                    self.fault();
                }
            }
            Event::VoterDies { member, .. } => self.voter_dies(member),
            Event::Restart { member } => self.restart(member),
            // A power failure that the last fault scheduled is dropped once the faults have ended.
            Event::PowerOfAll if self.peaceful => {}
            Event::PowerOfAll => {
                // The network comes back with them, slowly: several ask for votes before they hear of one another.
                self.network.delay_us = 300_000;
                self.after(10_000_000, Event::Calm);
                for member in 0..3 {
                    self.crash_member(member, true);
                    let down_us = 100_000 + self.random.skewed(5_000_000);
                    self.after(down_us, Event::Restart { member });
                }
            }
            Event::RestartAgent { worker } => self.start_agent(worker),
            Event::TurnOn { worker } => self.turn_on(worker),
            Event::QuickDisk { member } => self.members[member].sync_us = 1_000,
            Event::RightClock { member } => self.members[member].clock_off_ms = 0,
            Event::Recovered { worker } => self.set_faults(worker, Vec::new()),
            Event::GpuRepaired { worker } => self.set_gpu_fault(worker, ""),
            Event::Heal => self.network.heal(),
            Event::WorkerRestored { worker } => self.reconfigure(worker, false),
            Event::Calm => {
                self.network.loss_permille = 0;
                self.network.repeat_permille = 0;
                self.network.delay_us = 2_000;
            }
            Event::Watch => self.watch(),
            Event::CheckLeader => {
                if !self.members.iter().any(Member::leads) {
                    let members: Vec<String> = self.members.iter().map(Member::describe).collect();
                    let detail = format!(
                        "no leader 5 s after everything was healed: {}",
                        members.join("; ")
                    );
                    self.oracle.violated("L1", detail);
                }
            }
        }
    }

    /// Checks the invariants of the final state.
    fn check_end(&mut self) {
        if self.oracle.violation.is_some() {
            return;
        }
        let off_ms = self.oracle.state.wall_ms().abs_diff(wall(self.now_us));
        if self.oracle.state.rules_version() >= 3 && off_ms > 3_600_000 {
            self.oracle.violated(
                "clock",
                format!("every clock is right, and the grid's is off by {off_ms} ms"),
            );
        }
        self.figures.moved += self.oracle.state.moved_jobs();
        self.check_segments();
        self.oracle.check_sent();
        let everything = self.oracle.everything();
        self.oracle.check_submits(&everything, &mut self.figures);
        if let Err(violation) = self.oracle.state.check() {
            self.oracle
                .violated("I10", format!("at the end: {violation:?}"));
        }
        for job in 1.. {
            if everything.was_removed(job) {
                continue;
            }
            let Some(view) = everything.submission(job) else {
                break;
            };
            if !view.terms.has_outputs {
                continue;
            }
            let tasks = everything.job(job).map_or(0, |job| job.task_count);
            for ordinal in 0..tasks as u32 {
                let Some(task) = everything.task(job, ordinal, false) else {
                    continue;
                };
                let object = self
                    .store
                    .object(&object_name(job, ordinal))
                    .map(|key| key.attempt);
                let accepted = everything
                    .published(job, ordinal)
                    .map(|(attempt, ..)| attempt);
                let succeeded = task.state() == proto::v1::TaskState::Succeeded;
                // Node 0 may finish the job before another node has started, which then has nothing to publish.
                let key = Key {
                    job,
                    ordinal,
                    attempt: task.attempt,
                };
                let is_spare =
                    view.terms.launches_first && ordinal > 0 && !self.oracle.was_started(key);
                if succeeded && (object != accepted || (object.is_none() && !is_spare)) {
                    let detail = format!(
                        "task {job}.{ordinal} succeeded with {accepted:?}, its output is of {object:?}"
                    );
                    self.oracle.violated("I5", detail);
                }
            }
        }
    }
}

/// In some grids a second machine has the certificate of the first worker, which nobody intended. Drawn apart, so that
/// everything else of a seed stays as it is.
fn with_twin(seed: u64, workload: &Workload, mut workers: Vec<Worker>) -> Vec<Worker> {
    let may_fail = matches!(workload.faults(), Faults::All | Faults::OfWorkers);
    if may_fail && Random::new(seed ^ 0x7477_696e).chance(300) {
        workers.push(workers[0].twin(workers.len()));
    }
    workers
}

fn object_name(job: u64, ordinal: u32) -> String {
    format!("out/{job}/{ordinal}")
}
