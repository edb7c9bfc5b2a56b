//! Workers that restart, are lost, or have a token that runs out.

use coordinator_core::{CallId, Input, Settings};
use proto::{
    internal::{Caller, Grant, MemberReport, call_request::Request, call_response::Response},
    v1::{self, OpenSession, Role, WorkerState, open_session::Resume},
};
use scheduler::{Feature, NEWEST_RULES};

use crate::{
    harness::{Harness, settings},
    sample,
};

fn with_token(id: &str) -> Caller {
    let grant = Grant {
        source: format!("token:{id}"),
        pool: "cpu".to_owned(),
        ..Grant::default()
    };
    Caller {
        grant: Some(grant),
        ..sample::caller("w1", Role::Worker)
    }
}

/// Resumes session 1 with a fact about the machine, and with claims that only a certificate can make.
fn resume(harness: &mut Harness, connection: u64) {
    let labels = [("sandbox", "off"), ("data", "clinical")];
    let open = OpenSession {
        resume: Some(Resume {
            session: 1,
            connection,
            ..Resume::default()
        }),
        pool: "trusted".to_owned(),
        labels: labels
            .map(|(name, value)| (name.into(), value.into()))
            .into(),
        ..sample::opening()
    };
    harness.connect(connection, with_token("1"), open);
}

fn ask(harness: &mut Harness, request: Request) -> Response {
    harness
        .call(sample::caller("admin", Role::Client), request)
        .unwrap()
}

/// All workers, from pages of one.
fn list(harness: &mut Harness, include_lost: bool) -> Vec<v1::Worker> {
    let mut workers = Vec::new();
    let mut page_token = String::new();
    loop {
        let request = v1::ListWorkersRequest {
            page_size: 1,
            page_token,
            include_lost,
        };
        let Response::ListWorkers(page) = ask(harness, Request::ListWorkers(request)) else {
            panic!("not a list");
        };

        workers.extend(page.workers);
        if page.next_page_token.is_empty() {
            return workers;
        }
        page_token = page.next_page_token;
    }
}

#[test]
fn a_resume_claims_no_more_than_the_certificate_allows() {
    let mut harness = Harness::leader();
    harness.connect(1, with_token("1"), sample::opening());

    resume(&mut harness, 2);

    let worker = harness.core.state().worker("w1").unwrap();
    assert_eq!(worker.pool, "cpu");
    assert_eq!(worker.labels, [("sandbox".into(), "off".into())].into());
}

#[test]
fn a_worker_that_has_restarted_under_older_rules_is_asked_again() {
    let mut harness = Harness::new(Settings {
        member: 1,
        members: vec![1, 2],
        ..settings()
    })
    .leading();
    let report = |harness: &mut Harness, newest_rules| {
        let report = MemberReport {
            cluster_id: settings().cluster_id,
            from: 2,
            newest_rules,
            ..MemberReport::default()
        };
        harness.step(Input::Reported(Box::new(report)));
        (0..6).for_each(|_| harness.pass(1_000));
    };

    report(&mut harness, Feature::CurrentDescriptions.since() - 1);
    harness.connect(1, with_token("1"), sample::opening());
    resume(&mut harness, 2);
    assert!(harness.sessions().contains(&(CallId(2), 1)));
    assert!(!harness.core.state().session_has_label(1, "sandbox"));

    report(&mut harness, NEWEST_RULES);
    assert_eq!(harness.core.figures().attached_sessions, 0);

    resume(&mut harness, 3);
    harness.pass(1_000);
    assert!(harness.core.state().session_has_label(1, "sandbox"));
    assert_eq!(harness.core.figures().attached_sessions, 1);
}

#[test]
fn lost_workers_are_counted_and_listed_on_request_under_any_leader() {
    let mut harness = Harness::leader().with_worker(1).with_worker(3);
    (0..40).for_each(|_| harness.pass(1_000));
    harness.change_leader();
    harness.connect_worker(2);

    let cordon = v1::CordonWorkerRequest {
        name: "worker-3".to_owned(),
        ..Default::default()
    };
    ask(&mut harness, Request::CordonWorker(cordon));
    harness.pass(2_000);

    let states = Vec::from_iter(list(&mut harness, true).iter().map(v1::Worker::state));
    assert_eq!(
        states,
        [WorkerState::Lost, WorkerState::Ready, WorkerState::Lost]
    );
    assert_eq!(list(&mut harness, false).len(), 1);
    for state in [WorkerState::Ready, WorkerState::Lost, WorkerState::Cordoned] {
        assert_eq!(harness.core.figures().workers.of(state), 1, "{state:?}");
    }
}

#[test]
fn a_token_is_reported_before_and_after_its_expiry() {
    let cases = [(30 * 86_400, 0, false), (86_400, 1, false), (2, 1, true)];

    for (seconds, expiring, is_spent) in cases {
        let mut harness = Harness::leader();
        harness.wall_lead_ms = Some(0);

        let secret_hash = vec![7; 32];
        let id = scheduler::token_id(&secret_hash);
        let create = v1::CreateTokenRequest {
            secret_hash: secret_hash.into(),
            pool: "cpu".to_owned(),
            lifetime: Some(proto::Duration { seconds, nanos: 0 }),
            ..Default::default()
        };
        ask(&mut harness, Request::CreateToken(create));

        harness.connect(1, with_token(&id), sample::opening());
        harness.pass(4_000);

        let worker = list(&mut harness, false).remove(0);
        assert_eq!(worker.token_is_spent, is_spent);
        assert_eq!(worker.token_expire_time.is_none(), is_spent);
        assert_eq!(harness.core.figures().workers_with_expiring_token, expiring);
    }
}
