//! A retry passes the leader's checks of a submit, as far as they concern it.

use coordinator_core::Input;
use proto::{
    internal::{Caller, call_request::Request},
    v1::{
        Dependency, DependencyCondition, DependentsCheck, JobSpec, RetryJobRequest, SecretGrant,
        SetSecretRequest, UserRole, dependents_check::Selection,
    },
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

/// A grid with the cancelled jobs 1 and 2, and job 3, which was skipped because it waits for both.
fn cancelled_pair() -> Harness {
    let mut harness = Harness::leader();
    let after = |job_id| Dependency {
        job_id,
        condition: DependencyCondition::Success.into(),
        exit_codes: Vec::new(),
    };
    let merge = JobSpec {
        after: vec![after(1), after(2)],
        ..sample::job()
    };

    for spec in [sample::job(), sample::job(), merge] {
        harness.call(bob(), sample::submit("", spec)).unwrap();
    }
    harness.call(bob(), sample::cancel(1)).unwrap();
    harness.call(bob(), sample::cancel(2)).unwrap();
    harness
}

/// Retries job 1 as the first of several. Returns the reason of a refusal, which must have changed nothing.
fn retry_first(later_ids: &[u64], only_later_jobs: bool) -> Result<(), String> {
    let whole_job = |job_id: &u64| Selection {
        job_id: *job_id,
        ranges: Vec::new(),
    };
    let check = DependentsCheck {
        all: false,
        later_jobs: later_ids.iter().map(whole_job).collect(),
        only_later_jobs,
    };
    let request = RetryJobRequest {
        job_id: 1,
        check_dependents: Some(check),
        ..RetryJobRequest::default()
    };

    let mut harness = cancelled_pair();
    let answer = harness.call(bob(), Request::RetryJob(request));
    assert_eq!(harness.core.state().job_has_ended(1), answer.is_err());
    answer.map(drop)
}

#[test]
fn a_retry_is_refused_if_that_of_a_later_named_job_would_be() {
    assert_eq!(retry_first(&[2, 3], true), Ok(()));
    assert_eq!(retry_first(&[2, 9999], true).unwrap_err(), "JOB_NOT_FOUND");
    assert_eq!(retry_first(&[2, 2], true).unwrap_err(), "NOTHING_TO_RETRY");
}

#[test]
fn a_dependent_of_another_failed_job_is_an_obstacle_only_if_it_is_named() {
    assert_eq!(retry_first(&[], false), Ok(()));
    assert_eq!(retry_first(&[3], false).unwrap_err(), "DEPENDENCY");
    assert_eq!(retry_first(&[3], true).unwrap_err(), "DEPENDENCY");
}
