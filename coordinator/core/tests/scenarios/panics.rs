//! Panics of the rules, planted by labels: how they are named, and what is left after they are skipped.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    time::Duration,
};

use bytes::Bytes;
use coordinator_core::{CallId, Core, Effect, Input, Settings};
use proto::{
    internal::call_request::Request,
    v1::{
        Dependency, DependencyCondition, Ended, JobSpec, JobState, RetryJobRequest, RetryPolicy,
        Role, SetHistoryRequest,
    },
};
use scheduler::{NEWEST_RULES, Panic, PanicGuard, SET_ASIDE_REASON, State};

use crate::{
    harness::{Harness, TERM, settings},
    sample::{self, FIRST},
};

const WORKER: u64 = 1;

#[test]
fn a_panic_names_its_entry_command_and_caller_but_no_secret() {
    let mut harness = Harness::leader();
    let index = harness.index + 1;

    let panic = panic_of(|| submit_three_together(&mut harness));
    assert_eq!(panic.index(), index);
    assert_eq!(
        panic.to_string(),
        format!(
            "command 2 of 3 in entry {index} (SubmitJobs for a new job `bad`, sent by `ann` as request `b`) panicked: \
             a test has planted this panic in SubmitJobs"
        )
    );
}

#[test]
fn a_dropped_submit_leaves_no_trace_and_the_rest_of_its_entry_survives() {
    let mut harness = skipping(NEWEST_RULES);
    submit_three_together(&mut harness);

    let state = harness.core.state();
    assert_eq!(state.job(1).unwrap().name, "before");
    assert_eq!(state.job(2).unwrap().name, "behind");
    assert_eq!(state.job(3), None);

    let [(call, refusal)] = harness.refused.as_slice() else {
        panic!("{:?}", harness.refused);
    };
    assert_eq!(*call, CallId(11));
    assert_eq!(refusal.reason, "INTERNAL");

    let is_snapshot = |effect: &Effect| matches!(effect, Effect::Snapshot { .. });
    assert!(harness.others.iter().any(is_snapshot));
    assert_reported(&harness, "request `b`) panicked");

    let repeat = sample::submit("b", planted("SubmitJobs"));
    assert_eq!(ask(&mut harness, repeat), Err("INTERNAL".to_owned()));
    check_replicas(&harness);
}

#[test]
fn a_member_that_does_not_skip_the_entry_stops_at_it() {
    let mut harness = skipping(NEWEST_RULES);
    let index = harness.index + 1;
    submit_three_together(&mut harness);

    for skip_from in [None, Some(index + 1)] {
        let panic = panic_of(|| drop(replica(&harness.log, skip_from)));
        assert_eq!(panic.index(), index);
    }

    let exact = replica(&harness.log, Some(index));
    assert_eq!(digest(&exact), digest(&harness.core));
}

#[test]
fn a_dropped_retry_leaves_its_job_as_it_was() {
    for place in ["RetryTasks", "Admission"] {
        let mut harness = skipping(NEWEST_RULES);
        harness.submit(10, planted(place));
        harness.ask(11, sample::cancel(1));
        let before = harness.core.state().job(1);

        assert_eq!(ask(&mut harness, retry(1)), Err("INTERNAL".to_owned()));
        assert_eq!(harness.core.state().job(1), before);
        assert_reported(&harness, "RetryTasks for job 1 `bad` of `ann`");
        check_replicas(&harness);
    }
}

#[test]
fn a_panic_before_the_log_names_its_command() {
    let mut harness = Harness::leader();
    harness.submit(10, planted("Admission"));
    harness.ask(11, sample::cancel(1));

    let panic = panic_of(|| harness.ask(12, retry(1))).to_string();
    let culprit = "the check of a new command (RetryTasks for job 1 `bad` of `ann`";
    assert!(panic.starts_with(culprit), "{panic}");
}

