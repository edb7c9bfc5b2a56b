//! Streams of submits: through a change of leader nothing is lost and nothing becomes two jobs.

use bytes::Bytes;
use coordinator_core::{CallId, Input, Settings};
use proto::internal::{StreamConnect, call_request::Request, call_response::Response};
use proto::v1::{JobSpec, QuotaSettings, Role, SetQuotaRequest, StreamJobsRequest};

use crate::{
    harness::{Harness, TERM, settings},
    sample,
};

/// A coordinator that leads alone, elected over this log: what it proposes is committed when the test says so.
fn elect(proposer: u64, log: Vec<Bytes>) -> Harness {
    let mut harness = Harness {
        by_hand: true,
        ..Harness::new(Settings {
            proposer,
            ..settings()
        })
    };
    log.into_iter().for_each(|data| harness.commit(data));

    let mut leader = harness.leading();
    leader.commit_all();
    leader
}

impl Harness {
    fn commit_all(&mut self) {
        while !self.proposed.is_empty() {
            let data = self.proposed.remove(0);
            self.commit(data);
            self.step(Input::Tick);
        }
    }

    fn stream(&mut self, call: u64) {
        self.ask(call, Request::StreamConnect(StreamConnect {}));
    }

    fn send(&mut self, call: u64, first_sequence: u64, commands: &[&str]) {
        let spec = |command: &&str| JobSpec {
            command: vec![(*command).to_owned()],
            ..JobSpec::default()
        };
        let specs = commands.iter().map(spec).collect();
        let message = StreamJobsRequest {
            stream_id: "s".to_owned(),
            first_sequence,
            specs,
            ..Default::default()
        };
        self.step(Input::Stream {
            call: CallId(call),
            message,
        });
    }

    /// Each answer's sequence number, with its job or the refused field.
    fn answered(&self) -> Vec<(u64, Result<u64, String>)> {
        let mut all = Vec::new();
        for (_, answer) in &self.answers {
            let Response::StreamJobs(answer) = answer else {
                continue;
            };
            for run in &answer.accepted {
                let job = |more| (run.first_sequence + more, Ok(run.first_job_id + more));
                all.extend((0..u64::from(run.count)).map(job));
            }
            all.extend(
                answer
                    .refused
                    .iter()
                    .map(|refused| (refused.sequence, Err(refused.field.clone()))),
            );
        }
        all.sort();
        all
    }

    fn jobs(&self) -> usize {
        (1..)
            .take_while(|id| self.core.state().job(*id).is_some())
            .count()
    }
}

#[test]
fn what_a_leader_took_with_it_is_sent_again_and_becomes_no_second_job() {
    let mut first = elect(1, Vec::new());
    first.stream(1);
    first.send(1, 1, &["true", "true"]);
    first.commit_all();
    first.send(1, 3, &["true", "true"]);
    first.send(1, 5, &["true"]);
    // The third message never reached the log, and the answers to the second were lost.
    let second = first.proposed.remove(0);
    let log = [first.log.clone(), vec![second]].concat();
    assert_eq!(first.answered(), [(1, Ok(1)), (2, Ok(2))]);

    let mut next = elect(2, log);
    next.stream(7);
    next.send(7, 3, &["true", "true", "true"]);
    next.commit_all();
    assert_eq!(next.answered(), [(3, Ok(3)), (4, Ok(4)), (5, Ok(5))]);
    assert_eq!((next.jobs(), next.finished.len()), (5, 0));
}

#[test]
fn a_job_that_is_none_is_refused_alone_and_again_when_it_is_sent_again() {
    let mut leader = elect(1, Vec::new());
    leader.stream(1);
    leader.send(1, 1, &["true", "", "true"]);
    leader.commit_all();
    let expected = [(1, Ok(1)), (2, Err("command".to_owned())), (3, Ok(2))];
    assert_eq!(leader.answered(), expected);

    let mut next = elect(2, leader.log);
    next.stream(1);
    next.send(1, 1, &["true", "", "true"]);
    next.commit_all();
    assert_eq!(next.answered(), expected);
    assert_eq!(next.jobs(), 2);
}

#[test]
fn numbers_that_jump_end_the_stream() {
    let mut leader = elect(1, Vec::new());
    leader.stream(1);
    leader.send(1, 1, &["true"]);
    leader.send(1, 3, &["true"]);
    leader.commit_all();
    assert_eq!(leader.finished.len(), 1);
    assert_eq!(leader.refused[0].1.field, "first_sequence");
    assert_eq!(leader.jobs(), 1);
}

#[test]
fn a_stream_that_the_grid_has_forgotten_is_not_begun_in_its_middle() {
    let mut leader = elect(1, Vec::new());
    leader.stream(1);
    leader.send(1, 10, &["true"]);
    leader.commit_all();
    assert_eq!(leader.refused[0].1.reason, "STREAM_FORGOTTEN");
    assert_eq!(leader.jobs(), 0);
}

#[test]
fn a_leader_that_is_deposed_ends_the_connection_and_decides_nothing_more() {
    let mut leader = elect(1, Vec::new());
    leader.stream(1);
    leader.send(1, 1, &["true"]);
    leader.step(Input::Role {
        term: TERM + 1,
        leading: false,
    });
    assert_eq!(leader.finished.len(), 1);
    assert!(leader.answers.is_empty());
}

#[test]
fn a_long_id_never_reaches_the_log() {
    let mut leader = elect(1, Vec::new());
    leader.stream(1);
    let message = StreamJobsRequest {
        stream_id: "s".repeat(500_000),
        first_sequence: 1,
        ..Default::default()
    };
    leader.step(Input::Stream {
        call: CallId(1),
        message,
    });
    leader.commit_all();
    assert_eq!(leader.refused[0].1.field, "stream_id");
    assert!(leader.log.iter().all(|entry| entry.len() < 1_000));
}

#[test]
fn a_stream_is_no_way_around_the_quota_of_submits() {
    let mut leader = elect(1, Vec::new());
    let settings = Some(QuotaSettings {
        max_submits: Some(1),
        ..Default::default()
    });
    let quota = SetQuotaRequest {
        queue: "default".to_owned(),
        settings,
        ..Default::default()
    };
    leader.open(
        9,
        sample::caller("admin", Role::Client),
        Request::SetQuota(quota),
    );
    leader.commit_all();
    assert_eq!((leader.finished.len(), leader.refused.len()), (1, 0));
    leader.stream(1);
    leader.send(1, 1, &["true", "true"]);
    leader.send(1, 3, &["true"]);
    leader.commit_all();
    let Some((_, Response::StreamJobs(last))) = leader.answers.last() else {
        panic!("no answer")
    };
    assert_eq!(last.refused[0].reason, "TOO_OFTEN");
    // A repeat gets its first answer, however often it is sent.
    leader.answers.clear();
    leader.stream(2);
    leader.send(2, 1, &["true", "true"]);
    leader.commit_all();
    assert_eq!(
        (leader.answered(), leader.jobs()),
        (vec![(1, Ok(1)), (2, Ok(2))], 2)
    );
}
