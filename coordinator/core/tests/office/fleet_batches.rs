//! A fleet that takes batches gets few calls, and the same ones from every leader.

use coordinator_core::{FleetDone, FleetHint, FleetOrder, FleetTask, Input, Settings};
use proto::internal::{call_request::Request, call_response::Response};
use proto::v1::{ExplainJobRequest, PoolSettings};

use crate::{
    office::{Office, settings},
    pools::{MACHINE, set, strings, submit},
};

/// A leader whose pool is about to grow by so many machines.
fn office(machines: u32) -> Office {
    let mut office = Office::new(Settings { fleet_batch: 100, ..settings() }).leading();
    let (groups, machine) = (strings(&["asg"]), Some(MACHINE));
    set(&mut office, "cpu", PoolSettings { max: Some(machines), groups, machine, ..PoolSettings::default() });
    submit(&mut office, machines.into());
    office
}

/// Lets time pass, and returns the calls with this task.
fn calls(office: &mut Office, seconds: u64, task: FleetTask) -> Vec<Vec<FleetOrder>> {
    (0..2 * seconds).for_each(|_| office.pass(500));
    office.fleet.drain(..).filter(|call| call[0].task == task).collect()
}

/// Answers a call whose first `started` orders have succeeded.
fn answer(office: &mut Office, call: &[FleetOrder], started: usize, why: &str, hint: Option<&FleetHint>) {
    let done = call.iter().enumerate().map(|(position, order)| FleetDone {
        order: order.clone(),
        result: if position < started { Ok(vec![format!("i-{position}")]) } else { Err(why.to_owned()) },
        hint: hint.cloned(),
        zones: Vec::new(),
    });
    office.step(Input::Fleet(done.collect()));
}

fn explanation(office: &mut Office) -> String {
    office.ask(3, Request::ExplainJob(ExplainJobRequest { job_id: 1, index: None }));
    match office.answers.pop() {
        Some((_, Response::Explanation(explained))) => explained.summary,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_retry_and_the_next_leader_repeat_the_same_batches() {
    let mut office = office(150);
    let first = calls(&mut office, 1, FleetTask::Start);
    assert_eq!(first.iter().map(Vec::len).collect::<Vec<_>>(), [100, 50]);
    answer(&mut office, &first[1], 0, "Rate exceeded", Some(&FleetHint::Retry));
    assert!(explanation(&mut office).contains("is trying to start 150 machines: Rate exceeded"));
    assert_eq!(calls(&mut office, 6, FleetTask::Start), first[1..], "throttling doesn't rest the group");
    office.change_leader();
    assert_eq!(calls(&mut office, 1, FleetTask::Start), first);
}

#[test]
fn the_machines_that_a_batch_lacks_are_given_up_together() {
    let mut office = office(100);
    let start = calls(&mut office, 1, FleetTask::Start).remove(0);
    answer(&mut office, &start, 60, "VcpuLimitExceeded", None);
    office.change_leader();
    let machines = office.core.state().machines("cpu");
    assert_eq!(machines.iter().filter(|machine| machine.worker.is_some() && !machine.retired).count(), 60);
    assert_eq!(calls(&mut office, 1, FleetTask::Stop).iter().map(Vec::len).collect::<Vec<_>>(), [40]);
}

#[test]
fn instances_that_fail_after_their_launch_are_explained() {
    let mut office = office(1);
    let start = calls(&mut office, 1, FleetTask::Start).remove(0);
    assert!(explanation(&mut office).contains("(no worker has joined); pool `cpu` starts 1 machines"));
    answer(&mut office, &start, 1, "", None);
    let list = calls(&mut office, 11, FleetTask::List).remove(0);
    answer(&mut office, &list, 1, "", Some(&FleetHint::Trouble("InvalidKMSKey.InvalidState".to_owned())));
    assert!(explanation(&mut office).contains("InvalidKMSKey.InvalidState"));
    answer(&mut office, &list, 1, "", None);
    assert!(!explanation(&mut office).contains("InvalidKMSKey"));
}

#[test]
fn the_replacement_of_a_machine_that_never_joined_is_explained() {
    let mut office = office(1);
    calls(&mut office, 1, FleetTask::Start);
    let stop = calls(&mut office, 220, FleetTask::Stop).remove(0);
    answer(&mut office, &stop, 1, "", None);
    assert_eq!(calls(&mut office, 2, FleetTask::Start).len(), 1);
    assert!(explanation(&mut office).contains("an earlier one never joined"));
}
