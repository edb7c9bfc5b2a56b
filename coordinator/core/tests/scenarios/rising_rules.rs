//! Calls wait while the rules rise, and in no other state of a grid.

use coordinator_core::{CallId, Input, Settings, limits};
use proto::{
    internal::{
        MarkRequest, MemberReport, StreamConnect, call_request::Request, call_response::Response,
        command::Command,
    },
    v1::{
        GetHistoryRequest, JobSpec, Role, StreamJobsRequest, coordinator_message::Message as Down,
        worker_message::Message as Up,
    },
};
use scheduler::{NEWEST_RULES, OLDEST_RULES};

use crate::{
    harness::{Harness, TERM, settings},
    sample,
};

const PREVIOUS_RULES: u32 = NEWEST_RULES - 1;
const WORKER: u64 = 50;

/// The first of three members, which has heard from no other.
fn member(newest_rules: u32) -> Harness {
    Harness::new(Settings {
        member: 1,
        members: vec![1, 2, 3],
        newest_rules,
        ..settings()
    })
}

fn new_leader() -> Harness {
    member(NEWEST_RULES).leading()
}

/// The leader of a grid that member 3 has kept at the previous rules for a minute.
fn leader_of_mixed_grid() -> Harness {
    let mut leader = new_leader();
    report(&mut leader, 2, NEWEST_RULES);
    report(&mut leader, 3, PREVIOUS_RULES);
    leader.pass(60_000);
    leader
}

fn report(harness: &mut Harness, from: u64, newest_rules: u32) {
    harness.step(Input::Reported(Box::new(MemberReport {
        cluster_id: settings().cluster_id,
        from,
        newest_rules,
        ..MemberReport::default()
    })));
}

fn report_all(harness: &mut Harness) {
    report(harness, 2, NEWEST_RULES);
    report(harness, 3, NEWEST_RULES);
}

fn named(name: &str) -> JobSpec {
    JobSpec {
        name: name.to_owned(),
        ..sample::job()
    }
}

fn stream_job(harness: &mut Harness, call: u64, sequence: u64, spec: JobSpec) {
    let message = StreamJobsRequest {
        stream_id: format!("stream-{call}"),
        first_sequence: sequence,
        specs: vec![spec],
        ..StreamJobsRequest::default()
    };
    harness.step(Input::Stream {
        call: CallId(call),
        message,
    });
}

fn ask_for_rules(harness: &mut Harness, call: u64) {
    harness.ask(call, Request::GetHistory(GetHistoryRequest {}));
}

fn answered_rules(harness: &Harness) -> Option<u32> {
    harness.answers.iter().find_map(|(_, answer)| match answer {
        Response::History(history) => Some(history.rules_version),
        _ => None,
    })
}

fn job_names(harness: &Harness) -> Vec<String> {
    let jobs = (1..).map_while(|id| harness.core.state().job(id));
    jobs.map(|job| job.name).collect()
}

fn reasons(harness: &Harness) -> Vec<(u64, &str)> {
    let refused = harness.refused.iter();
    refused.map(|(call, why)| (call.0, &*why.reason)).collect()
}

/// The rules version under which each submit, streamed submit and new session was applied.
fn rules_of_work(harness: &Harness) -> Vec<u32> {
    let entries = harness.log.iter().filter(|data| !data.is_empty());
    let commands = entries.flat_map(|data| proto::entry::decode(data).unwrap().commands);

    let mut rules = OLDEST_RULES;
    let mut found = Vec::new();
    for command in commands.filter_map(|command| command.command) {
        match command {
            Command::RaiseRules(raise) => rules = raise.version,
            Command::SubmitJobs(_) | Command::StreamJobs(_) | Command::OpenSession(_) => {
                found.push(rules);
            }
            _ => {}
        }
    }
    found
}

/// Lets some time pass, and commits what was proposed before.
fn commit_after(harness: &mut Harness, milliseconds: u64) {
    harness.pass(milliseconds);
    for data in std::mem::take(&mut harness.proposed) {
        harness.commit(data);
    }
    harness.pass(0);
}

#[test]
fn a_new_grid_serves_its_first_calls_in_order_under_the_newest_rules() {
    let mut leader = member(NEWEST_RULES);
    leader.elect();
    leader.submit(1, named("a"));
    leader.start_leading();
    leader.ask(2, Request::StreamConnect(StreamConnect {}));
    stream_job(&mut leader, 2, 1, named("b"));
    leader.connect_worker(WORKER);
    ask_for_rules(&mut leader, 3);
    report(&mut leader, 2, NEWEST_RULES);
    leader.submit(4, named("c"));
    stream_job(&mut leader, 2, 2, named("d"));
    assert_eq!(leader.answers, []);

    report(&mut leader, 3, NEWEST_RULES);

    assert_eq!(reasons(&leader), []);
    assert_eq!(job_names(&leader), ["a", "b", "c", "d"]);
    assert_eq!(leader.sessions(), [(CallId(WORKER), 1)]);
    assert_eq!(answered_rules(&leader), Some(NEWEST_RULES));
    assert_eq!(rules_of_work(&leader), [NEWEST_RULES; 5]);
}

