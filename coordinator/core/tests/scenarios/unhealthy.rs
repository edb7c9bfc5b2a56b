//! Pools replace unhealthy machines with care, and `explain` names a process that can't be killed.

use std::collections::BTreeMap;

use coordinator_core::FleetTask;
use proto::{
    internal::{call_request::Request, call_response::Response},
    v1::{
        AttemptKey, ExplainJobRequest, FaultKind, OpenSession, PoolSettings, Renew, Role,
        WorkerFault, WorkerState, worker_message::Message as Up,
    },
};

use crate::{harness::Harness, pools, sample};

const STEP_S: u64 = 5;

/// A pool whose machines join as soon as they are ordered.
struct Pool {
    harness: Harness,
    /// The stream of each machine's worker.
    calls: BTreeMap<String, u64>,
    started: u64,
    kind: FaultKind,
    stopped: Vec<String>,
}

impl Pool {
    fn new(min: u32) -> Self {
        let seconds = |seconds| Some(proto::Duration { seconds, nanos: 0 });
        let settings = PoolSettings {
            machine: Some(pools::MACHINE),
            min: Some(min),
            max: Some(20),
            idle: seconds(10),
            boot: seconds(60),
            ..PoolSettings::default()
        };

        let mut harness = Harness::leader();
        pools::set(&mut harness, "cpu", settings);
        Self {
            harness,
            calls: BTreeMap::new(),
            started: 0,
            kind: FaultKind::Command,
            stopped: Vec::new(),
        }
    }

    /// Lets time pass in which these machines are unhealthy.
    fn pass(&mut self, seconds: u64, unhealthy: &[&str]) {
        for _ in 0..seconds / STEP_S {
            for (name, call) in &self.calls {
                let fault = WorkerFault::new(self.kind, "it fails".to_owned());
                renew(
                    &mut self.harness,
                    *call,
                    unhealthy.contains(&name.as_str()).then_some(fault),
                );
            }

            for order in pools::orders(&mut self.harness, STEP_S * 1_000) {
                pools::answer(&mut self.harness, order.clone(), Ok(&[]));
                if order.task == FleetTask::Start {
                    self.join(order.machine);
                } else if self.calls.remove(&order.machine).is_some() {
                    self.stopped.push(order.machine);
                }
            }
        }
    }

    fn join(&mut self, machine: String) {
        self.started += 1;
        let call = 100 + self.started;
        let open = OpenSession {
            pool: "cpu".to_owned(),
            capacity: Some(pools::MACHINE),
            ..sample::opening()
        };

        self.harness
            .connect(call, sample::caller(&machine, Role::Worker), open);
        self.calls.insert(machine, call);
    }
}

fn renew(harness: &mut Harness, call: u64, fault: Option<WorkerFault>) {
    let renew = Renew {
        faults: Vec::from_iter(fault),
        ..Renew::default()
    };
    harness.say(call, Up::Renew(renew));
}

#[test]
fn machines_are_replaced_after_ten_unhealthy_minutes_in_a_row_and_one_at_a_time() {
    let mut pool = Pool::new(5);
    let two = ["cpu-1", "cpu-2"];

    pool.pass(300, &two);
    pool.pass(10, &[]);
    pool.pass(590, &two);
    assert!(pool.stopped.is_empty(), "{:?}", pool.stopped);

    pool.pass(50, &two);
    assert_eq!(pool.stopped, ["cpu-1"]);

    pool.pass(100, &two);
    assert_eq!(pool.stopped, two);
    assert_eq!(pool.calls.len(), 5);
}

#[test]
fn a_pool_that_is_mostly_unhealthy_neither_replaces_nor_grows_until_it_recovers() {
    let mut pool = Pool::new(3);
    let most = ["cpu-1", "cpu-2"];

    pool.pass(20, &most);
    pools::submit(&mut pool.harness, 50);
    pool.pass(700, &most);
    assert!(pool.stopped.is_empty(), "{:?}", pool.stopped);
    assert_eq!(pool.started, 3);

    pool.pass(20, &[]);
    assert!(pool.started > 3);
}

#[test]
fn a_pool_without_a_healthy_machine_tries_again_after_half_an_hour() {
    let mut pool = Pool::new(2);
    let all = ["cpu-1", "cpu-2"];

    pool.pass(1_700, &all);
    pools::submit(&mut pool.harness, 2);
    pool.pass(50, &all);
    assert_eq!(pool.started, 2);

    pool.pass(100, &all);
    assert!(pool.started > 2);
}

#[test]
fn a_failed_disk_needs_no_healthy_majority() {
    let mut pool = Pool::new(1);
    pool.kind = FaultKind::Disk;

    pool.pass(650, &["cpu-1"]);
    assert_eq!(pool.stopped, ["cpu-1"]);
}

#[test]
fn a_drain_that_never_ends_delays_the_next_only_for_a_while() {
    let mut pool = Pool::new(5);
    let two = ["cpu-1", "cpu-2"];
    let second = |pool: &Pool| pool.harness.core.state().worker("cpu-2").unwrap().state();

    pool.pass(10, &[]);
    pools::submit(&mut pool.harness, 5);
    pool.pass(1_100, &two);
    assert_eq!(second(&pool), WorkerState::Unhealthy);

    pool.pass(300, &two);
    assert_eq!(second(&pool), WorkerState::Draining);
}

#[test]
fn a_machine_that_idles_because_it_is_unhealthy_gets_its_ten_minutes() {
    let mut pool = Pool::new(1);

    pool.pass(20, &["cpu-1"]);
    pools::submit(&mut pool.harness, 50);
    pool.pass(500, &["cpu-1"]);
    assert!(pool.started > 1);
    assert!(pool.stopped.is_empty(), "{:?}", pool.stopped);

    pool.pass(150, &["cpu-1"]);
    assert_eq!(pool.stopped, ["cpu-1"]);
}

#[test]
fn an_unkillable_process_is_shown_also_by_the_next_leader_and_its_worker_stays_ready() {
    let mut harness = Harness::leader().with_worker(1);
    harness.submit(10, sample::job());
    harness.pass(1_500);

    let fault = WorkerFault {
        attempt: Some(AttemptKey {
            job_id: 1,
            ordinal: 0,
            attempt: 1,
        }),
        ..WorkerFault::new(FaultKind::Process, "process 9 (c\x1bt)".to_owned())
    };
    renew(&mut harness, 1, Some(fault));
    harness.pass(1_500);
    harness.change_leader();
    harness.pass(1_500);

    let worker = harness.core.state().worker("worker-1").unwrap();
    assert_eq!(worker.state(), WorkerState::Ready);
    assert_eq!(worker.reason, "process 9 (c t)");
    assert_eq!(harness.core.figures().worker_faults.process, 1);

    harness.ask(
        11,
        Request::ExplainJob(ExplainJobRequest {
            job_id: 1,
            index: None,
        }),
    );
    let Some((_, Response::Explanation(explanation))) = harness.answers.pop() else {
        panic!("no explanation");
    };
    let summary = explanation.summary;
    assert!(
        summary.ends_with("task 1.0 can't end on worker-1: process 9 (c t)"),
        "{summary}"
    );
}
