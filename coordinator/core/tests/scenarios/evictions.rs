//! Evictions after a change of leader, while workers reconnect.

use proto::{
    internal::call_request::Request,
    v1::{
        AttemptKey, CreateQueueRequest, JobSpec, OpenSession, QueueSettings, Renew, Role,
        open_session::Resume, worker_message::Message as Up,
    },
};

use crate::{
    harness::Harness,
    sample::{self, FIRST},
};

/// The number of a worker's second stream is its session plus this.
const RESUMED: u64 = 20;

fn resume(harness: &mut Harness, session: u64, held: Vec<AttemptKey>) {
    let resume = Resume {
        session,
        connection: 2,
        held,
        ..Resume::default()
    };
    let open = OpenSession {
        resume: Some(resume),
        ..sample::opening()
    };

    let caller = sample::caller(&format!("worker-{session}"), Role::Worker);
    harness.connect(RESUMED + session, caller, open);
    harness.pass(10);
}

/// An urgent job waits at a new leader. Worker 1 is back with a preemptible task, and the idle worker 2 is not back yet.
fn after_failover() -> Harness {
    let mut harness = Harness::leader().with_worker(1);
    let settings = QueueSettings {
        tier: Some(-1),
        preemptible: Some(true),
        min_run: Some(prost_types::Duration::default()),
        ..QueueSettings::default()
    };
    let create = CreateQueueRequest {
        name: "night".to_owned(),
        settings: Some(settings),
        ..CreateQueueRequest::default()
    };
    harness.ask(10, Request::CreateQueue(create));

    let victim = JobSpec {
        queue: "night".to_owned(),
        ..sample::job()
    };
    harness.submit(11, victim);
    harness.pass(10);
    harness.connect_worker(2);
    harness.pass(10);

    harness.change_leader();
    resume(&mut harness, 1, vec![FIRST]);
    harness.submit(12, sample::job());
    harness.pass(10);
    harness
}

fn is_evicted(harness: &Harness) -> bool {
    harness.core.state().max_grace_ms(&FIRST).is_some()
}

#[test]
fn a_new_leader_evicts_only_once_all_workers_are_back() {
    let mut harness = after_failover();
    resume(&mut harness, 2, Vec::new());
    assert!(!is_evicted(&harness), "the idle worker has room");

    harness.submit(13, sample::job());
    harness.pass(10);
    assert!(is_evicted(&harness));
}

#[test]
fn a_worker_that_stays_away_delays_evictions_by_two_renewals() {
    let mut harness = after_failover();
    for _ in 0..7 {
        assert!(!is_evicted(&harness));
        harness.say(RESUMED + 1, Up::Renew(Renew::default()));
        harness.pass(1_000);
    }
    assert!(is_evicted(&harness));
}
