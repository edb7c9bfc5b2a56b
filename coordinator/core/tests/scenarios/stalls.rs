//! Stall limits and stragglers.

use proto::{
    internal::{call_request::Request, call_response::Response},
    v1::{
        AttemptKey, AttemptUsage, Cause, Ended, IndexRange, JobSpec, JobState, ListProgressRequest,
        NodeReady, OpenSession, Renew, Report, ReportItem, RetryPolicy, RetryRule, Role, Started,
        Straggler, Stragglers, TaskArray, report_item::Item, worker_message::Message as Up,
    },
};

use crate::{
    harness::Harness,
    sample::{self, FIRST},
};

fn task(ordinal: u32) -> AttemptKey {
    AttemptKey { ordinal, ..FIRST }
}

fn with_stall_limit(seconds: i64) -> JobSpec {
    JobSpec {
        stall: Some(proto::Duration { seconds, nanos: 0 }),
        ..sample::job()
    }
}

fn stalled(exit_code: i32) -> Ended {
    Ended {
        cause: Cause::Stalled.into(),
        exit_code,
        retryable: true,
        ..Ended::default()
    }
}

/// Connects a worker of this release.
fn join(harness: &mut Harness, number: u64) {
    let labels = [
        proto::gang::LABEL,
        proto::archives::LABEL,
        proto::stall::LABEL,
    ]
    .map(|name| (name.to_owned(), "on".to_owned()))
    .into();
    let caller = sample::caller(&format!("worker-{number}"), Role::Worker);
    let open = OpenSession {
        labels,
        ..sample::opening()
    };
    harness.connect(number, caller, open);
}

fn report(harness: &mut Harness, worker: u64, first_sequence: u64, key: AttemptKey, item: Item) {
    let items = vec![ReportItem {
        attempt: Some(key),
        item: Some(item),
    }];
    let report = Report {
        first_sequence,
        items,
    };
    harness.say(worker, Up::Report(report));
}

#[test]
fn a_job_with_a_stall_limit_waits_for_a_worker_that_enforces_it() {
    let mut harness = Harness::leader().with_worker(1);
    harness.submit(10, with_stall_limit(60));
    assert!(!harness.core.state().holds(1, &FIRST));

    join(&mut harness, 2);
    harness.pass(100);
    assert!(harness.core.state().holds(2, &FIRST));
}

#[test]
fn a_stall_limit_below_a_second_is_refused() {
    let submit = sample::submit("", with_stall_limit(0));
    let answer = Harness::leader().call(sample::caller("ann", Role::Client), submit);
    assert_eq!(answer.unwrap_err(), "INVALID_ARGUMENT");
}

#[test]
fn a_stall_uses_a_retry_unless_the_rules_leave_it_out() {
    for (retries, causes, is_retried) in [
        (1, vec![], true),
        (1, vec![Cause::Stalled], true),
        (1, vec![Cause::TimeLimit], false),
        (0, vec![], false),
    ] {
        let rule = |cause: &Cause| RetryRule {
            cause: (*cause).into(),
            ..RetryRule::default()
        };
        let retry = RetryPolicy {
            retries,
            rules: causes.iter().map(rule).collect(),
            ..RetryPolicy::default()
        };
        let spec = JobSpec {
            retry: Some(retry),
            requeue_exit: 85,
            ..with_stall_limit(60)
        };

        let mut harness = Harness::leader();
        join(&mut harness, 1);
        harness.submit(10, spec);
        harness.report_end(1, 1, FIRST, stalled(85));

        let job = harness.core.state().job(1).unwrap();
        let has_failed = job.state() == JobState::Failed;
        assert_eq!(has_failed, !is_retried, "{retries} retries on {causes:?}");
        assert_eq!(job.cause() == Cause::Stalled, has_failed);
    }
}

/// Workers 1 and 2 run the nodes of job 1.
fn running_nodes() -> Harness {
    let mut harness = Harness::leader();
    join(&mut harness, 1);
    join(&mut harness, 2);
    let spec = JobSpec {
        nodes: 2,
        ..with_stall_limit(60)
    };
    harness.submit(10, spec);

    for rank in [0, 1] {
        let ready = NodeReady {
            address: format!("10.0.0.{}", rank + 1),
            port: 20_000,
        };
        report(
            &mut harness,
            u64::from(rank) + 1,
            1,
            task(rank),
            Item::Ready(ready),
        );
    }
    harness
}

