//! A leader whose disk is almost full refuses new work, and nothing else.

use proto::internal::{Refusal, call_request::Request};
use proto::v1;

use coordinator_core::{Input, Settings, refusal};

use crate::{
    harness::{Harness, settings},
    sample,
};

fn full() -> Harness {
    let mut harness = Harness::new(Settings {
        disk: "/data of `c1`".to_owned(),
        ..settings()
    })
    .leading();
    harness.step(Input::DiskLow(true));
    harness
}

/// Whether a call reaches the log.
fn is_proposed(harness: &mut Harness, request: Request) -> bool {
    let before = harness.index;
    harness.ask(harness.finished.len() as u64, request);
    harness.index > before
}

#[test]
fn a_leader_with_a_full_disk_refuses_new_jobs_and_nothing_else() {
    let mut harness = full();
    let flow = Request::SubmitJobs(v1::SubmitJobsRequest {
        specs: vec![sample::job()],
        ..Default::default()
    });
    let blob = Request::UploadBlob(v1::UploadBlobRequest {
        data: vec![1].into(),
    });
    for request in [sample::submit("a", sample::job()), flow, blob] {
        assert!(!is_proposed(&mut harness, request));
        let Refusal {
            code,
            reason,
            message,
            ..
        } = harness.refused.pop().unwrap().1;
        assert_eq!(
            (code, &*reason),
            (refusal::Code::ResourceExhausted as i32, "DISK_LOW")
        );
        assert!(message.contains("/data of `c1`"), "{message}");
    }
    let cancel = v1::CancelJobRequest {
        request_id: "c".to_owned(),
        job_id: 1,
        ..Default::default()
    };
    assert!(is_proposed(&mut harness, Request::CancelJob(cancel)));
    let hold = v1::HoldJobRequest {
        request_id: "d".to_owned(),
        job_id: 1,
    };
    assert!(is_proposed(&mut harness, Request::HoldJob(hold)));
    let drain = v1::DrainWorkerRequest {
        request_id: "e".to_owned(),
        name: "w".to_owned(),
        ..Default::default()
    };
    assert!(is_proposed(&mut harness, Request::DrainWorker(drain)));
}

#[test]
fn it_takes_them_again_when_there_is_space_and_whoever_leads() {
    let mut harness = full();
    // The low-disk flag survives changes of leadership.
    harness.change_leader();
    harness.submit(9, sample::job());
    assert_eq!(harness.refused.pop().unwrap().1.reason, "DISK_LOW");
    harness.step(Input::DiskLow(false));
    assert!(is_proposed(
        &mut harness,
        sample::submit("a", sample::job())
    ));
    assert!(harness.refused.is_empty());
}

#[test]
fn whoever_repeats_an_accepted_submit_is_answered_on_a_full_disk_too() {
    let mut harness = Harness::leader();
    harness.ask(9, sample::submit("a", sample::job()));
    harness.step(Input::DiskLow(true));
    assert!(is_proposed(
        &mut harness,
        sample::submit("a", sample::job())
    ));
    assert!(harness.refused.is_empty());
    assert_eq!(harness.core.state().newest_job_of("ann"), Some(1));
}
