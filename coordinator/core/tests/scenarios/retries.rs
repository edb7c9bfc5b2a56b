//! A retry passes the leader's checks of a submit, as far as they concern it.

use coordinator_core::Input;
use proto::{
    internal::{Caller, call_request::Request},
    v1::{JobSpec, RetryJobRequest, SecretGrant, SetSecretRequest, UserRole},
};

use crate::{harness::Harness, sample};

const SOURCE: &str = "file:key";

fn bob() -> Caller {
    sample::user("bob", UserRole::Submitter)
}

fn submit_and_cancel(harness: &mut Harness, spec: JobSpec) {
    harness.call(bob(), sample::submit("", spec)).unwrap();
    harness.call(bob(), sample::cancel(1)).unwrap();
}

/// Retries job 1. Returns the reason of a refusal.
fn retry(harness: &mut Harness, request_id: &str) -> Result<(), String> {
    let request = RetryJobRequest {
        request_id: request_id.to_owned(),
        job_id: 1,
        ..RetryJobRequest::default()
    };

    harness.call(bob(), Request::RetryJob(request)).map(drop)
}

fn set_grant(revoked: bool) -> Request {
    let grant = SecretGrant {
        source: SOURCE.to_owned(),
        owner: "bob".to_owned(),
        queue: String::new(),
    };

    Request::SetSecret(SetSecretRequest {
        request_id: String::new(),
        grant: Some(grant),
        revoked,
    })
}

#[test]
fn a_full_disk_refuses_a_retry_but_answers_the_repeat_of_an_accepted_one() {
    let mut harness = Harness::leader();
    submit_and_cancel(&mut harness, sample::job());
    assert_eq!(retry(&mut harness, "first"), Ok(()));
    harness.call(bob(), sample::cancel(1)).unwrap();

    harness.step(Input::DiskLow(true));
    assert_eq!(retry(&mut harness, "first"), Ok(()));
    assert!(harness.core.state().job_has_ended(1));
    assert_eq!(retry(&mut harness, "second").unwrap_err(), "DISK_LOW");

    harness.step(Input::DiskLow(false));
    assert_eq!(retry(&mut harness, "second"), Ok(()));
}

#[test]
fn a_plain_retry_is_refused_while_its_tasks_would_be_denied_a_secret() {
    let mut harness = Harness::leader();
    harness.ask(1, set_grant(false));
    let spec = JobSpec {
        secrets: [("KEY".to_owned(), SOURCE.to_owned())].into(),
        ..sample::job()
    };
    submit_and_cancel(&mut harness, spec);

    harness.ask(2, set_grant(true));
    assert_eq!(retry(&mut harness, "").unwrap_err(), "SECRET_NOT_GRANTED");

    harness.ask(3, set_grant(false));
    assert_eq!(retry(&mut harness, ""), Ok(()));
}