/// Renews a session with these silent ranks, and returns the ranks that the leader then stops.
fn renew(harness: &mut Harness, worker: u64, silent: &[u32]) -> Vec<u32> {
    let renew = Renew {
        silent_nodes: silent.iter().copied().map(task).collect(),
        ..Renew::default()
    };
    harness.say(worker, Up::Renew(renew));

    [1, 2]
        .into_iter()
        .flat_map(|worker| harness.instructions(worker))
        .flat_map(|instructions| instructions.stalled_nodes)
        .map(|key| key.ordinal)
        .collect()
}

#[test]
fn nodes_are_stopped_only_when_all_are_silent_and_the_log_gets_nothing_before() {
    let mut harness = running_nodes();
    let index = harness.index;

    // A worker can't speak for another's node.
    assert!(renew(&mut harness, 1, &[0, 1]).is_empty());
    // Node 0 writes again before node 1 falls silent.
    assert!(renew(&mut harness, 1, &[]).is_empty());
    assert!(renew(&mut harness, 2, &[1]).is_empty());

    assert_eq!(renew(&mut harness, 1, &[0]), [0, 1]);
    assert_eq!(harness.index, index);

    // The failure that the stop has caused on one node doesn't hide the stall.
    let reset = Ended {
        exit_code: 1,
        ..sample::success()
    };
    harness.report_end(2, 2, task(1), reset);
    harness.report_end(1, 2, task(0), stalled(0));
    assert_eq!(harness.core.state().job(1).unwrap().cause(), Cause::Stalled);
}

#[test]
fn a_node_that_has_succeeded_keeps_no_other_from_stalling() {
    let mut harness = running_nodes();
    harness.report_end(1, 2, task(0), sample::success());
    assert_eq!(renew(&mut harness, 2, &[1]), [1]);
}

#[test]
fn the_list_of_a_worker_that_is_no_longer_heard_stops_nothing() {
    let mut harness = running_nodes();
    assert!(renew(&mut harness, 1, &[0]).is_empty());
    harness.pass(100);

    for _ in 0..3 {
        harness.pass(3_000);
        renew(&mut harness, 2, &[]);
        harness.pass(100);
    }
    assert!(renew(&mut harness, 2, &[1]).is_empty());
}

fn stragglers(harness: &mut Harness, index: Option<u64>) -> Option<Stragglers> {
    let request = Request::ListProgress(ListProgressRequest {
        job_ids: vec![1],
        index,
        stragglers: true,
        ..ListProgressRequest::default()
    });
    let answer = harness.call(sample::caller("ann", Role::Client), request);
    let Ok(Response::ListProgress(mut listed)) = answer else {
        panic!("{answer:?}")
    };
    listed.progress.pop()?.stragglers
}

#[test]
fn a_straggler_is_timed_from_its_start_and_has_its_workers_figures() {
    let mut harness = Harness::leader().with_worker(1);
    let range = IndexRange {
        first: 10,
        last: 11,
        step: 1,
    };
    let array = TaskArray {
        ranges: vec![range],
        rows: None,
    };
    let spec = JobSpec {
        array: Some(array),
        ..sample::job()
    };
    harness.submit(10, spec);

    let quick = Ended {
        run_ms: 1_000,
        ..sample::success()
    };
    harness.report_end(1, 1, task(0), quick);
    harness.pass(100);
    assert!(harness.core.state().holds(1, &task(1)));

    // The second task stages its inputs for long.
    harness.pass(7_000);
    assert_eq!(stragglers(&mut harness, None), None);
    report(
        &mut harness,
        1,
        2,
        task(1),
        Item::Started(Started::default()),
    );
    harness.pass(5_000);
    assert_eq!(stragglers(&mut harness, None), None);

    let usage = vec![AttemptUsage {
        attempt: Some(task(1)),
        cpu_milli: 20,
        memory_mib: 1,
        no_output_ms: Some(u64::MAX),
    }];
    let renew = Renew {
        usage,
        ..Renew::default()
    };
    harness.say(1, Up::Renew(renew));
    harness.pass(2_000);

    let straggler = Straggler {
        index: 11,
        worker: "worker-1".to_owned(),
        run_ms: 7_000,
        no_output_ms: Some(7_000),
        cpu_milli: Some(20),
    };
    let expected = Some(Stragglers {
        count: 1,
        usual_ms: 1_000,
        tasks: vec![straggler],
    });
    assert_eq!(stragglers(&mut harness, None), expected);
    assert_eq!(stragglers(&mut harness, Some(11)), expected);
    assert_eq!(stragglers(&mut harness, Some(10)), None);
}
