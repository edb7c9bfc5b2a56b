//! The task that owns the replica: ticks without drift, steps all waiting inputs, and passes on the outputs. It never
//! waits for the disk, the network or the core.
//!
//! The task runs on the runtime of the connections between coordinators, so that a message passes between a socket and
//! the replica without waking another thread.

use std::{
    collections::VecDeque,
    ops::ControlFlow,
    pin::pin,
    sync::{Arc, RwLock, mpsc::Sender},
    time::Duration,
};

use coordinator_core::Input as CoreInput;
use replication::{
    Committed, Configuration, DiskState, Input, Outputs, Replica, Role, SnapshotMetadata, Status,
};
use tokio::{
    runtime::Handle,
    sync::watch,
    task::yield_now,
    time::{Instant, sleep},
};
use tracing::{error, info, warn};

use super::{
    log,
    queue::{self, Receiver},
    snapshots,
};
use crate::{
    cluster::{address_book::Roster, leadership::Leadership, peers::Peers},
    exit::{Ending, Exit},
    threads::inbox::Inbox,
};

/// The replica's tick interval. Ticks missed in a stall are skipped: a burst of them would depose a healthy leader.
const TICK: Duration = Duration::from_millis(replication::TICK_MS);
/// Inputs that may wait; further messages from peers are dropped, as by a lossy network.
const MAX_QUEUED_INPUTS: usize = 65_536;
/// The most messages that are handled before the outputs are passed on.
const MAX_ROUND_MESSAGES: usize = 4_096;

/// A message to the task.
pub enum Message {
    /// Step the replica with this input.
    Step(Input),
    /// The snapshot is in the core: the entries committed after it may follow.
    Loaded(SnapshotMetadata),
    /// Run this function on the replica.
    Ask(Box<dyn FnOnce(&mut Replica) + Send>),
    /// End the task.
    Stop,
}

/// The task's dependencies.
pub struct Parts {
    /// The replica itself.
    pub replica: Replica,
    /// The core thread's inbox.
    pub core: Arc<Inbox>,
    /// The log thread.
    pub log: queue::Sender<log::Message>,
    /// The snapshot thread.
    pub snapshots: Sender<snapshots::Message>,
    /// The other members.
    pub peers: Peers,
    /// The roster of members.
    pub roster: Arc<Roster>,
    /// The current leadership, published to other threads.
    pub leadership: watch::Sender<Leadership>,
    /// The core's applied index.
    pub applied: watch::Receiver<u64>,
    /// The replica's status, as of the last tick.
    pub status: Arc<RwLock<Status>>,
    /// The handle that ends the process.
    pub ending: Ending,
}

/// Creates the task's inbox. It exists before the task, whose parts need its sender.
pub fn channel() -> (queue::Sender<Message>, Receiver<Message>) {
    queue::bounded(MAX_QUEUED_INPUTS)
}

/// Starts the task on `peer_runtime`. It ends at [`Message::Stop`].
pub fn start(parts: Parts, inbox: Receiver<Message>, peer_runtime: &Handle) {
    let task = Task {
        parts,
        highest_read_index: 0,
        loading: 0,
        held: Vec::new(),
        unreachable: VecDeque::new(),
        lost: false,
    };
    peer_runtime.spawn(task.run(inbox));
}

struct Task {
    parts: Parts,
    /// The highest index that a confirmed read needs the core to apply.
    highest_read_index: u64,
    /// The number of snapshots being loaded into the core; later committed entries wait for them.
    loading: usize,
    /// The committed entries that wait for those snapshots.
    held: Vec<Committed>,
    /// The members to which a message could not be sent, and of which the replica has yet to hear.
    unreachable: VecDeque<u64>,
    /// The disk has lost data that this member acknowledged, so the member must send nothing more.
    lost: bool,
}

