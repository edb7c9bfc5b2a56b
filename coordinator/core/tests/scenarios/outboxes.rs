//! The outboxes at a leader: members whose settings differ, confirmations, and the right to use a webhook.

use coordinator_core::{Delivery, Input, Settings, WebhookClaim};
use proto::{
    internal::{MemberReport, call_request::Request, call_response::Response},
    v1::{self, Destination, JobSpec, UserRole, WebhookState, WebhookStatus},
};

use crate::{
    harness::{Harness, settings},
    sample,
};

const SOURCE: &str = "ssm:/lab/bob/slack";

fn hooked(webhook: &str) -> JobSpec {
    JobSpec {
        webhook: webhook.to_owned(),
        ..sample::job()
    }
}

fn set_grant(revoked: bool) -> Request {
    let grant = Some(v1::SecretGrant {
        source: SOURCE.to_owned(),
        owner: "bob".to_owned(),
        queue: String::new(),
    });
    Request::SetSecret(v1::SetSecretRequest {
        request_id: String::new(),
        grant,
        revoked,
    })
}

fn report(harness: &mut Harness, from: u64, newest_rules: u32, accounting: bool) {
    let report = MemberReport {
        cluster_id: "c".to_owned(),
        from,
        newest_rules,
        accounting,
        ..MemberReport::default()
    };
    harness.step(Input::Reported(Box::new(report)));
    harness.pass(1_000);
}

fn accounting(harness: &Harness) -> (bool, u64) {
    let outbox = harness.core.state().outbox(Destination::Accounting);
    (outbox.is_open(), outbox.waiting())
}

#[test]
fn accounting_opens_after_the_upgrade_and_closes_only_when_no_voter_has_it() {
    let of_three = |member| Settings {
        member,
        members: vec![1, 2, 3],
        proposer: member,
        ..settings()
    };
    let mut first = Harness::new(Settings {
        accounting: true,
        ..of_three(1)
    })
    .leading();
    report(&mut first, 2, 9, false);
    report(&mut first, 3, 8, false);
    assert_eq!(
        (accounting(&first), first.core.figures().rejected_commands),
        ((false, 0), 0)
    );
    report(&mut first, 3, 9, false);
    first.submit(1, sample::job());
    first.ask(2, sample::cancel(1));

    let mut second = Harness::new(of_three(2));
    first
        .log
        .iter()
        .for_each(|entry| second.commit(entry.clone()));
    let mut second = second.leading();
    report(&mut second, 3, 9, false);
    assert_eq!(accounting(&second), (true, 1), "the first leader is down");
    report(&mut second, 1, 9, true);
    assert_eq!(accounting(&second), (true, 1));
    report(&mut second, 1, 9, false);
    assert_eq!(accounting(&second), (false, 0));
}

#[test]
fn webhooks_behind_a_failing_one_leave_with_their_statuses() {
    const JOBS: u64 = 600;
    let mut harness = Harness::leader();
    for job in 1..=JOBS {
        harness.submit(2 * job, hooked(SOURCE));
        harness.ask(2 * job + 1, sample::cancel(job));
    }
    let status = |position| {
        let state = if position == 0 {
            WebhookState::Pending
        } else {
            WebhookState::Failed
        };
        WebhookStatus {
            state: state.into(),
            detail: format!("reason {position}"),
        }
    };
    for position in 0..JOBS {
        harness.step(Input::Delivery(Delivery::Webhook {
            position,
            status: status(position),
        }));
    }
    (0..3).for_each(|_| harness.pass(1_000));
    let state = harness.core.state();
    assert_eq!(
        state
            .outbox(Destination::Webhooks)
            .since(0)
            .map(|(position, _)| position)
            .collect::<Vec<_>>(),
        [0]
    );
    assert!((1..=JOBS).all(|job| state.webhook_status(job) == Some(status(job - 1))));
    let entries = harness.index;
    harness.pass(1_000);
    assert_eq!(harness.index, entries, "a waiting webhook costs no entries");
}

#[test]
fn a_webhook_needs_a_grant_and_a_pasted_url_is_never_quoted() {
    let mut harness = Harness::leader();
    let bob = sample::user("bob", UserRole::Submitter);
    let mut call = 0;
    for (webhook, reason) in [
        (SOURCE, "SECRET_NOT_GRANTED"),
        ("https://example.org/hunter2", "INVALID_ARGUMENT"),
    ] {
        let specs = vec![sample::job(), hooked(webhook)];
        let name = "nightly".to_owned();
        let cron = "0 0 * * *".to_owned();
        for request in [
            sample::submit("", hooked(webhook)),
            Request::SubmitJobs(v1::SubmitJobsRequest {
                specs: specs.clone(),
                ..Default::default()
            }),
            Request::SetSchedule(v1::SetScheduleRequest {
                name,
                cron,
                specs,
                ..Default::default()
            }),
        ] {
            call += 1;
            harness.open(call, bob.clone(), request);
            let (_, refusal) = harness.refused.pop().unwrap();
            assert_eq!(refusal.reason, reason, "{refusal:?}");
            assert!(!format!("{refusal:?}").contains("hunter2"));
        }
    }
}

#[test]
fn a_webhook_is_private_and_its_revocation_fails_no_task() {
    let mut harness = Harness::leader().with_worker(1);
    let user = |name| {
        sample::user(
            name,
            if name == "bob" {
                UserRole::Submitter
            } else {
                UserRole::Viewer
            },
        )
    };
    harness.ask(2, set_grant(false));
    harness
        .call(user("bob"), sample::submit("", hooked(SOURCE)))
        .unwrap();
    let claim = WebhookClaim::of("bob", &harness.core.state().spec(1).unwrap());
    assert!(claim.is_granted(harness.core.state()));
    harness.ask(3, set_grant(true));
    assert!(!claim.is_granted(harness.core.state()));
    let check = Request::CheckSecrets(v1::CheckSecretsRequest {
        attempt: Some(sample::FIRST),
    });
    harness
        .call(sample::caller("worker-1", v1::Role::Worker), check)
        .unwrap();

    harness.report_end(1, 1, sample::FIRST, sample::success());
    let seen = ["bob", "eve"].map(|name| {
        let get = Request::GetJob(v1::GetJobRequest {
            job_id: 1,
            ..Default::default()
        });
        let Ok(Response::Job(job)) = harness.call(user(name), get) else {
            panic!("{name} can't see the job")
        };
        (job.spec.unwrap().webhook, job.webhook_status.is_some())
    });
    assert_eq!(seen, [(SOURCE.to_owned(), true), (String::new(), false)]);
}
