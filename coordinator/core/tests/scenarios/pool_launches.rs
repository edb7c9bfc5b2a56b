//! Pools grow for a whole multi-node job or not at all, and for tasks that could evict others.

use proto::internal::{call_request::Request, call_response::Response};
use proto::v1::{
    Constraint, CordonWorkerRequest, CreateQueueRequest, ExplainJobRequest, IndexRange, JobSpec,
    JobState, PoolSettings, QueueSettings, TaskArray,
};

use crate::{
    cloud::{BOOT_MS, Cloud, pool},
    pools::set,
    sample,
};

fn nodes(nodes: u32) -> JobSpec {
    JobSpec {
        nodes,
        ..sample::job()
    }
}

fn array(tasks: u64) -> JobSpec {
    let ranges = vec![IndexRange {
        first: 1,
        last: tasks,
        step: 1,
    }];
    JobSpec {
        array: Some(TaskArray { ranges, rows: None }),
        ..sample::job()
    }
}

fn in_queue(queue: &str, spec: JobSpec) -> JobSpec {
    JobSpec {
        queue: queue.to_owned(),
        ..spec
    }
}

fn create_queue(cloud: &mut Cloud, name: &str, settings: QueueSettings) {
    let request = CreateQueueRequest {
        name: name.to_owned(),
        settings: Some(settings),
        ..Default::default()
    };
    cloud.harness.ask(1, Request::CreateQueue(request));
}

fn succeeded(job: u64) -> impl Fn(&Cloud) -> bool {
    move |cloud| {
        cloud
            .harness
            .core
            .state()
            .job(job)
            .is_some_and(|job| job.state() == JobState::Succeeded)
    }
}

fn starts(cloud: &Cloud) -> Vec<(&str, usize)> {
    cloud
        .starts
        .iter()
        .map(|(zone, count)| (&**zone, *count))
        .collect()
}

fn explanation(cloud: &mut Cloud) -> String {
    cloud.harness.ask(
        3,
        Request::ExplainJob(ExplainJobRequest {
            job_id: 1,
            index: None,
        }),
    );
    match cloud.harness.answers.pop() {
        Some((_, Response::Explanation(explained))) => explained.summary,
        other => panic!("{other:?}"),
    }
}

#[test]
fn two_jobs_of_three_nodes_both_finish_on_a_pool_of_four() {
    let mut cloud = Cloud::new(&[("a", 9), ("b", 9)], 100, pool(4));
    for queue in ["one", "two"] {
        create_queue(&mut cloud, queue, QueueSettings::default());
        cloud.submit(in_queue(queue, nodes(3)));
    }
    let took_ms = cloud.until(|cloud| succeeded(1)(cloud) && succeeded(2)(cloud));
    assert!(took_ms < BOOT_MS + 2 * cloud.run_ms + 10_000, "{took_ms}");
    assert_eq!(
        starts(&cloud),
        [("a", 3)],
        "a fourth machine would start nothing"
    );
    cloud.until(|cloud| cloud.living().count() == 0);
}

#[test]
fn jobs_that_fit_side_by_side_get_their_machines_at_once() {
    let mut cloud = Cloud::new(&[("a", 9)], 100, pool(9));
    [3, 4]
        .into_iter()
        .for_each(|count| cloud.submit(nodes(count)));
    let took_ms = cloud.until(|cloud| succeeded(1)(cloud) && succeeded(2)(cloud));
    assert!(took_ms < BOOT_MS + cloud.run_ms + 10_000, "{took_ms}");
    assert_eq!(starts(&cloud), [("a", 3), ("a", 4)]);
}

#[test]
fn a_zone_that_delivers_three_of_four_leaves_none_idle_for_longer_than_one_boot() {
    // The fourth machine is refused, in a batch or in a call of its own, or it is accepted and never boots.
    for (batch, capacity, duds) in [(100, 3, 0), (1, 3, 0), (100, 4, 1)] {
        let mut cloud = Cloud::new(&[("a", capacity), ("b", 4)], batch, pool(4));
        cloud.duds.insert("a".to_owned(), duds);
        cloud.submit(nodes(4));
        cloud.until(|cloud| cloud.zones_of(1) == ["b"; 4]);
        assert_eq!(cloud.instances.len(), capacity + 4);
        assert_eq!(cloud.living().count(), 4);
        let longest_ms = cloud
            .instances
            .iter()
            .map(|instance| instance.idle_ms)
            .max()
            .unwrap_or_default();
        assert!(
            longest_ms <= if duds == 0 { 1_000 } else { BOOT_MS },
            "{longest_ms}"
        );
        cloud.until(succeeded(1));
    }
}