impl Task {
    /// Runs rounds until the task is stopped or the disk has lost data. A round handles the waiting messages and a due
    /// tick, and then passes on the replica's outputs.
    async fn run(mut self, inbox: Receiver<Message>) {
        let mut next_tick = pin!(sleep(TICK));

        loop {
            let received = tokio::select! {
                biased;
                message = inbox.recv_async() => Some(message.unwrap_or(Message::Stop)),
                () = &mut next_tick => None,
            };
            self.poll_applied_index();

            if let Some(first) = received
                && self.handle_waiting(first, &inbox).is_break()
            {
                return;
            }

            let now = Instant::now();
            let due = next_tick.deadline();
            if now >= due {
                next_tick.as_mut().reset(tick_after(due, now));
                self.step(Input::Tick);
                self.publish_status();
            }

            if self.lost {
                return;
            }
            self.hand_out();

            // The connections share this thread, and must send this round's messages even if inputs keep arriving.
            if inbox.has_messages() {
                yield_now().await;
            }
        }
    }

    /// Passes the core's applied index to the replica. Polling suffices: the index matters only with the next input.
    fn poll_applied_index(&mut self) {
        if self.parts.applied.has_changed().unwrap_or(false) {
            let index = *self.parts.applied.borrow_and_update();
            self.step(Input::Applied { index });
        }
    }

    /// Handles a message and those that wait behind it, up to [`MAX_ROUND_MESSAGES`] in all. Breaks on `Stop`.
    fn handle_waiting(&mut self, first: Message, inbox: &Receiver<Message>) -> ControlFlow<()> {
        self.handle(first)?;

        for _ in 1..MAX_ROUND_MESSAGES {
            let Some(message) = inbox.try_recv() else {
                break;
            };
            self.handle(message)?;
        }
        ControlFlow::Continue(())
    }

    /// Handles one message. Breaks on `Stop`.
    fn handle(&mut self, message: Message) -> ControlFlow<()> {
        match message {
            Message::Step(input) => self.step(input),
            Message::Loaded(metadata) => self.snapshot_loaded(metadata),
            Message::Ask(ask) => ask(&mut self.parts.replica),
            Message::Stop => return ControlFlow::Break(()),
        }
        ControlFlow::Continue(())
    }

    /// Tells the replica that a snapshot is in the core. The held entries follow it, unless another one is being loaded.
    fn snapshot_loaded(&mut self, metadata: SnapshotMetadata) {
        self.loading -= 1;
        if self.loading == 0 {
            let held = std::mem::take(&mut self.held);
            self.hand_to_core(held);
        }

        self.step(Input::Installed { metadata });
    }

    fn step(&mut self, input: Input) {
        match self.parts.replica.step(input) {
            Err(refused) if refused.is_loss() => {
                error!(%refused, "this disk must not be used again as this member");
                self.lost = true;
                self.parts.ending.end(Exit::Sync);
            }
            Err(refused) => warn!(%refused, "the replica refused an input"),
            Ok(()) => {}
        }
    }

    /// Carries out the replica's outputs until it has none. Telling it of unreachable members may cause further ones.
    fn hand_out(&mut self) {
        loop {
            while let Some(outputs) = self.parts.replica.outputs() {
                self.carry_out(outputs);
            }
            if self.unreachable.is_empty() {
                return;
            }

            while let Some(to) = self.unreachable.pop_front() {
                self.step(Input::Unreachable { to });
            }
        }
    }

    /// Passes one set of outputs to the other members, the log thread, the snapshot thread and the core.
    fn carry_out(&mut self, outputs: Outputs) {
        if let Some(role) = outputs.role {
            self.role_changed(role);
        }

        for message in outputs.messages {
            let to = message.to;
            let is_sent = self.parts.peers.send(message);
            if !is_sent && !self.unreachable.contains(&to) {
                self.unreachable.push_back(to);
            }
        }
        for message in outputs.send_snapshot {
            self.parts.peers.send_snapshot(message);
        }

        if let Some(write) = outputs.write {
            self.send_to_log(log::Message::Write(write));
        }
        if let Some(compaction) = outputs.compact {
            self.send_to_log(log::Message::Compact(compaction));
        }

        if let Some(metadata) = outputs.install {
            self.load_snapshot(metadata);
        }
        self.entries_committed(outputs.committed);

        let core = &self.parts.core;
        for read in outputs.reads {
            self.highest_read_index = self.highest_read_index.max(read.index);
            core.push(CoreInput::ReadReady {
                context: read.context,
                index: read.index,
            });
        }
        for context in outputs.lost_reads {
            core.push(CoreInput::ReadLost { context });
        }
        for sequence in outputs.dropped {
            core.push(CoreInput::Dropped { sequence });
        }
        if outputs.want_snapshot {
            core.push(CoreInput::SnapshotWanted);
        }
    }

