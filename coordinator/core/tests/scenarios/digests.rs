//! Digests of three members, compared by each of them.

use bytes::Bytes;
use coordinator_core::{CallId, Core, Effect, Input, Settings};
use proto::internal::{
    Command, Entry, Mark, MarkDigests, MemberReport, StreamConnect, call_request::Request, command,
};
use proto::v1::{Role, StreamJobsRequest};
use scheduler::State;

use crate::{harness::settings, sample};

/// Member 1 of three, which leads, with a mark of the whole state at index 2.
fn leader() -> (Core, MarkDigests) {
    let settings = Settings {
        member: 1,
        members: vec![1, 2, 3],
        newest_rules: scheduler::OLDEST_RULES,
        ..settings()
    };
    let mut core = Core::new(settings, 0, State::new());
    core.step(
        Input::Role {
            term: 1,
            leading: true,
        },
        0,
        0,
    );
    core.step(
        Input::Committed {
            index: 1,
            term: 1,
            data: Bytes::new(),
        },
        0,
        0,
    );
    let digest = mark(&mut core, 2);
    (core, digest)
}

/// Applies a mark, computes its digests, and returns them as this member reports them.
fn mark(core: &mut Core, index: u64) -> MarkDigests {
    let commands = vec![Command {
        command: Some(command::Command::Mark(Mark { whole: true })),
    }];
    let data = proto::entry::encode(&Entry {
        proposer: 7,
        sequence: index,
        time_ms: 0,
        wall_ms: 0,
        commands,
    });
    core.step(
        Input::Committed {
            index,
            term: 1,
            data,
        },
        0,
        0,
    );
    let asked = core
        .flush(0, 0)
        .into_iter()
        .find_map(|output| match output {
            Effect::Digest { index, state } => Some((index, state.digest_of_all(|| {}))),
            _ => None,
        });
    let (index, digest) = asked.expect("a mark of the whole state asks for its digest");
    core.step(
        Input::Digested {
            index,
            digest,
            took_ms: 1,
        },
        0,
        0,
    );
    let told = core
        .flush(0, 0)
        .into_iter()
        .find_map(|output| match output {
            Effect::Report(report) => report
                .marks
                .iter()
                .find(|mark| mark.index == index)
                .cloned(),
            _ => None,
        });
    told.expect("what was computed is told")
}

/// Delivers another member's digests.
fn report(core: &mut Core, from: u64, said: &MarkDigests) -> Vec<Effect> {
    let marks = vec![said.clone()];
    let report = MemberReport {
        cluster_id: "c".to_owned(),
        from,
        boot: from,
        marks,
        ..MemberReport::default()
    };
    core.step(Input::Reported(Box::new(report)), 0, 0);
    core.flush(0, 0)
}

/// Whether the core halts at another member's digests.
fn hear(core: &mut Core, from: u64, said: &MarkDigests) -> bool {
    report(core, from, said)
        .iter()
        .any(|output| matches!(output, Effect::Halt { .. }))
}

fn submit(core: &mut Core) -> Result<(), String> {
    let caller = sample::caller("ada", Role::Client);
    let request = sample::submit("", sample::job());
    core.step(
        Input::Open {
            call: CallId(1),
            caller,
            request,
        },
        0,
        0,
    );
    refusal(core)
}

/// The reason for which a call was just refused, if one was.
fn refusal(core: &mut Core) -> Result<(), String> {
    let refused = core
        .flush(0, 0)
        .into_iter()
        .find_map(|output| match output {
            Effect::Finish {
                result: Err(refused),
                ..
            } => Some(refused.reason),
            _ => None,
        });
    refused.map_or(Ok(()), Err)
}

fn differing(digests: &MarkDigests) -> MarkDigests {
    MarkDigests {
        whole: vec![9; 32].into(),
        ..digests.clone()
    }
}

#[test]
fn members_that_agree_go_on() {
    let (mut core, digests) = leader();
    assert!(!hear(&mut core, 2, &digests));
    assert!(!hear(&mut core, 3, &digests));
    assert!(!core.is_split());
    assert_eq!(submit(&mut core), Ok(()));
}

#[test]
fn who_differs_from_two_that_agree_stops() {
    let (mut core, digests) = leader();
    assert!(!hear(&mut core, 2, &differing(&digests)));
    assert!(hear(&mut core, 3, &differing(&digests)));
}

#[test]
fn who_agrees_with_one_goes_on_whatever_the_third_says() {
    let (mut core, digests) = leader();
    assert!(!hear(&mut core, 2, &differing(&digests)));
    assert!(core.is_split());
    assert!(!hear(&mut core, 3, &digests));
    assert!(!core.is_split());
    assert_eq!(submit(&mut core), Ok(()));
}

#[test]
fn at_one_to_one_new_jobs_are_refused_until_a_later_mark_is_agreed_on() {
    let (mut core, digests) = leader();
    hear(&mut core, 2, &differing(&digests));
    assert_eq!(submit(&mut core), Err("DIVERGED".to_owned()));
    let later = mark(&mut core, 3);
    assert_eq!(
        submit(&mut core),
        Err("DIVERGED".to_owned()),
        "nobody has agreed yet"
    );
    hear(&mut core, 3, &later);
    assert_eq!(submit(&mut core), Ok(()));
}

#[test]
fn a_digest_of_events_that_differs_counts_alike() {
    let (mut core, digests) = leader();
    let other = MarkDigests {
        chain: vec![9; 32].into(),
        ..digests
    };
    assert!(!hear(&mut core, 2, &other));
    assert!(core.is_split());
    assert!(hear(&mut core, 3, &other));
}

#[test]
fn what_a_stranger_says_counts_for_nothing() {
    let (mut core, digests) = leader();
    assert!(!hear(&mut core, 2, &differing(&digests)));
    assert!(!hear(&mut core, 4, &differing(&digests)));
}

#[test]
fn what_is_heard_is_not_answered_with_a_report() {
    let (mut core, digests) = leader();
    let outputs = report(&mut core, 2, &digests);
    assert!(
        !outputs
            .iter()
            .any(|output| matches!(output, Effect::Report(_))),
        "{outputs:?}"
    );
}

#[test]
fn an_open_stream_takes_no_jobs_once_replicas_differ() {
    let (mut core, digests) = leader();
    let caller = sample::caller("ada", Role::Client);
    let request = Request::StreamConnect(StreamConnect {});
    core.step(
        Input::Open {
            call: CallId(1),
            caller,
            request,
        },
        0,
        0,
    );
    let send = |core: &mut Core, first_sequence, jobs| {
        let specs = vec![sample::job(); jobs];
        let message = StreamJobsRequest {
            stream_id: "s".to_owned(),
            first_sequence,
            specs,
            ..Default::default()
        };
        core.step(
            Input::Stream {
                call: CallId(1),
                message,
            },
            0,
            0,
        );
        refusal(core)
    };
    assert_eq!(send(&mut core, 1, 1), Ok(()));
    hear(&mut core, 2, &differing(&digests));
    assert_eq!(
        send(&mut core, 2, 0),
        Ok(()),
        "a message without jobs is no new work"
    );
    assert_eq!(send(&mut core, 2, 1), Err("DIVERGED".to_owned()));
}