#[test]
fn after_the_last_zone_the_pool_rests_whoever_leads_and_still_starts_smaller_jobs() {
    let mut cloud = Cloud::new(&[("a", 3), ("b", 3)], 100, pool(8));
    cloud.submit(nodes(4));
    cloud.pass(10_000);
    assert_eq!(
        (starts(&cloud), cloud.living().count()),
        (vec![("a", 4), ("b", 4)], 0)
    );
    let said = explanation(&mut cloud);
    assert!(
        said.contains("couldn't start 4 machines together in zone b"),
        "{said}"
    );
    assert!(said.contains("Insufficient"), "{said}");
    cloud.harness.change_leader();
    cloud.pass(15_000);
    assert_eq!(cloud.starts.len(), 2);
    cloud.until(|cloud| cloud.starts.len() == 4);
    let rested_ms = cloud.until(|cloud| cloud.starts.len() == 6);
    assert!((55_000..65_000).contains(&rested_ms), "{rested_ms}");
    cloud.submit(nodes(2));
    assert!(cloud.until(|cloud| cloud.zones_of(2).len() == 2) < BOOT_MS + 5_000);
    cloud.capacity.insert("b".to_owned(), 4);
    cloud.until(succeeded(1));
}

#[test]
fn one_machine_reveals_the_size_of_its_group_and_stays_for_the_job() {
    let mut cloud = Cloud::new(
        &[("a", 9), ("b", 9)],
        100,
        PoolSettings {
            machine: None,
            ..pool(8)
        },
    );
    cloud.submit(nodes(4));
    cloud.until(succeeded(1));
    assert_eq!(starts(&cloud), [("a", 1), ("a", 3)]);
}

#[test]
fn a_job_that_needs_busy_machines_too_gets_new_ones_once_those_are_free() {
    let mut cloud = Cloud::new(&[("a", 9)], 100, pool(4));
    cloud.submit(array(2));
    cloud.until(|cloud| cloud.zones_of(1).len() == 2);
    cloud.submit(nodes(4));
    cloud.until(succeeded(1));
    assert_eq!(cloud.instances.len(), 2);
    cloud.until(succeeded(2));
    assert_eq!(cloud.instances.len(), 4, "the two old ones were kept");
}

#[test]
fn a_full_pool_moves_its_machines_to_one_zone_although_small_tasks_never_run_out() {
    let mut cloud = Cloud::new(&[("a", 9), ("b", 9)], 100, pool(4));
    cloud.submit(array(10_000));
    cloud.until(|cloud| cloud.zones_of(1) == ["a", "b", "a", "b"]);
    cloud.submit(JobSpec {
        priority: 1,
        ..nodes(4)
    });
    let took_ms = cloud.until(|cloud| cloud.zones_of(2).len() == 4);
    assert!(took_ms < 2 * cloud.run_ms + 2 * BOOT_MS, "{took_ms}");
    assert_eq!(cloud.instances.len(), 6);
}

#[test]
fn tasks_that_come_first_get_the_pool_and_keep_it() {
    let mut cloud = Cloud::new(&[("a", 9), ("b", 9)], 100, pool(4));
    cloud.submit(array(12));
    cloud.submit(nodes(4));
    let took_ms = cloud.until(succeeded(1));
    assert!(took_ms < BOOT_MS + 3 * cloud.run_ms + 10_000, "{took_ms}");
    cloud.until(succeeded(2));
}

#[test]
fn a_lost_node_is_replaced_at_once_beside_the_survivors() {
    for max in [3, 9] {
        let mut cloud = Cloud::new(&[("a", 9), ("b", 9)], 100, pool(max));
        cloud.submit(nodes(3));
        cloud.until(|cloud| cloud.zones_of(1).len() == 3);
        cloud.pass(5_000);
        cloud.lose(1);
        let noticed_ms = cloud.until(|cloud| cloud.starts.len() == 2);
        assert!(noticed_ms < 45_000, "{noticed_ms}");
        cloud.until(succeeded(1));
        assert_eq!(starts(&cloud), [("a", 3), ("a", 1)]);
    }
}

#[test]
fn survivors_give_way_when_their_zone_has_no_replacement() {
    let mut cloud = Cloud::new(&[("a", 3), ("b", 3)], 100, pool(3));
    cloud.submit(nodes(3));
    cloud.until(|cloud| cloud.zones_of(1).len() == 3);
    cloud.capacity.insert("a".to_owned(), 2);
    cloud.lose(1);
    let took_ms = cloud.until(|cloud| cloud.zones_of(1) == ["b"; 3]);
    assert!(took_ms < 2 * BOOT_MS, "{took_ms}");
}

