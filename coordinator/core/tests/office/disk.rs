//! A leader whose disk is almost full refuses new work, and nothing else.

use proto::internal::{Refusal, call_request::Request};
use proto::v1;

use coordinator_core::{Input, Settings, refusal};

use crate::{
    office::{Office, settings},
    sample,
};

fn full() -> Office {
    let mut office = Office::new(Settings { disk: "/data of `c1`".to_owned(), ..settings() }).leading();
    office.step(Input::DiskLow(true));
    office
}

/// Whether a call reaches the log.
fn is_proposed(office: &mut Office, request: Request) -> bool {
    let before = office.index;
    office.ask(office.finished.len() as u64, request);
    office.index > before
}

#[test]
fn a_leader_with_a_full_disk_refuses_new_jobs_and_nothing_else() {
    let mut office = full();
    let flow = Request::SubmitJobs(v1::SubmitJobsRequest { specs: vec![sample::job()], ..Default::default() });
    let blob = Request::UploadBlob(v1::UploadBlobRequest { data: vec![1].into() });
    for request in [sample::submit("a", sample::job()), flow, blob] {
        assert!(!is_proposed(&mut office, request));
        let Refusal { code, reason, message, .. } = office.refused.pop().unwrap().1;
        assert_eq!((code, &*reason), (refusal::Code::ResourceExhausted as i32, "DISK_LOW"));
        assert!(message.contains("/data of `c1`"), "{message}");
    }
    let cancel = v1::CancelJobRequest { request_id: "c".to_owned(), job_id: 1, ..Default::default() };
    assert!(is_proposed(&mut office, Request::CancelJob(cancel)));
    let hold = v1::HoldJobRequest { request_id: "d".to_owned(), job_id: 1 };
    assert!(is_proposed(&mut office, Request::HoldJob(hold)));
    let drain = v1::DrainWorkerRequest { request_id: "e".to_owned(), name: "w".to_owned(), ..Default::default() };
    assert!(is_proposed(&mut office, Request::DrainWorker(drain)));
}

#[test]
fn it_takes_them_again_when_there_is_room_and_whoever_leads() {
    let mut office = full();
    // The low-disk flag survives changes of leadership.
    office.change_leader();
    office.submit(9, sample::job());
    assert_eq!(office.refused.pop().unwrap().1.reason, "DISK_LOW");
    office.step(Input::DiskLow(false));
    assert!(is_proposed(&mut office, sample::submit("a", sample::job())) && office.refused.is_empty());
}

#[test]
fn whoever_repeats_an_accepted_submit_is_answered_on_a_full_disk_too() {
    let mut office = Office::leader();
    office.ask(9, sample::submit("a", sample::job()));
    office.step(Input::DiskLow(true));
    assert!(is_proposed(&mut office, sample::submit("a", sample::job())) && office.refused.is_empty());
    assert_eq!(office.core.state().newest_job_of("ann"), Some(1));
}
