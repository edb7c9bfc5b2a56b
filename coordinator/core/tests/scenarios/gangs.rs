//! Multi-node jobs: their validation, the barrier across a change of leader, and commands between nodes.

use coordinator_core::CallId;
use proto::internal::call_request::Request;
use proto::v1::{
    AttemptKey, Checkpoint, ExecTaskRequest, ForkServer, JobSpec, Launch, NodeReady, OpenSession,
    Report, ReportItem, Role, StartNode, TaskArray, coordinator_message::Message as Down,
    open_session::Resume, report_item::Item, worker_message::Message as Up,
};

use crate::{
    harness::Harness,
    sample::{self, FIRST},
};

fn node(ordinal: u32) -> AttemptKey {
    AttemptKey { ordinal, ..FIRST }
}

fn join(harness: &mut Harness, number: u64, labels: &[&str]) {
    let labels = labels
        .iter()
        .map(|label| ((*label).to_owned(), "on".to_owned()))
        .collect();
    let caller = sample::caller(&format!("worker-{number}"), Role::Worker);
    harness.connect(
        number,
        caller,
        OpenSession {
            labels,
            ..sample::opening()
        },
    );
}

/// Workers 1 and 2 hold the nodes of job 1.
fn harness(spec: JobSpec) -> Harness {
    let mut harness = Harness::leader();
    for number in [1, 2] {
        join(
            &mut harness,
            number,
            &[proto::gang::LABEL, proto::archives::LABEL],
        );
    }
    harness.submit(10, JobSpec { nodes: 2, ..spec });
    assert!(harness.core.state().holds(1, &node(0)));
    assert!(harness.core.state().holds(2, &node(1)));
    harness.answers.clear();
    harness
}

fn ready(harness: &mut Harness, stream: u64, rank: u32) {
    let item = Some(Item::Ready(NodeReady {
        address: format!("10.0.0.{rank}"),
        port: 20_000 + rank,
    }));
    let items = vec![ReportItem {
        attempt: Some(node(rank)),
        item,
    }];
    harness.say(
        stream,
        Up::Report(Report {
            first_sequence: 1,
            items,
        }),
    );
}

/// The worker of a node resumes its session on a new stream.
fn resume(harness: &mut Harness, stream: u64, rank: u32) {
    let session = u64::from(rank) + 1;
    let resume = Some(Resume {
        session,
        connection: stream,
        held: vec![node(rank)],
        ..Resume::default()
    });
    let caller = sample::caller(&format!("worker-{session}"), Role::Worker);
    harness.connect(
        stream,
        caller,
        OpenSession {
            resume,
            ..OpenSession::default()
        },
    );
}

fn starts(harness: &mut Harness, stream: u64) -> Vec<StartNode> {
    harness
        .instructions(stream)
        .into_iter()
        .flat_map(|given| given.starts)
        .collect()
}

#[test]
fn the_barrier_outlasts_a_change_of_leader() {
    let mut harness = harness(sample::job());
    ready(&mut harness, 1, 0);
    assert_eq!(starts(&mut harness, 1), []);
    harness.change_leader();
    resume(&mut harness, 22, 1);
    assert_eq!(starts(&mut harness, 22), []);

    ready(&mut harness, 22, 1);
    let addresses = vec!["10.0.0.0".to_owned(), "10.0.0.1".to_owned()];
    let start = |rank| StartNode {
        attempt: Some(node(rank)),
        addresses: addresses.clone(),
        port: 20_000,
    };
    assert_eq!(starts(&mut harness, 22), [start(1)]);
    // Node 0 was away when the barrier opened, and hears of it from yet another leader.
    harness.change_leader();
    resume(&mut harness, 31, 0);
    assert_eq!(starts(&mut harness, 31), [start(0)]);
    harness.core.state().check().unwrap();
}

#[test]
fn the_checkpoint_is_deleted_only_when_all_nodes_have_succeeded() {
    let checkpoint = Some(Checkpoint {
        path: "ckpt".to_owned(),
        interval: None,
    });
    let mut harness = harness(JobSpec {
        checkpoint,
        ..sample::job()
    });
    let deletions = |harness: &mut Harness, worker| {
        let publications = harness
            .instructions(worker)
            .into_iter()
            .flat_map(|given| given.publications);
        publications
            .filter(|publish| publish.has_checkpoint)
            .count()
    };
    harness.report_end(1, 1, node(0), sample::success());
    assert_eq!(deletions(&mut harness, 1), 0);
    harness.report_end(2, 1, node(1), sample::success());
    assert_eq!(
        (deletions(&mut harness, 1), deletions(&mut harness, 2)),
        (1, 0)
    );
}

