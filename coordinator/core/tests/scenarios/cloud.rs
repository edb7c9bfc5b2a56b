//! An Auto Scaling group with zones around the harness: its instances boot, join, and run what they are granted.

use std::collections::BTreeMap;

use coordinator_core::{CallId, FleetDone, FleetHint, FleetOrder, FleetTask, Input, Settings};
use proto::v1::{
    AttemptKey, Capacity, Cause, Ended, JobSpec, NodeReady, OpenSession, PoolSettings, Report,
    ReportItem, Role, report_item::Item, worker_message::Message as Up,
};

use crate::{
    harness::{Harness, settings},
    pools::{MACHINE, set, strings},
    sample,
};

pub const BOOT_MS: u64 = 60_000;
const STEP_MS: u64 = 500;

pub struct Cloud {
    pub harness: Harness,
    /// By zone: the most instances at one time.
    pub capacity: BTreeMap<String, usize>,
    /// By zone: the instances that it accepts and never boots. They are the first that it starts.
    pub duds: BTreeMap<String, usize>,
    /// The most CPUs of all instances together.
    pub quota_cpus: u64,
    /// The most machines that are started in one step. A call that asks for more is throttled, as on EC2.
    pub max_starts: usize,
    /// The most calls that the fleet answers in one step. The others wait.
    pub max_calls: usize,
    /// The run time of every task.
    pub run_ms: u64,
    pub instances: Vec<Instance>,
    /// The zone and the number of machines of each call to start some.
    pub starts: Vec<(String, usize)>,
    /// The highest number of machines that a scaling policy was asked for.
    pub most_needed: u32,
    /// Whether the group refuses to start machines by name, and grows only by resizes.
    pub only_resizes: bool,
    /// Whether the answers to resizes are lost, as they are with their leader.
    pub loses_resizes: bool,
    /// Whether the workers have the label `pieces`.
    pub reads_pieces: bool,
    /// The refusal of each start in a group whose name begins with `spot`.
    pub spot_refusal: Option<FleetHint>,
    calls: u64,
}

#[derive(Default)]
pub struct Instance {
    machine: String,
    pub pool: String,
    /// Set if its group's name begins with one.
    pub lifecycle: Option<&'static str>,
    /// Absent in the pool `cpu`, whose workers are the sample's.
    size: Option<Capacity>,
    pub zone: String,
    joins_ms: u64,
    call: Option<u64>,
    pub is_gone: bool,
    reported: u64,
    /// The attempts that the worker holds, with their ends; a node that waits for the others has none.
    pub attempts: Vec<(AttemptKey, u64)>,
    /// The time that it was joined without an attempt.
    pub idle_ms: u64,
}

impl Cloud {
    /// A leader with the pool `cpu`, whose group has these zones.
    pub fn new(zones: &[(&str, usize)], batch: usize, pool: PoolSettings) -> Self {
        let mut harness = Harness::new(Settings {
            fleet_batch: batch,
            grid_prefix: "s3://b/grid/".to_owned(),
            ..settings()
        })
        .leading();
        set(
            &mut harness,
            "cpu",
            PoolSettings {
                groups: strings(&["asg"]),
                ..pool
            },
        );
        let capacity = zones
            .iter()
            .map(|(zone, most)| ((*zone).to_owned(), *most))
            .collect();
        let (duds, instances, starts) = Default::default();
        Self {
            harness,
            capacity,
            duds,
            quota_cpus: u64::MAX,
            max_starts: usize::MAX,
            max_calls: usize::MAX,
            run_ms: 100_000,
            instances,
            starts,
            most_needed: 0,
            only_resizes: false,
            loses_resizes: false,
            reads_pieces: false,
            spot_refusal: None,
            calls: 100,
        }
    }

    pub fn submit(&mut self, spec: JobSpec) {
        self.calls += 1;
        self.harness.submit(self.calls, spec);
        assert_eq!(self.harness.refused, []);
    }

    pub fn pass(&mut self, milliseconds: u64) {
        (0..milliseconds / STEP_MS).for_each(|_| self.step());
    }

    /// Lets time pass until a condition holds, for an hour at most, and returns how long that took.
    #[track_caller]
    pub fn until(&mut self, holds: impl Fn(&Self) -> bool) -> u64 {
        for steps in 0..3_600_000 / STEP_MS {
            if holds(self) {
                return steps * STEP_MS;
            }
            self.step();
        }
        panic!(
            "starts {:?}; {:#?}",
            self.starts,
            self.harness.core.state().machines("cpu")
        );
    }

    pub fn living(&self) -> impl Iterator<Item = &Instance> {
        self.instances.iter().filter(|instance| !instance.is_gone)
    }