#[test]
fn a_job_whose_grant_panics_is_set_aside_under_any_rules() {
    for rules in [1, 9, NEWEST_RULES] {
        let mut harness = skipping(rules);
        let dependent = JobSpec {
            after: vec![Dependency {
                job_id: 1,
                condition: DependencyCondition::Success.into(),
                ..Dependency::default()
            }],
            ..sample::job()
        };
        harness.submit(10, planted("GrantTasks"));
        harness.submit(11, dependent);
        harness.submit(12, sample::job());
        harness.connect_worker(WORKER);

        assert_set_aside(&harness, 1);
        assert_eq!(state_of(&harness, 2), JobState::Skipped);
        assert_eq!(state_of(&harness, 3), JobState::Running);
        assert_reported(&harness, "job 1 `bad` of `ann`, which is now cancelled");
        check_replicas(&harness);
    }
}

#[test]
fn a_job_whose_end_panics_is_set_aside_and_its_worker_goes_on() {
    let mut harness = skipping(NEWEST_RULES).with_worker(WORKER);
    harness.submit(10, planted("WorkerReport"));
    harness.submit(11, sample::job());
    harness.report_end(WORKER, 1, FIRST, sample::success());

    assert_set_aside(&harness, 1);
    assert_eq!(state_of(&harness, 2), JobState::Running);

    let instructions = harness.instructions(WORKER);
    let mut kills = instructions.iter().flat_map(|given| &given.kills);
    assert!(kills.any(|kill| kill.attempt == Some(FIRST)));
    assert_eq!(harness.refused, []);
    check_replicas(&harness);
}

#[test]
fn a_job_whose_timer_panics_is_set_aside() {
    let mut harness = skipping(NEWEST_RULES).with_worker(WORKER);
    let backoff = Duration::from_secs(1).try_into().ok();
    let spec = JobSpec {
        retry: Some(RetryPolicy {
            retries: 1,
            min_backoff: backoff,
            max_backoff: backoff,
            ..RetryPolicy::default()
        }),
        ..planted("Tick")
    };
    let failure = Ended {
        exit_code: 1,
        retryable: true,
        ..sample::success()
    };
    harness.submit(10, spec);
    harness.report_end(WORKER, 1, FIRST, failure);
    assert_eq!(state_of(&harness, 1), JobState::Queued);

    harness.pass(5_000);
    assert_set_aside(&harness, 1);
    check_replicas(&harness);
}

#[test]
fn a_job_whose_archiving_panics_is_removed_and_the_others_are_archived() {
    let mut harness = skipping(NEWEST_RULES);
    harness.submit(10, planted("CutSegment"));
    harness.submit(11, sample::job());
    harness.submit(12, sample::job());
    harness.ask(13, sample::cancel(1));
    harness.ask(14, sample::cancel(2));

    let keep_nothing = SetHistoryRequest {
        keep_jobs: Some(0),
        ..SetHistoryRequest::default()
    };
    harness.ask(15, Request::SetHistory(keep_nothing));
    harness.pass(100);

    let state = harness.core.state();
    assert!(state.was_removed(1));
    assert_eq!(state.removed_jobs(), 1);
    assert_eq!(state.segments()[0].jobs, 1);
    assert_reported(&harness, "job 1 `bad` of `ann`, which is now removed");
    check_replicas(&harness);
}

#[test]
fn a_panic_of_the_planner_names_its_job() {
    let mut harness = Harness::leader();
    harness.submit(10, planted("Plan"));

    let panic = panic_of(|| harness.connect_worker(WORKER)).to_string();
    let culprit = "the planner, while at job 1 `bad` of `ann`, panicked";
    assert!(panic.starts_with(culprit), "{panic}");
}

#[test]
fn a_job_on_which_the_planner_panics_is_cancelled_through_the_log() {
    let mut harness = skipping(NEWEST_RULES);
    harness.submit(10, planted("Plan"));
    harness.submit(11, sample::job());
    harness.connect_worker(WORKER);
    harness.pass(1_000);

    assert_set_aside(&harness, 1);
    assert_eq!(state_of(&harness, 2), JobState::Running);

    let ordinary = replica(&harness.log, None);
    assert_eq!(digest(&ordinary), digest(&harness.core));
}

