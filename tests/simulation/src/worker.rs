//! One worker: the real cores of agent and keeper, with simulated processes.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use coordinator_core::CallId;
use proto::v1::{Capacity, Grant, Machine};
use worker_core::{
    Adopted, Core, Effect, Input, Key, Settings, Task,
    keeper::{self, Now, Table},
};

use crate::{member::wall, scratch::Scratch};

/// The instance type of all workers, to which each pool gives its own price.
pub(crate) const INSTANCE_TYPE: &str = "simulated";

/// One machine with its keeper, and the agent when it runs.
#[derive(Debug)]
pub(crate) struct Worker {
    pub(crate) name: String,
    pub(crate) capacity: Capacity,
    /// The CPUs that the agent offers, if not all.
    pub(crate) offered_cpu_milli: Option<u64>,
    pub(crate) lacks_sandbox: bool,
    /// The pool that has started the machine, if one has.
    pub(crate) pool: Option<String>,
    /// The worker's zone, if it runs multi-node jobs.
    pub(crate) zone: Option<&'static str>,
    pub(crate) agent: Option<Core>,
    /// Counts starts of the agent.
    pub(crate) incarnation: u64,
    /// Counts boots of the machine.
    pub(crate) machine: u64,
    /// The id of the machine's state directory.
    pub(crate) id: String,
    /// Whether the machine has yet to be turned on.
    pub(crate) is_off: bool,
    pub(crate) agent_paused_until_us: u64,
    pub(crate) machine_paused_until_us: u64,
    /// The worker is not restarted before this time.
    pub(crate) gone_until_us: u64,
    pub(crate) drift_permille: i64,
    /// The coordinator that the worker talks to.
    pub(crate) coordinator: usize,
    /// The worker's newest stream, and the call that carries it.
    pub(crate) stream: Option<(u64, CallId)>,
    pub(crate) keeper: Table<Arc<Task>>,
    /// The due time of the keeper's timer.
    pub(crate) due_ms: Option<u64>,
    /// The keeper's timer doesn't ring any more: a planted bug.
    pub(crate) forgetful: bool,
    /// The running processes.
    pub(crate) processes: BTreeMap<Key, Process>,
    /// The number of processes the keeper can queue behind a running one; 0 or 1 for earlier releases.
    pub(crate) follows: usize,
    pub(crate) scratch: Scratch,
    /// The hinted tasks whose files the agent fetches or has.
    pub(crate) prefetches: BTreeSet<Key>,
    /// The grants that wait until a process ends: a planted bug.
    pub(crate) parked: Vec<Grant>,
    /// The health checks that fail. The agent learns of them before it next acts.
    pub(crate) faults: Vec<worker_core::Fault>,
    /// What is wrong with the machine's GPUs; empty: nothing.
    pub(crate) gpu_fault: &'static str,
}

/// A task's process.
#[derive(Debug)]
pub(crate) struct Process {
    pub(crate) task: Arc<Task>,
    /// The exit code, unless the process is killed.
    pub(crate) exit_code: i32,
    /// The process doesn't exit by itself before this time.
    pub(crate) lasts_until_us: u64,
    pub(crate) started_us: u64,
}

impl Worker {
    pub(crate) fn new(number: usize, cpus: u64, drift_permille: i64) -> Self {
        let capacity = Capacity {
            cpu_milli: cpus * 1_000,
            memory_mib: 4_096,
            gpus: 0,
            scratch_gib: 10,
        };
        Self {
            name: format!("worker-{number}"),
            capacity,
            offered_cpu_milli: None,
            lacks_sandbox: false,
            zone: None,
            pool: None,
            agent: None,
            incarnation: 0,
            machine: 0,
            id: format!("machine-{number}"),
            is_off: false,
            agent_paused_until_us: 0,
            machine_paused_until_us: 0,
            gone_until_us: 0,
            drift_permille,
            coordinator: number % 3,
            stream: None,
            keeper: Table::new(usize::MAX),
            due_ms: None,
            forgetful: false,
            processes: BTreeMap::new(),
            follows: [keeper::CHAIN, keeper::CHAIN, 1, 0][number % 4],
            scratch: Scratch::default(),
            prefetches: BTreeSet::new(),
            parked: Vec::new(),
            faults: Vec::new(),
            gpu_fault: "",
        }
    }

    /// Another machine with the certificate of an existing worker, to be turned on later.
    pub(crate) fn twin(&self, number: usize) -> Self {
        let cpus = self.capacity.cpu_milli / 1_000;
        Self {
            name: self.name.clone(),
            zone: self.zone,
            is_off: true,
            ..Self::new(number, cpus, -self.drift_permille)
        }
    }

    /// CLOCK_BOOTTIME of the worker's machine, milliseconds.
    pub(crate) fn now_ms(&self, now_us: u64) -> u64 {
        let drifted = i128::from(now_us) * (1_000 + i128::from(self.drift_permille)) / 1_000;
        u64::try_from(drifted / 1_000).unwrap_or(0) + 7_000
    }