    /// The zone of each instance that holds an attempt of a job.
    pub fn zones_of(&self, job: u64) -> Vec<&str> {
        let holders = self
            .living()
            .filter(|instance| instance.attempts.iter().any(|(key, _)| key.job_id == job));
        holders.map(|instance| &*instance.zone).collect()
    }

    pub fn lose(&mut self, number: usize) {
        self.instances[number].is_gone = true;
        if let Some(call) = self.instances[number].call {
            self.harness.step(Input::Hangup { call: CallId(call) });
        }
    }

    /// Starts an instance, and returns its name; `None` if the zone is full.
    pub fn launch(&mut self, machine: &str, zone: &str) -> Option<String> {
        let has_capacity = |zone: &&String| {
            self.living().filter(|one| one.zone == **zone).count() < self.capacity[*zone]
        };
        let in_turn = self
            .capacity
            .keys()
            .cycle()
            .skip(self.instances.len())
            .take(self.capacity.len());
        let zone = in_turn
            .filter(|one| zone.is_empty() || *one == zone)
            .find(has_capacity)?
            .clone();
        let dud = self
            .duds
            .get_mut(&zone)
            .filter(|duds| **duds > 0)
            .map(|duds| *duds -= 1);
        let joins_ms = if dud.is_some() {
            u64::MAX
        } else {
            self.harness.now_ms + BOOT_MS
        };
        self.instances.push(Instance {
            machine: machine.to_owned(),
            pool: "cpu".to_owned(),
            zone,
            joins_ms,
            ..Instance::default()
        });
        Some(name(self.instances.len() - 1))
    }

    pub fn cpus(&self) -> u64 {
        self.living()
            .filter_map(|instance| instance.size)
            .map(|size| size.cpu_milli / 1_000)
            .sum()
    }

    fn start(&mut self, order: &FleetOrder) -> Option<String> {
        if self.cpus() + order.capacity.cpu_milli / 1_000 > self.quota_cpus {
            return None;
        }
        let worker = self.launch(&order.machine, &order.zone)?;
        let instance = self.instances.last_mut()?;
        instance.lifecycle = lifecycle_of(&order.group);
        (instance.pool, instance.size) = (
            order.pool.clone(),
            (order.pool != "cpu").then_some(order.capacity),
        );
        Some(worker)
    }

    fn step(&mut self) {
        self.harness.pass(STEP_MS);

        let answered = self.harness.fleet.len().min(self.max_calls);
        let calls = Vec::from_iter(self.harness.fleet.drain(..answered));
        let mut starts_left = self.max_starts;
        for call in calls {
            if call[0].task == FleetTask::Start {
                self.starts.push((call[0].zone.clone(), call.len()));
                if call.len() > starts_left {
                    let refusals = call.into_iter().map(throttled).collect();
                    self.harness.step(Input::Fleet(refusals));
                    continue;
                }
                starts_left -= call.len();
            }
            let is_lost = self.loses_resizes && matches!(call[0].task, FleetTask::Resize(_));
            let done = call
                .into_iter()
                .map(|order| self.carry_out(order))
                .collect();
            if !is_lost {
                self.harness.step(Input::Fleet(done));
            }
        }
        for number in 0..self.instances.len() {
            if !self.instances[number].is_gone
                && self.harness.now_ms >= self.instances[number].joins_ms
            {
                self.work(number);
            }
        }
    }

    /// Starts instances until the pool `cpu` has `size`. Returns the reason if it can't.
    fn resize(&mut self, size: u32) -> Option<FleetHint> {
        while self.living().count() < size as usize {
            if self.launch("", "").is_none() {
                return Some(FleetHint::Trouble("VcpuLimitExceeded".to_owned()));
            }
        }
        None
    }

    fn carry_out(&mut self, order: FleetOrder) -> FleetDone {
        let is_refused = self.spot_refusal.is_some() && lifecycle_of(&order.group) == Some("spot");
        let hint = match order.task {
            FleetTask::Start if is_refused => self.spot_refusal.clone(),
            FleetTask::Start if self.only_resizes => Some(FleetHint::Resize),
            FleetTask::Resize(size) => self.resize(size),
            _ => None,
        };

        let numbers = || 0..self.instances.len();
        let result = match order.task {
            FleetTask::Start if is_refused => Err("Spot is refused".to_owned()),
            FleetTask::Start if self.only_resizes => Err("ec2:CreateFleet is denied".to_owned()),
            FleetTask::Start => {
                let known = numbers()
                    .find(|number| self.instances[*number].machine == order.machine)
                    .map(name);
                let worker = known.or_else(|| self.start(&order));
                worker
                    .map(|worker| vec![worker])
                    .ok_or_else(|| "InsufficientInstanceCapacity".to_owned())
            }
            FleetTask::Stop => {
                if let Some(number) = numbers().find(|number| name(*number) == order.worker) {
                    self.lose(number);
                }
                Ok(Vec::new())
            }
            FleetTask::List | FleetTask::Resize(_) => {
                let is_listed = |instance: &Instance| {
                    !instance.is_gone
                        && instance.pool == order.pool
                        && instance.lifecycle == lifecycle_of(&order.group)
                };
                Ok(numbers()
                    .filter(|number| is_listed(&self.instances[*number]))
                    .map(name)
                    .collect())
            }
            FleetTask::Prices => Err("no prices".to_owned()),
            FleetTask::Publish(metrics) => {
                self.most_needed = self.most_needed.max(metrics.needed);
                Ok(Vec::new())
            }
        };
        let zones = self
            .capacity
            .keys()
            .filter(|_| order.task == FleetTask::List)
            .cloned()
            .collect();
        FleetDone {
            order,
            result,
            hint,
            zones,
        }
    }

