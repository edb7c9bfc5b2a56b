//! A leader that may have been replaced acknowledges no write of a user, and keeps serving workers and reads.

use coordinator_core::{CallId, refusal};
use proto::{
    internal::{StreamConnect, call_request::Request},
    v1::{GetJobRequest, JobState, Role},
};

use crate::{
    office::Office,
    sample::{self, FIRST},
};

/// The calls that were refused since the last look, all for the lack of a confirmation.
fn paused(office: &mut Office) -> Vec<u64> {
    let check = |(CallId(call), why): (CallId, proto::internal::Refusal)| {
        assert_eq!((why.code, &*why.reason), (refusal::Code::Unavailable as i32, "ACTIVE_UNCONFIRMED"));
        call
    };
    office.refused.drain(..).map(check).collect()
}

#[test]
fn users_writes_are_refused_while_reads_and_task_ends_go_on() {
    let mut office = Office::leader().with_worker(1);
    office.submit(2, sample::job());
    office.core.allow_writes_until(0);
    let before = office.index;
    office.submit(3, sample::job());
    office.ask(4, sample::cancel(1));
    office.ask(5, Request::StreamConnect(StreamConnect {}));
    office.open(6, sample::caller("w1", Role::Worker), sample::of_task(FIRST, sample::submit("t", sample::job())));
    office.ask(7, Request::GetJob(GetJobRequest { job_id: 1, ..GetJobRequest::default() }));
    assert_eq!((paused(&mut office), office.index), (vec![3, 4, 5, 6], before));
    assert!(office.finished.contains(&CallId(7)));
    office.report_end(1, 1, FIRST, sample::success());
    assert_eq!(office.core.state().job(1).unwrap().state(), JobState::Succeeded);

    office.core.allow_writes_until(u64::MAX);
    office.submit(8, sample::job());
    assert!(paused(&mut office).is_empty() && office.core.state().job(2).is_some());
}

#[test]
fn a_write_that_was_proposed_before_a_freeze_is_not_acknowledged_after_it() {
    let mut office = Office::leader();
    office.core.allow_writes_until(office.now_ms + 20_000);
    office.by_hand = true;
    office.ask(1, Request::StreamConnect(StreamConnect {}));
    office.submit(2, sample::job());
    office.now_ms += 20_000;
    let entry = office.proposed.remove(0);
    office.commit(entry);
    office.pass(0);
    assert_eq!(paused(&mut office), [1, 2]);
    assert!(office.answers.is_empty(), "{:?}", office.answers);
}