#[test]
fn in_metrics_mode_only_a_group_with_one_zone_grows_for_a_multi_node_job() {
    let metrics = || PoolSettings {
        metrics: Some(true),
        ..pool(8)
    };
    let mut cloud = Cloud::new(&[("a", 9), ("b", 9)], 100, metrics());
    cloud.submit(nodes(3));
    cloud.pass(30_000);
    assert_eq!(cloud.most_needed, 0);
    assert!(explanation(&mut cloud).contains("only if its group has a single zone"));
    let mut cloud = Cloud::new(&[("a", 9)], 100, metrics());
    cloud.submit(nodes(3));
    cloud.until(|cloud| cloud.most_needed > 0);
    for _ in 0..3 {
        cloud.launch("", "a");
        cloud.pass(20_000);
    }
    cloud.until(succeeded(1));
    assert_eq!((cloud.most_needed, cloud.starts.len()), (3, 0));
}

#[test]
fn a_pool_grows_for_small_jobs_while_a_large_one_waits_for_a_long_task_or_a_cordon() {
    for (limit, is_cordoned) in [(Some(43_200), false), (None, false), (None, true)] {
        let mut cloud = Cloud::new(&[("a", 9)], 100, pool(4));
        cloud.run_ms = 43_000_000;
        cloud.submit(JobSpec {
            time_limit: limit.map(|seconds| prost_types::Duration { seconds, nanos: 0 }),
            ..sample::job()
        });
        cloud.until(|cloud| cloud.zones_of(1).len() == 1);
        if is_cordoned {
            cloud.harness.ask(
                2,
                Request::CordonWorker(CordonWorkerRequest {
                    name: "i-0".to_owned(),
                    ..Default::default()
                }),
            );
        }
        cloud.run_ms = 10_000;
        cloud.submit(nodes(4));
        cloud.submit(sample::job());
        assert!(cloud.until(succeeded(3)) < 4 * BOOT_MS);
        cloud.until(|cloud| cloud.living().count() == 1);
        assert_eq!(cloud.instances.len(), 2);
    }
}

#[test]
fn launches_stop_for_a_job_that_excludes_every_machine_of_the_pool() {
    for (count, label, values, launches) in [
        (2, "machine", "", 0),
        (0, "zone", "", 0),
        (0, "zone", "a b", 6),
    ] {
        let mut cloud = Cloud::new(&[("a", 9), ("b", 9)], 100, pool(4));
        let values = values.split_whitespace().map(str::to_owned).collect();
        let constraints = vec![Constraint {
            label: label.to_owned(),
            values,
            negated: true,
            ..Constraint::default()
        }];
        cloud.submit(JobSpec {
            constraints,
            ..nodes(count)
        });
        cloud.pass(30 * BOOT_MS);
        assert_eq!(cloud.instances.len(), launches, "{label}");
    }
}

/// One machine that runs a long task of the preemptible queue `night`, in a pool that tolerates a day's backlog.
fn occupied(max: u32, urgent: QueueSettings) -> Cloud {
    let seconds = |seconds| Some(prost_types::Duration { seconds, nanos: 0 });
    let mut cloud = Cloud::new(
        &[("a", 9)],
        100,
        PoolSettings {
            backlog: seconds(86_400),
            ..pool(max)
        },
    );
    create_queue(
        &mut cloud,
        "night",
        QueueSettings {
            preemptible: Some(true),
            min_run: seconds(0),
            ..Default::default()
        },
    );
    create_queue(
        &mut cloud,
        "urgent",
        QueueSettings {
            tier: Some(1),
            ..urgent
        },
    );
    cloud.run_ms = 1_000_000;
    cloud.submit(in_queue("night", sample::job()));
    cloud.until(|cloud| cloud.zones_of(1).len() == 1);
    cloud
}

fn evictions(cloud: &Cloud) -> u64 {
    cloud
        .harness
        .core
        .state()
        .job(1)
        .map_or(0, |job| job.evictions)
}

#[test]
fn a_task_that_could_evict_gets_a_machine_whatever_the_backlog() {
    let mut cloud = occupied(4, QueueSettings::default());
    cloud.submit(in_queue("urgent", sample::job()));
    assert!(cloud.until(|cloud| cloud.zones_of(2).len() == 1) < BOOT_MS + 5_000);
    assert_eq!((evictions(&cloud), cloud.instances.len()), (0, 2));
}

#[test]
fn an_eviction_starts_one_machine_for_its_victim_and_none_for_its_claimant() {
    let at_once = QueueSettings {
        preempt_after: Some(prost_types::Duration::default()),
        ..Default::default()
    };
    let mut cloud = occupied(4, at_once);
    set(
        &mut cloud.harness,
        "cpu",
        PoolSettings {
            backlog: Some(Default::default()),
            ..PoolSettings::default()
        },
    );
    cloud.submit(in_queue("urgent", sample::job()));
    assert!(cloud.until(|cloud| cloud.zones_of(2).len() == 1) < 5_000);
    cloud.until(|cloud| cloud.zones_of(1).len() == 1);
    assert_eq!((evictions(&cloud), cloud.instances.len()), (1, 2));
}
