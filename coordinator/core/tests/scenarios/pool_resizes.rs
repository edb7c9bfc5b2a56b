//! A group that can't start machines by name grows by resizes, whoever leads.

use proto::internal::{call_request::Request, call_response::Response};
use proto::v1::{GetPoolRequest, JobSpec, JobState, Pool, PoolSettings};

use crate::{
    cloud::{Cloud, pool},
    pools::submit,
    sample,
};

/// A pool of up to ten machines, whose only zone has capacity for so many.
fn cloud(capacity: usize) -> Cloud {
    let settings = PoolSettings {
        backlog: Some(prost_types::Duration::default()),
        ..pool(10)
    };
    let mut cloud = Cloud::new(&[("a", capacity)], 100, settings);
    cloud.only_resizes = true;
    cloud
}

fn has_succeeded(cloud: &Cloud) -> bool {
    let job = cloud.harness.core.state().job(1);
    job.is_some_and(|job| job.state() == JobState::Succeeded)
}

fn is_empty(cloud: &Cloud) -> bool {
    cloud.living().count() == 0 && cloud.harness.core.state().machines("cpu").is_empty()
}

/// The names of the machines that have an instance.
fn named_machines(cloud: &Cloud) -> Vec<String> {
    let machines = cloud.harness.core.state().machines("cpu").into_iter();
    let named = machines.filter(|machine| machine.worker.is_some() && !machine.retired);
    named.map(|machine| machine.name).collect()
}

/// The pool as `pool show` gets it.
fn shown(cloud: &mut Cloud) -> Pool {
    let name = "cpu".to_owned();
    cloud
        .harness
        .ask(3, Request::GetPool(GetPoolRequest { name }));
    let Some((_, Response::Pool(pool))) = cloud.harness.answers.pop() else {
        panic!("no answer")
    };
    pool
}

/// The pool's decisions, one on a line.
fn decisions(cloud: &mut Cloud) -> String {
    let decisions = shown(cloud).decisions.into_iter();
    let reasons: Vec<String> = decisions.map(|one| one.reason).collect();
    reasons.join("\n")
}

#[test]
fn a_pool_grows_by_a_resize_says_so_and_returns_to_zero() {
    let mut cloud = cloud(10);
    submit(&mut cloud.harness, 5);

    cloud.pass(5_000);
    assert_eq!(
        named_machines(&cloud),
        ["cpu-1", "cpu-2", "cpu-3", "cpu-4", "cpu-5"]
    );
    assert_eq!(shown(&mut cloud).fallback, "ec2:CreateFleet is denied");

    cloud.until(has_succeeded);
    cloud.until(is_empty);
    assert_eq!(cloud.instances.len(), 5);
    assert_eq!(shown(&mut cloud).fallback, "ec2:CreateFleet is denied");
}

#[test]
fn the_next_leader_takes_the_instances_of_an_unanswered_resize() {
    let mut cloud = cloud(10);
    cloud.loses_resizes = true;
    submit(&mut cloud.harness, 5);
    cloud.until(|cloud| cloud.instances.len() == 5);

    cloud.loses_resizes = false;
    cloud.harness.change_leader();
    cloud.pass(5_000);
    assert_eq!(
        named_machines(&cloud),
        ["cpu-1", "cpu-2", "cpu-3", "cpu-4", "cpu-5"]
    );

    cloud.until(has_succeeded);
    cloud.until(is_empty);
    assert_eq!(cloud.instances.len(), 5);
}

#[test]
fn the_machines_that_a_resize_lacks_are_given_up_with_its_reason() {
    let mut cloud = cloud(2);
    submit(&mut cloud.harness, 5);

    cloud.pass(20_000);
    assert_eq!(named_machines(&cloud), ["cpu-1", "cpu-2"]);
    assert_eq!(cloud.harness.core.state().machines("cpu").len(), 2);
    assert_eq!(cloud.starts.len(), 1, "the group rests");
    assert!(decisions(&mut cloud).contains("3 machines couldn't be started: VcpuLimitExceeded"));

    cloud.until(has_succeeded);
}

#[test]
fn a_group_with_one_zone_grows_for_a_multi_node_job() {
    let mut cloud = cloud(10);
    cloud.submit(JobSpec {
        nodes: 3,
        ..sample::job()
    });

    cloud.until(has_succeeded);
    assert_eq!(cloud.instances.len(), 3);
}

#[test]
fn a_pool_starts_machines_by_name_again_once_that_works() {
    let mut cloud = cloud(0);
    submit(&mut cloud.harness, 1);
    cloud.pass(5_000);

    cloud.only_resizes = false;
    cloud.loses_resizes = true;
    cloud.capacity.insert("a".to_owned(), 1);
    cloud.until(has_succeeded);
    assert_eq!(cloud.starts.len(), 2);
    assert_eq!(shown(&mut cloud).fallback, "");
}