#[test]
fn a_node_enters_the_nodes_of_its_own_attempt_and_no_other_task() {
    let mut harness = harness(sample::job());
    harness.connect_worker(3);
    harness.submit(11, sample::job());
    let plain = AttemptKey { job_id: 2, ..FIRST };
    for (call, worker, caller, (job_id, index, attempt), is_allowed) in [
        (20, 1, node(0), (1, 1, 1), true),
        (21, 2, node(1), (1, 1, 0), true),
        (22, 1, node(0), (1, 1, 2), false),
        (23, 1, node(0), (2, 0, 1), false),
        (24, 3, plain, (1, 1, 1), false),
        (25, 3, plain, (2, 0, 1), false),
    ] {
        let step = ExecTaskRequest {
            job_id,
            index: Some(index),
            attempt,
            exec_id: "a".to_owned(),
            step: None,
        };
        let worker = sample::caller(&format!("worker-{worker}"), Role::Worker);
        harness.open(
            call,
            worker,
            sample::of_task(caller, Request::ExecTask(step)),
        );
        let refused = harness
            .refused
            .iter()
            .find(|(to, _)| *to == CallId(call))
            .map(|(_, refused)| &*refused.reason);
        assert_eq!(
            refused,
            (!is_allowed).then_some("PERMISSION_DENIED"),
            "call {call}"
        );
        let was_passed_on = harness
            .heard(2)
            .iter()
            .any(|message| matches!(message, Down::Exec(_)));
        assert_eq!(was_passed_on, is_allowed, "call {call}");
    }
}

#[test]
fn an_old_worker_gets_no_node_even_with_the_label() {
    let mut harness = Harness::leader();
    join(&mut harness, 1, &[proto::gang::LABEL]);
    join(&mut harness, 2, &[proto::archives::LABEL]);
    harness.submit(
        10,
        JobSpec {
            nodes: 1,
            ..sample::job()
        },
    );
    assert_eq!(
        harness.core.state().job(1).unwrap().tasks.unwrap().queued,
        1
    );
    join(
        &mut harness,
        3,
        &[proto::gang::LABEL, proto::archives::LABEL],
    );
    assert!(harness.core.state().holds(3, &FIRST));
}

#[test]
fn options_that_do_not_go_together_are_refused() {
    let mut harness = Harness::leader();
    let gang = || JobSpec {
        nodes: 2,
        ..sample::job()
    };
    let array = Some(TaskArray {
        ranges: vec![proto::v1::IndexRange {
            first: 0,
            last: 1,
            step: 1,
        }],
        rows: None,
    });
    for (field, spec) in [
        (
            "procs",
            JobSpec {
                procs: 2,
                ..sample::job()
            },
        ),
        (
            "launch",
            JobSpec {
                launch: Launch::First.into(),
                ..sample::job()
            },
        ),
        (
            "nodes",
            JobSpec {
                nodes: u32::MAX,
                ..gang()
            },
        ),
        (
            "procs",
            JobSpec {
                procs: 4_097,
                ..gang()
            },
        ),
        (
            "launch",
            JobSpec {
                launch: 9,
                ..gang()
            },
        ),
        (
            "ready_time",
            JobSpec {
                ready_time: Some(Default::default()),
                ..gang()
            },
        ),
        ("array", JobSpec { array, ..gang() }),
        (
            "reuse",
            JobSpec {
                reuse: true,
                ..gang()
            },
        ),
        (
            "takes_input",
            JobSpec {
                takes_input: true,
                ..gang()
            },
        ),
        (
            "fork_server",
            JobSpec {
                fork_server: Some(ForkServer::default()),
                ..gang()
            },
        ),
    ] {
        harness.submit(10, spec);
        assert_eq!(
            harness
                .refused
                .pop()
                .map(|(_, refused)| refused.field)
                .as_deref(),
            Some(field)
        );
    }
}
