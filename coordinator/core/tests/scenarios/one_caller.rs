//! Bounds on the cost of one caller that never reads, or asks for a lot.

use coordinator_core::{CallId, Input, limits};
use proto::internal::call_request::Request;
use proto::v1::{JobSpec, ReadLogsRequest, Resources, WatchJobsRequest};

use crate::{harness::Harness, sample};

const WATCH: u64 = 50;

fn labelled() -> JobSpec {
    JobSpec {
        labels: [("of".to_owned(), "me".to_owned())].into(),
        ..sample::job()
    }
}

#[test]
fn a_watch_that_nobody_reads_ends_with_a_reason_and_another_goes_on() {
    let mut harness = Harness::leader();
    let watch = || {
        Request::WatchJobs(WatchJobsRequest {
            labels: labelled().labels,
            ..WatchJobsRequest::default()
        })
    };
    harness.ask(WATCH, watch());
    harness.ask(WATCH + 1, watch());
    for call in 100..100 + 4 * u64::from(limits::MAX_UNREAD_MESSAGES) {
        harness.submit(call, labelled());
        harness.step(Input::Taken {
            call: CallId(WATCH + 1),
            count: 1,
        });
    }
    assert_eq!(
        harness.told(WATCH).len(),
        limits::MAX_UNREAD_MESSAGES as usize,
        "then it waits for its reader"
    );
    harness.pass(limits::UNREAD_TIMEOUT_MS - 1);
    assert_eq!(harness.refused, []);
    harness.pass(1);
    let [(call, refused)] = &harness.refused[..] else {
        panic!("{:?}", harness.refused)
    };
    assert_eq!(
        (call, refused.reason.as_str(), refused.code),
        (&CallId(WATCH), "NOT_READ", 14)
    );
    // A new watch resumes from the last message that was read, and misses nothing.
    let resume_token = harness.told(WATCH)[3].resume_token.clone();
    let request = WatchJobsRequest {
        labels: labelled().labels,
        resume_token,
        ..WatchJobsRequest::default()
    };
    harness.ask(WATCH + 2, Request::WatchJobs(request));
    let told: Vec<u64> = harness
        .told(WATCH + 2)
        .iter()
        .flat_map(|news| news.jobs.iter().map(|job| job.id))
        .collect();
    assert_eq!(
        told,
        (4..=4 * u64::from(limits::MAX_UNREAD_MESSAGES)).collect::<Vec<_>>()
    );
}

#[test]
fn a_log_that_waits_for_its_task_is_not_one_that_nobody_reads() {
    let mut harness = Harness::leader();
    harness.submit(2, sample::job());
    harness.ask(
        3,
        Request::ReadLogs(ReadLogsRequest {
            job_id: 1,
            follow: true,
            ..ReadLogsRequest::default()
        }),
    );
    harness.pass(10 * limits::UNREAD_TIMEOUT_MS);
    assert_eq!(harness.refused, []);
}

/// Each message must fit the size limits of the relay and of the agent.
#[test]
fn many_long_scripts_come_to_a_worker_in_several_messages() {
    const JOBS: u64 = 90;
    let mut harness = Harness::leader();
    for call in 100..100 + JOBS {
        let resources = Some(Resources {
            cpu_milli: 10,
            ..Resources::default()
        });
        harness.submit(
            call,
            JobSpec {
                script: vec![b'#'; 240 << 10].into(),
                resources,
                ..sample::job()
            },
        );
    }
    harness.connect_worker(1);
    let messages = harness.instructions(1);
    let granted: usize = messages.iter().map(|message| message.grants.len()).sum();
    let jobs: usize = messages.iter().map(|message| message.jobs.len()).sum();
    assert_eq!((granted, jobs), (JOBS as usize, JOBS as usize));
    let largest = messages
        .iter()
        .map(prost::Message::encoded_len)
        .max()
        .unwrap();
    assert!(
        largest < limits::MAX_INSTRUCTION_BYTES + limits::SPEC_BYTES,
        "{largest} bytes"
    );
}