    /// One step of a worker.
    fn work(&mut self, number: usize) {
        let harness = &mut self.harness;
        let instance = &mut self.instances[number];
        let call = *instance.call.get_or_insert_with(|| {
            self.calls += 1;
            let labels = [
                ("zone", &*instance.zone),
                (proto::gang::LABEL, "on"),
                (proto::archives::LABEL, "on"),
            ];
            let lifecycle = instance.lifecycle.map(|value| ("lifecycle", value));
            let labels = labels
                .into_iter()
                .chain(lifecycle)
                .map(|(name, value)| (name.to_owned(), value.to_owned()));
            let pieces = self
                .reads_pieces
                .then(|| proto::capabilities::PIECES.label_on());
            let capacity = instance.size.or(sample::opening().capacity);
            let open = OpenSession {
                pool: instance.pool.clone(),
                capacity,
                labels: labels.chain(pieces).collect(),
                ..sample::opening()
            };
            harness.connect(
                self.calls,
                sample::caller(&name(number), Role::Worker),
                open,
            );
            self.calls
        });
        harness.say(call, Up::Renew(Default::default()));
        let now_ms = harness.now_ms;
        let mut items = Vec::new();
        let mut report = |key: AttemptKey, item| {
            items.push(ReportItem {
                attempt: Some(key),
                item: Some(item),
            })
        };
        for given in harness.instructions(call) {
            for key in given.grants.iter().filter_map(|grant| grant.attempt) {
                let is_node = harness
                    .core
                    .state()
                    .job(key.job_id)
                    .is_some_and(|job| job.nodes > 0);
                instance.attempts.push((
                    key,
                    if is_node {
                        u64::MAX
                    } else {
                        now_ms + self.run_ms
                    },
                ));
                if is_node {
                    report(
                        key,
                        Item::Ready(NodeReady {
                            address: format!("10.0.0.{}", number + 1),
                            port: 29_500,
                        }),
                    );
                }
            }
            for (key, end_ms) in &mut instance.attempts {
                if given.starts.iter().any(|start| start.attempt == Some(*key)) {
                    *end_ms = now_ms + self.run_ms;
                }
            }
            for kill in &given.kills {
                for (key, _) in instance
                    .attempts
                    .extract_if(.., |(key, _)| kill.attempt == Some(*key))
                {
                    let retryable = kill.cause() != Cause::Cancelled;
                    report(
                        key,
                        Item::Ended(Ended {
                            cause: kill.cause,
                            retryable,
                            ..Ended::default()
                        }),
                    );
                }
            }
        }
        for (key, _) in instance
            .attempts
            .extract_if(.., |(_, end_ms)| *end_ms <= now_ms)
        {
            report(
                key,
                Item::Ended(Ended {
                    run_ms: self.run_ms,
                    ..sample::success()
                }),
            );
        }
        instance.idle_ms += if instance.attempts.is_empty() {
            STEP_MS
        } else {
            0
        };
        if !items.is_empty() {
            let first_sequence = instance.reported + 1;
            instance.reported += items.len() as u64;
            harness.say(
                call,
                Up::Report(Report {
                    first_sequence,
                    items,
                }),
            );
        }
    }
}

/// A pool of up to `max` machines with one cpu.
pub fn pool(max: u32) -> PoolSettings {
    PoolSettings {
        max: Some(max),
        machine: Some(MACHINE),
        ..PoolSettings::default()
    }
}

fn throttled(order: FleetOrder) -> FleetDone {
    FleetDone {
        order,
        result: Err("RequestLimitExceeded".to_owned()),
        hint: Some(FleetHint::Rename),
        zones: Vec::new(),
    }
}

fn lifecycle_of(group: &str) -> Option<&'static str> {
    ["spot", "on-demand"]
        .into_iter()
        .find(|lifecycle| group.starts_with(lifecycle))
}

fn name(number: usize) -> String {
    format!("i-{number}")
}
