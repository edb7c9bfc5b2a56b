//! Bounds on the cost of one caller that never reads, or asks for a lot.

use coordinator_core::{CallId, Input, limits};
use proto::internal::call_request::Request;
use proto::v1::{JobSpec, ReadLogsRequest, Resources, WatchJobsRequest};

use crate::{office::Office, sample};

const WATCH: u64 = 50;

fn labelled() -> JobSpec {
    JobSpec { labels: [("of".to_owned(), "me".to_owned())].into(), ..sample::job() }
}

#[test]
fn a_watch_that_nobody_reads_ends_with_a_reason_and_another_goes_on() {
    let mut office = Office::leader();
    let watch = || Request::WatchJobs(WatchJobsRequest { labels: labelled().labels, ..WatchJobsRequest::default() });
    office.ask(WATCH, watch());
    office.ask(WATCH + 1, watch());
    for call in 100..100 + 4 * u64::from(limits::UNTAKEN_MESSAGES) {
        office.submit(call, labelled());
        office.step(Input::Taken { call: CallId(WATCH + 1), count: 1 });
    }
    assert_eq!(office.told(WATCH).len(), limits::UNTAKEN_MESSAGES as usize, "then it waits for its reader");
    office.pass(limits::UNREAD_MS - 1);
    assert_eq!(office.refused, []);
    office.pass(1);
    let [(call, refused)] = &office.refused[..] else { panic!("{:?}", office.refused) };
    assert_eq!((call, refused.reason.as_str(), refused.code), (&CallId(WATCH), "NOT_READ", 14));
    // A new watch resumes from the last message that was read, and misses nothing.
    let resume_token = office.told(WATCH)[3].resume_token.clone();
    let request = WatchJobsRequest { labels: labelled().labels, resume_token, ..WatchJobsRequest::default() };
    office.ask(WATCH + 2, Request::WatchJobs(request));
    let told: Vec<u64> = office.told(WATCH + 2).iter().flat_map(|news| news.jobs.iter().map(|job| job.id)).collect();
    assert_eq!(told, (4..=4 * u64::from(limits::UNTAKEN_MESSAGES)).collect::<Vec<_>>());
}

#[test]
fn a_log_that_waits_for_its_task_is_not_one_that_nobody_reads() {
    let mut office = Office::leader();
    office.submit(2, sample::job());
    office.ask(3, Request::ReadLogs(ReadLogsRequest { job_id: 1, follow: true, ..ReadLogsRequest::default() }));
    office.pass(10 * limits::UNREAD_MS);
    assert_eq!(office.refused, []);
}

/// Each message must fit the size limits of the relay and of the agent.
#[test]
fn many_long_scripts_come_to_a_worker_in_several_messages() {
    const JOBS: u64 = 90;
    let mut office = Office::leader();
    for call in 100..100 + JOBS {
        let resources = Some(Resources { cpu_milli: 10, ..Resources::default() });
        office.submit(call, JobSpec { script: vec![b'#'; 240 << 10].into(), resources, ..sample::job() });
    }
    office.connect_worker(1);
    let messages = office.instructions(1);
    let granted: usize = messages.iter().map(|message| message.grants.len()).sum();
    let jobs: usize = messages.iter().map(|message| message.jobs.len()).sum();
    assert_eq!((granted, jobs), (JOBS as usize, JOBS as usize));
    let largest = messages.iter().map(prost::Message::encoded_len).max().unwrap();
    assert!(largest < limits::INSTRUCTION_BYTES + limits::SPEC_BYTES, "{largest} bytes");
}