#[test]
fn calls_wait_for_all_versions_on_a_slow_disk() {
    let mut leader = new_leader();
    leader.by_hand = true;
    report_all(&mut leader);
    leader.submit(1, sample::job());

    for _ in 0..NEWEST_RULES + 2 {
        commit_after(&mut leader, limits::RULES_WAIT_MS - 1);
    }

    assert_eq!(rules_of_work(&leader), [NEWEST_RULES]);
}

#[test]
fn a_call_does_not_overtake_those_that_are_about_to_be_released() {
    let mut leader = new_leader();
    leader.submit(1, named("first"));

    leader.now_ms += limits::RULES_WAIT_MS;
    leader.submit(2, named("second"));

    assert_eq!(job_names(&leader), ["first", "second"]);
}

#[test]
fn a_new_grid_waits_only_once_for_a_member_that_never_reports() {
    let mut leader = new_leader();
    report(&mut leader, 2, NEWEST_RULES);
    leader.submit(1, named("a"));
    leader.pass(limits::RULES_WAIT_MS - 1);
    assert_eq!(leader.finished, []);

    leader.pass(1);
    assert_eq!(job_names(&leader), ["a"]);

    leader.change_leader();
    leader.submit(2, named("b"));
    assert_eq!(job_names(&leader), ["a", "b"]);
}

#[test]
fn a_raise_that_does_not_commit_holds_calls_only_for_a_while() {
    let mut leader = new_leader();
    leader.by_hand = true;
    report_all(&mut leader);
    ask_for_rules(&mut leader, 1);
    assert_eq!(leader.round, None);

    leader.pass(limits::RULES_WAIT_MS);

    assert!(leader.round.is_some());
}

#[test]
fn pinned_and_mixed_grids_refuse_at_once() {
    let pinned = member(OLDEST_RULES).leading();
    let mut mixed = new_leader();
    report(&mut mixed, 2, OLDEST_RULES);

    for mut leader in [pinned, mixed] {
        leader.connect_worker(WORKER);
        leader.ask(1, Request::SetHistory(Default::default()));

        assert_eq!(leader.sessions().len(), 1);
        assert_eq!(reasons(&leader), [(1, "RULES_TOO_OLD")]);
    }
}

#[test]
fn a_restarted_leader_of_a_mixed_grid_does_not_wait_for_a_member_that_is_down() {
    let mut former = leader_of_mixed_grid();
    former.submit(1, named("a"));

    let mut next = member(NEWEST_RULES);
    for data in former.log {
        next.commit(data);
    }
    let mut next = next.leading();
    next.submit(2, named("b"));

    assert_eq!(job_names(&next), ["a", "b"]);
}

#[test]
fn open_sessions_and_the_status_do_not_wait_at_the_end_of_an_upgrade() {
    let mut leader = leader_of_mixed_grid().with_worker(WORKER);
    leader.heard(WORKER);
    leader.by_hand = true;
    report(&mut leader, 3, NEWEST_RULES);
    let raise = std::mem::take(&mut leader.proposed);

    leader.submit(1, sample::job());
    assert!(leader.proposed.is_empty());

    let front = sample::caller("c2", Role::Coordinator);
    leader.open(2, front, Request::Mark(MarkRequest::default()));
    assert_eq!(leader.proposed.len(), 1);

    leader.say(WORKER, Up::Renew(Default::default()));
    leader.pass(limits::RENEWAL_ROUND_MS);
    let context = leader.round.unwrap();
    let index = leader.index;
    leader.step(Input::ReadReady { context, index });
    assert!(matches!(leader.heard(WORKER)[..], [Down::Renewed(_)]));

    leader.proposed.splice(..0, raise);
    commit_after(&mut leader, 0);
    commit_after(&mut leader, 0);
    assert_eq!(rules_of_work(&leader), [PREVIOUS_RULES, NEWEST_RULES]);
}

#[test]
fn a_deposed_leader_sends_held_calls_to_the_next_and_forgets_them() {
    let mut leader = new_leader();
    leader.submit(1, sample::job());
    leader.connect_worker(WORKER);

    leader.step(Input::Role {
        term: TERM,
        leading: false,
    });
    assert_eq!(
        reasons(&leader),
        [(1, "NOT_LEADER"), (WORKER, "NOT_LEADER")]
    );

    let mut leader = leader.leading();
    report_all(&mut leader);
    assert_eq!(rules_of_work(&leader), [0; 0]);
}

#[test]
fn held_calls_are_bounded_in_bytes_and_a_hangup_frees_its_share() {
    let half = || named(&"x".repeat(limits::MAX_HELD_BYTES / 2));
    let mut leader = new_leader();
    leader.submit(1, half());
    leader.submit(2, half());
    assert_eq!(reasons(&leader), [(2, "OVERLOADED")]);

    leader.step(Input::Hangup { call: CallId(1) });
    leader.submit(3, half());
    assert_eq!(leader.finished, [CallId(2)]);
}

#[test]
fn a_follower_leaves_reads_to_the_leader_until_the_rules_have_risen() {
    let mut follower = member(NEWEST_RULES);
    follower.step(Input::Led(true));
    ask_for_rules(&mut follower, 1);
    assert_eq!(reasons(&follower), [(1, "NOT_LEADER")]);

    let mut leader = new_leader();
    report_all(&mut leader);
    for data in leader.log {
        follower.commit(data);
    }
    ask_for_rules(&mut follower, 2);
    assert_eq!(answered_rules(&follower), Some(NEWEST_RULES));
}
