//! Reads at a coordinator that follows.

use bytes::Bytes;
use coordinator_core::{CallId, Input, Settings, answered_anywhere};
use proto::internal::call_request::Request;
use proto::v1::{CancelJobRequest, ListQueuesRequest};

use crate::harness::{Harness, settings};

/// A follower with five applied entries, whose rules don't rise.
fn follower() -> Harness {
    let mut follower = Harness {
        by_hand: true,
        ..Harness::new(Settings {
            newest_rules: scheduler::OLDEST_RULES,
            ..settings()
        })
    };
    follower.step(Input::Led(true));
    follower.apply(5);
    follower
}

impl Harness {
    fn apply(&mut self, until: u64) {
        for index in self.core.applied_index() + 1..=until {
            self.step(Input::Committed {
                index,
                term: 1,
                data: Bytes::new(),
            });
        }
    }

    fn served(&self) -> Vec<CallId> {
        self.answers.iter().map(|(call, _)| *call).collect()
    }

    fn read(&mut self, call: u64) {
        self.ask(call, Request::ListQueues(ListQueuesRequest::default()));
    }

    fn check_refused(&self, calls: &[u64]) {
        let refused: Vec<u64> = self.refused.iter().map(|(call, _)| call.0).collect();
        assert_eq!(refused, calls);
        assert!(
            self.refused
                .iter()
                .all(|(_, refusal)| refusal.reason == "NOT_LEADER")
        );
        assert!(self.others.is_empty(), "{:?}", self.others);
    }
}

#[test]
fn a_read_is_answered_when_the_leader_has_said_how_far_and_the_state_is_there() {
    let mut follower = follower();
    follower.read(1);
    assert!(follower.served().is_empty());
    let first = follower.round.take().unwrap();
    follower.read(2);
    assert_eq!(
        follower.round, None,
        "who comes later waits for the next question"
    );
    follower.step(Input::ReadReady {
        context: first,
        index: 7,
    });
    let second = follower.round.take().unwrap();
    assert!(follower.served().is_empty());
    follower.apply(7);
    assert_eq!(follower.served(), [CallId(1)]);
    follower.step(Input::ReadReady {
        context: second,
        index: 7,
    });
    assert_eq!(follower.served(), [CallId(1), CallId(2)]);
    follower.check_refused(&[]);
}

#[test]
fn what_only_a_leader_can_do_is_refused() {
    let mut follower = follower();
    let cancel = Request::CancelJob(CancelJobRequest::default());
    assert!(!answered_anywhere(&cancel));
    follower.ask(1, cancel);
    follower.check_refused(&[1]);
}

#[test]
fn without_a_leader_reads_are_refused_those_that_wait_for_the_state_too() {
    let mut follower = follower();
    follower.read(1);
    let context = follower.round.take().unwrap();
    follower.step(Input::ReadReady { context, index: 9 });
    follower.read(2);
    follower.step(Input::Led(false));
    follower.read(3);
    follower.check_refused(&[1, 2, 3]);
    follower.apply(9);
    assert!(follower.served().is_empty());
    assert!(follower.others.is_empty());
}

#[test]
fn a_question_that_is_lost_and_a_state_that_does_not_come_are_not_waited_for() {
    let mut follower = follower();
    follower.read(1);
    let context = follower.round.take().unwrap();
    follower.step(Input::ReadLost { context });
    follower.check_refused(&[1]);
    follower.read(2);
    let context = follower.round.take().unwrap();
    follower.step(Input::ReadReady { context, index: 9 });
    follower.pass(150);
    follower.check_refused(&[1]);
    follower.pass(150);
    follower.check_refused(&[1, 2]);
}

#[test]
fn reads_that_wait_at_who_is_elected_are_answered_by_the_new_leader() {
    let mut follower = follower();
    follower.read(1);
    let context = follower.round.take().unwrap();
    follower.step(Input::Role {
        term: 2,
        leading: true,
    });
    follower.step(Input::Led(false));
    follower.step(Input::ReadLost { context });
    follower.now_ms += 100;
    follower.step(Input::Committed {
        index: 6,
        term: 2,
        data: Bytes::new(),
    });
    let context = follower.round.take().unwrap();
    follower.step(Input::ReadReady { context, index: 6 });
    assert_eq!(follower.served(), [CallId(1)]);
    follower.check_refused(&[]);
}