#[test]
fn a_change_outside_the_log_sets_aside_the_job_that_it_panics_on() {
    let mut harness = Harness::leader();
    harness.submit(10, planted("Restore"));
    harness.submit(11, sample::job());
    let restore = |state: &mut State| {
        for job in (1..=2).filter(|job| !state.job_has_ended(*job)) {
            state.panic_if_planted(job, "Restore");
        }
    };

    let mut state = harness.core.state().clone();
    let panic = PanicGuard::new(None)
        .change(&mut state, "the restore", restore)
        .unwrap_err();

    let mut state = harness.core.state().clone();
    PanicGuard::new(Some(panic.index()))
        .change(&mut state, "the restore", restore)
        .unwrap();
    assert!(state.job_has_ended(1));
    assert!(!state.job_has_ended(2));
    state.check().unwrap();
}

/// A job that panics at this place, and has a secret.
fn planted(place: &str) -> JobSpec {
    JobSpec {
        name: "bad".to_owned(),
        labels: [("millgrid-test-panic".to_owned(), place.to_owned())].into(),
        env: [("PASSWORD".to_owned(), "hunter2".to_owned())].into(),
        ..sample::job()
    }
}

fn retry(job_id: u64) -> Request {
    Request::RetryJob(RetryJobRequest {
        job_id,
        ..RetryJobRequest::default()
    })
}

/// A leader that skips all panics.
fn skipping(newest_rules: u32) -> Harness {
    let settings = Settings {
        skip_panics_from: Some(0),
        newest_rules,
        cut_pause_ms: 0,
        ..settings()
    };
    Harness::new(settings).leading()
}

/// Submits a job that panics between two others, all in one entry, as the calls 10 to 12.
fn submit_three_together(harness: &mut Harness) {
    let named = |name: &str| JobSpec {
        name: name.to_owned(),
        ..sample::job()
    };
    let requests = [
        sample::submit("a", named("before")),
        sample::submit("b", planted("SubmitJobs")),
        sample::submit("c", named("behind")),
    ];

    for (call, request) in (10..).zip(requests) {
        let open = Input::Open {
            call: CallId(call),
            caller: sample::caller("ann", Role::Client),
            request,
        };
        harness.core.step(open, harness.now_ms, 0);
    }
    harness.step(Input::Tick);
}

/// Makes a call, and returns the reason if it is refused.
fn ask(harness: &mut Harness, request: Request) -> Result<(), String> {
    let caller = sample::caller("ann", Role::Client);
    harness.call(caller, request).map(drop)
}

fn panic_of(work: impl FnOnce()) -> Panic {
    let payload = catch_unwind(AssertUnwindSafe(work)).unwrap_err();
    *payload.downcast().unwrap()
}

/// Another member, which has applied this log.
fn replica(log: &[Bytes], skip_panics_from: Option<u64>) -> Core {
    let settings = Settings {
        proposer: 8,
        skip_panics_from,
        ..settings()
    };
    let mut core = Core::new(settings, 0, State::new());

    for (index, data) in (1..).zip(log) {
        let committed = Input::Committed {
            index,
            term: TERM,
            data: data.clone(),
        };
        core.step(committed, 0, 0);
    }
    core
}

fn digest(core: &Core) -> [u8; 32] {
    core.state().digest_of_all(|| {})
}

/// Checks the leader's state, and that a member that catches up gets the same one.
#[track_caller]
fn check_replicas(harness: &Harness) {
    harness.core.state().check().unwrap();

    let late = replica(&harness.log, Some(0));
    assert_eq!(digest(&late), digest(&harness.core));
}

fn state_of(harness: &Harness, job: u64) -> JobState {
    harness.core.state().job(job).unwrap().state()
}

#[track_caller]
fn assert_set_aside(harness: &Harness, id: u64) {
    let job = harness.core.state().job(id).unwrap();
    assert_eq!(job.state(), JobState::Cancelled);
    assert_eq!(job.reason, SET_ASIDE_REASON);
}

#[track_caller]
fn assert_reported(harness: &Harness, words: &str) {
    let has_words = |effect: &Effect| matches!(effect, Effect::PanicSkipped { report } if report.contains(words));
    assert!(
        harness.others.iter().any(has_words),
        "no report has: {words}"
    );
}
