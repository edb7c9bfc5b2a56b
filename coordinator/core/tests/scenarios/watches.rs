//! Watches by label, and the batching of changes.

use coordinator_core::{CallId, Input};
use proto::internal::call_request::Request;
use proto::v1::{
    HoldJobRequest, JobSpec, ReleaseJobRequest, RemoveJobRequest, TaskState, WatchJobsRequest,
    WatchJobsResponse,
};

use crate::{
    harness::Harness,
    sample::{self, FIRST},
};

const WATCH: u64 = 50;

fn submit(harness: &mut Harness, call: u64, labels: &[(&str, &str)]) {
    let labels = labels
        .iter()
        .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
        .collect();
    harness.submit(
        call,
        JobSpec {
            labels,
            ..sample::job()
        },
    );
}

fn watch(patience_ms: i32) -> WatchJobsRequest {
    let labels =
        [("of", "me"), ("run", "7")].map(|(name, value)| (name.to_owned(), value.to_owned()));
    let patience = Some(prost_types::Duration {
        seconds: 0,
        nanos: patience_ms * 1_000_000,
    });
    WatchJobsRequest {
        labels: labels.into(),
        tasks: true,
        patience,
        ..WatchJobsRequest::default()
    }
}

/// The jobs whose tasks were told of, message by message.
fn jobs(told: &[WatchJobsResponse]) -> Vec<Vec<u64>> {
    told.iter()
        .map(|news| news.tasks.iter().map(|task| task.job_id).collect())
        .collect()
}

#[test]
fn a_watch_by_labels_tells_of_jobs_that_come_later_and_of_no_others() {
    let mut harness = Harness::leader().with_worker(1);
    submit(&mut harness, 2, &[("of", "me"), ("run", "7")]);
    harness.ask(WATCH, Request::WatchJobs(watch(0)));
    submit(&mut harness, 3, &[("of", "me"), ("run", "8")]);
    submit(&mut harness, 4, &[("run", "7"), ("of", "me"), ("more", "")]);
    submit(&mut harness, 5, &[("of", "me")]);
    let told = harness.told(WATCH);
    assert!(told[0].reset, "what is there already is listed");
    assert!(told[0].jobs.is_empty(), "what is there already is listed");
    assert_eq!(jobs(&told[1..]), [[3]]);
    harness.report_end(1, 1, FIRST, sample::success());
    let told = harness.told(WATCH);
    let [.., last] = &told[..] else {
        panic!("{told:?}")
    };
    assert_eq!(
        (last.tasks[0].job_id, last.tasks[0].state()),
        (1, TaskState::Succeeded),
        "it is one of them all the same"
    );

    // A resumed watch gets the changes that it missed, and later ones.
    harness.step(Input::Hangup {
        call: CallId(WATCH),
    });
    submit(&mut harness, 6, &[("of", "me"), ("run", "7")]);
    submit(&mut harness, 7, &[]);
    let resume_token = last.resume_token.clone();
    harness.answers.clear();
    harness.ask(
        WATCH + 1,
        Request::WatchJobs(WatchJobsRequest {
            resume_token,
            ..watch(0)
        }),
    );
    let told = harness.told(WATCH + 1);
    assert!(!told[0].reset);
    assert!(jobs(&told).concat().contains(&5), "{told:?}");
    assert!(!jobs(&told).concat().contains(&6), "{told:?}");
    submit(&mut harness, 8, &[("of", "me"), ("run", "7")]);
    assert_eq!(jobs(&harness.told(WATCH + 1)).concat().last(), Some(&7));
}

#[test]
fn news_wait_for_company_and_ends_do_not() {
    let mut harness = Harness::leader().with_worker(1);
    harness.ask(WATCH, Request::WatchJobs(watch(20)));
    submit(&mut harness, 2, &[("of", "me"), ("run", "7")]);
    assert_eq!(harness.told(WATCH).len(), 1, "the reset alone");
    harness.pass(19);
    assert_eq!(harness.told(WATCH).len(), 1);
    harness.report_end(1, 1, FIRST, sample::success());
    let told = harness.told(WATCH);
    assert_eq!(
        (told.len(), told[1].tasks[0].state()),
        (2, TaskState::Succeeded),
        "its start was never told alone"
    );
    // Changes other than ends are sent once the delay is over.
    submit(&mut harness, 3, &[("of", "me"), ("run", "7")]);
    let job_id = 2;
    harness.ask(
        4,
        Request::HoldJob(HoldJobRequest {
            job_id,
            request_id: String::new(),
        }),
    );
    harness.ask(
        5,
        Request::ReleaseJob(ReleaseJobRequest {
            job_id,
            request_id: String::new(),
        }),
    );
    assert_eq!(harness.told(WATCH).len(), 2);
    harness.pass(20);
    assert_eq!(jobs(&harness.told(WATCH))[2..], [[2]]);
}

#[test]
fn a_watch_ends_when_its_job_is_removed_before_the_end_was_told() {
    let mut harness = Harness::leader().with_worker(1);
    let job_id = 1;
    submit(&mut harness, 2, &[]);
    harness.ask(
        WATCH,
        Request::WatchJobs(WatchJobsRequest {
            job_ids: vec![job_id],
            ..WatchJobsRequest::default()
        }),
    );
    // The reader takes nothing, so these changes use up its room.
    for call in (100..140).step_by(2) {
        harness.ask(
            call,
            Request::HoldJob(HoldJobRequest {
                job_id,
                request_id: String::new(),
            }),
        );
        harness.ask(
            call + 1,
            Request::ReleaseJob(ReleaseJobRequest {
                job_id,
                request_id: String::new(),
            }),
        );
    }
    harness.report_end(1, 1, FIRST, sample::success());
    for call in [3, 4] {
        harness.ask(
            call,
            Request::RemoveJob(RemoveJobRequest {
                job_id,
                request_id: "once".to_owned(),
            }),
        );
    }
    assert_eq!(harness.refused, []);
    harness.step(Input::Taken {
        call: CallId(WATCH),
        count: 16,
    });
    let refused: Vec<_> = harness
        .refused
        .iter()
        .map(|(call, why)| (call.0, why.message.as_str()))
        .collect();
    assert_eq!(refused, [(WATCH, "job 1 doesn't exist")]);
}

#[test]
fn wrong_watches_are_refused() {
    let mut harness = Harness::leader().with_worker(1);
    submit(&mut harness, 2, &[]);
    let both = WatchJobsRequest {
        job_ids: vec![1],
        ..watch(0)
    };
    let nothing = WatchJobsRequest::default();
    let long = WatchJobsRequest {
        patience: Some(prost_types::Duration {
            seconds: 11,
            nanos: 0,
        }),
        ..watch(0)
    };
    let labels = (0..17)
        .map(|number| (number.to_string(), String::new()))
        .collect();
    let many = WatchJobsRequest {
        labels,
        ..WatchJobsRequest::default()
    };
    for (call, (request, field)) in (WATCH..).zip([
        (both, "labels"),
        (nothing, "job_ids"),
        (long, "patience"),
        (many, "labels"),
    ]) {
        harness.ask(call, Request::WatchJobs(request));
        assert_eq!(harness.refused.pop().unwrap().1.field, field);
    }
}