    /// The readings of the worker's clocks.
    pub(crate) fn now(&self, now_us: u64) -> Now {
        Now {
            boot_ms: self.now_ms(now_us),
            wall_ms: wall(now_us),
        }
    }

    /// The simulated time at which the worker's clock shows `local_ms`.
    pub(crate) fn when_us(&self, local_ms: u64) -> u64 {
        let local_us = i128::from(local_ms.saturating_sub(7_000)) * 1_000;
        u64::try_from(local_us * 1_000 / (1_000 + i128::from(self.drift_permille))).unwrap_or(0)
            + 1_000
    }

    /// Starts an agent, which finds the keeper and what it holds.
    pub(crate) fn start_agent(&mut self, now_us: u64) {
        self.incarnation += 1;
        self.stream = None;
        self.scratch = Scratch::default();
        self.prefetches.clear();
        self.parked.clear();

        // The oldest release lacks this label.
        let task_inputs = (self.follows > 0).then_some((proto::inputs::LABEL, "on"));
        let labels = self
            .zone
            .into_iter()
            .flat_map(|zone| {
                [
                    (proto::gang::LABEL, "on"),
                    (proto::archives::LABEL, "on"),
                    ("zone", zone),
                ]
            })
            .chain([
                (proto::results::LABEL, "on"),
                (proto::stall::LABEL, "on"),
                ("instance_type", INSTANCE_TYPE),
            ])
            .chain(task_inputs)
            .chain(
                self.lacks_sandbox
                    .then_some((proto::labels::SANDBOX, "off")),
            )
            .chain(self.pool.as_ref().map(|_| ("machine", &*self.name)));
        let settings = Settings {
            pool: self.pool.as_deref().unwrap_or("local").to_owned(),
            labels: labels
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .collect(),
            capacity: Capacity {
                cpu_milli: self.offered_cpu_milli.unwrap_or(self.capacity.cpu_milli),
                ..self.capacity
            },
            has_scratch_size: true,
            version: "0.2.0".to_owned(),
            commit: String::new(),
            machine: Machine {
                id: self.id.clone(),
                boot: self.machine.to_string(),
                host: self.id.clone(),
            },
            jitter: self.incarnation * 31 + self.coordinator as u64,
        };
        let mut agent = Core::new(settings);
        let fault = self.gpu_fault.to_owned();
        agent.step(Input::GpuFault { fault }, self.now_ms(now_us), wall(now_us));
        let processes = self.keeper.processes().map(adopted).collect();
        let connected = Input::KeeperConnected {
            standing: self.keeper.standing(),
            processes,
            follows: self.follows,
        };
        agent.step(connected, self.now_ms(now_us), wall(now_us));
        self.agent = Some(agent);
    }

    /// The worker's state as text, for the report of a job that doesn't end.
    pub(crate) fn describe(&self) -> String {
        let list = |keys: Vec<Key>| {
            keys.iter()
                .map(Key::to_string)
                .collect::<Vec<_>>()
                .join(" ")
        };
        let agent = match &self.agent {
            None => "no agent".to_owned(),
            Some(agent) => {
                let session = agent.standing().map(|standing| standing.session);
                format!(
                    "session {session:?}, holds [{}], publishes [{}]",
                    list(agent.held()),
                    list(agent.publishing())
                )
            }
        };
        let alive = list(self.processes.keys().copied().collect());
        format!("{} on {}: {agent}, runs [{alive}]", self.name, self.id)
    }

    /// Lets the agent see an input.
    pub(crate) fn tell(&mut self, input: Input, now_us: u64) {
        let now_ms = self.now_ms(now_us);
        if let Some(agent) = &mut self.agent {
            agent.step(input, now_ms, wall(now_us));
        }
    }

    pub(crate) fn effects(&mut self, now_us: u64) -> Vec<Effect> {
        let now_ms = self.now_ms(now_us);
        self.agent
            .as_mut()
            .map(|agent| {
                let faults = self.faults.clone();
                agent.step(Input::Faults { faults }, now_ms, wall(now_us));
                agent.effects(now_ms)
            })
            .unwrap_or_default()
    }
}

fn adopted(process: &keeper::Process<Arc<Task>>) -> Adopted {
    let order = &process.order;
    let spec = order.what.job.spec.as_ref();
    Adopted {
        key: order.key,
        resources: order.what.resources,
        outputs: spec.is_some_and(|spec| !spec.outputs.is_empty()),
        checkpoint: spec
            .filter(|spec| spec.nodes == 0 || order.key.ordinal == 0)
            .and_then(worker_core::Checkpointing::of),
        is_node: spec.is_some_and(|spec| spec.nodes > 0),
        stall_ms: spec.map_or(0, proto::stall::limit_ms),
        lost_command: false,
        start_time_ms: process.start_time_ms,
        after: order.after,
        exit: process.exit().cloned(),
    }
}