    /// Tells the core and the other threads of a new term or leader.
    fn role_changed(&self, role: Role) {
        let Role {
            term,
            leader,
            leading,
        } = role;
        info!(term, leader, leading, "role");
        self.publish_status();

        // The core is told first: a task that sees the new leadership may call the core at once.
        let has_other_leader = leader.is_some() && !leading;
        self.parts.core.push(CoreInput::Role { term, leading });
        self.parts.core.push(CoreInput::Led(has_other_leader));

        let leadership = Leadership {
            term,
            leader,
            leading,
        };
        self.parts.leadership.send_replace(leadership);
    }

    /// Has the snapshot thread load the leader's snapshot into the core. It answers with [`Message::Loaded`].
    fn load_snapshot(&mut self, metadata: SnapshotMetadata) {
        let index = metadata.index;
        info!(index, "a snapshot of the leader's replaces the state");
        self.members_changed(index, metadata.configuration.clone().unwrap_or_default());

        self.loading += 1;
        let load = snapshots::Message::Load(metadata);
        if self.parts.snapshots.send(load).is_err() {
            error!("the snapshot thread is gone");
            self.parts.ending.end(Exit::Failed);
        }
    }

    /// Announces the changes of members among these entries, and hands the entries to the core. While a snapshot is
    /// being loaded, they are held back instead.
    fn entries_committed(&mut self, entries: Vec<Committed>) {
        for entry in &entries {
            if let Some(members) = &entry.members {
                self.members_changed(entry.index, (**members).clone());
            }
        }

        if self.loading > 0 {
            self.held.extend(entries);
        } else {
            self.hand_to_core(entries);
        }
    }

    /// Tells the roster, the peers' queues and the core of new members, before the state reaches `index`.
    fn members_changed(&mut self, index: u64, members: Configuration) {
        let me = self.parts.replica.status().id;
        info!(index, voters = ?members.voters, leaving = ?members.voters_outgoing, learners = ?members.learners, "members");
        if members.removed.contains(&me) {
            error!("this disk was removed from the grid");
            self.parts.ending.end(Exit::Removed);
        }

        let voters = members.voters.clone();
        let leaving = members.voters_outgoing.clone();
        self.parts.roster.change(index, members);
        self.parts.peers.forget_former();
        self.parts.core.push(CoreInput::Members { voters, leaving });
    }

    /// Passes entries to the core. A follower's core applies those that nothing waits for in batches.
    fn hand_to_core(&self, committed: Vec<Committed>) {
        let is_leading = self.parts.leadership.borrow().leading;

        for entry in committed {
            let is_read = entry.index <= self.highest_read_index;
            let is_awaited = is_leading || is_read || entry.members.is_some();

            let bytes = entry.data.len();
            let input = CoreInput::Committed {
                index: entry.index,
                term: entry.term,
                data: entry.data,
            };
            if is_awaited {
                self.parts.core.push(input);
            } else {
                self.parts.core.defer(input, bytes);
            }
        }
    }

    fn send_to_log(&self, message: log::Message) {
        if self.parts.log.send(message).is_err() {
            // The log thread has failed and reported why; no further write will be acknowledged.
            self.parts.ending.end(Exit::Failed);
        }
    }

    fn publish_status(&self) {
        let status = self.parts.replica.status();
        let disk = status.disk;
        let Ok(mut published) = self.parts.status.write() else {
            return;
        };
        let previous = std::mem::replace(&mut *published, status);
        drop(published);

        if disk != previous.disk {
            log_disk_state(disk);
        }
    }
}

fn log_disk_state(disk: DiskState) {
    if disk == DiskState::Ok {
        info!("the disk is healthy again");
    } else {
        warn!(
            "the disk is {}: this coordinator leaves leadership to others with better disks",
            disk.name()
        );
    }
}

/// The time of the tick after the one that was due at `due`. It keeps the rhythm, unless a whole tick was missed.
fn tick_after(due: Instant, now: Instant) -> Instant {
    let next = due + TICK;
    if next > now { next } else { now + TICK }
}
