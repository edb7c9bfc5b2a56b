//! A leader that may have been replaced acknowledges no write of a user, and keeps serving workers and reads.

use coordinator_core::{CallId, refusal};
use proto::{
    internal::{StreamConnect, call_request::Request},
    v1::{GetJobRequest, JobState, Role},
};

use crate::{
    harness::Harness,
    sample::{self, FIRST},
};

/// The calls that were refused since the last look, all for the lack of a confirmation.
fn paused(harness: &mut Harness) -> Vec<u64> {
    let check = |(CallId(call), why): (CallId, proto::internal::Refusal)| {
        assert_eq!(
            (why.code, &*why.reason),
            (refusal::Code::Unavailable as i32, "ACTIVE_UNCONFIRMED")
        );
        call
    };
    harness.refused.drain(..).map(check).collect()
}

#[test]
fn users_writes_are_refused_while_reads_and_task_ends_go_on() {
    let mut harness = Harness::leader().with_worker(1);
    harness.submit(2, sample::job());
    harness.core.allow_writes_until(0);
    let before = harness.index;
    harness.submit(3, sample::job());
    harness.ask(4, sample::cancel(1));
    harness.ask(5, Request::StreamConnect(StreamConnect {}));
    harness.open(
        6,
        sample::caller("w1", Role::Worker),
        sample::of_task(FIRST, sample::submit("t", sample::job())),
    );
    harness.ask(
        7,
        Request::GetJob(GetJobRequest {
            job_id: 1,
            ..GetJobRequest::default()
        }),
    );
    assert_eq!(
        (paused(&mut harness), harness.index),
        (vec![3, 4, 5, 6], before)
    );
    assert!(harness.finished.contains(&CallId(7)));
    harness.report_end(1, 1, FIRST, sample::success());
    assert_eq!(
        harness.core.state().job(1).unwrap().state(),
        JobState::Succeeded
    );

    harness.core.allow_writes_until(u64::MAX);
    harness.submit(8, sample::job());
    assert!(paused(&mut harness).is_empty());
    assert!(harness.core.state().job(2).is_some());
}

#[test]
fn a_write_that_was_proposed_before_a_freeze_is_not_acknowledged_after_it() {
    let mut harness = Harness::leader();
    harness.core.allow_writes_until(harness.now_ms + 20_000);
    harness.by_hand = true;
    harness.ask(1, Request::StreamConnect(StreamConnect {}));
    harness.submit(2, sample::job());
    harness.now_ms += 20_000;
    let entry = harness.proposed.remove(0);
    harness.commit(entry);
    harness.pass(0);
    assert_eq!(paused(&mut harness), [1, 2]);
    assert!(harness.answers.is_empty(), "{:?}", harness.answers);
}
