//! Among pools of several sizes, the grid starts what is cheapest for the waiting tasks, within the limit that they share.

use proto::internal::{call_request::Request, call_response::Response};
use proto::v1::{
    Capacity, CreateQueueRequest, ExplainJobRequest, IndexRange, JobSpec, MachinePrice,
    PlanJobsRequest, PoolSettings, QueueSettings, Resources, SharedLimit, TaskArray,
};

use crate::{
    cloud::{BOOT_MS, Cloud, pool},
    pools::{set, strings},
    sample,
};

/// Name, CPUs, GPUs and price. `big` costs 5% more for each CPU than the smaller ones, and `gpu` is a bargain.
const SIZES: [(&str, u64, u32, u64); 4] = [
    ("tiny", 2, 0, 200),
    ("mid", 8, 0, 800),
    ("big", 32, 0, 3_360),
    ("gpu", 4, 1, 300),
];

pub fn limit(max_cpus: u32) -> PoolSettings {
    let shared_limit = Some(SharedLimit {
        name: "all".to_owned(),
        max_cpus: Some(max_cpus),
    });
    PoolSettings {
        shared_limit,
        ..PoolSettings::default()
    }
}

fn unpriced(max_cpus: u32) -> Cloud {
    let mut cloud = Cloud::new(&[("a", 999)], 100, pool(0));
    for (name, cpus, gpus, _) in SIZES {
        let machine = Some(Capacity {
            cpu_milli: cpus * 1_000,
            gpus,
            ..Capacity::default()
        });
        set(
            &mut cloud.harness,
            name,
            PoolSettings {
                max: Some(999),
                machine,
                groups: strings(&[name]),
                ..limit(max_cpus)
            },
        );
    }
    cloud
}

fn priced(max_cpus: u32) -> Cloud {
    let mut cloud = unpriced(max_cpus);
    for (name, _, _, micros_an_hour) in SIZES {
        let prices = vec![MachinePrice {
            instance_type: name.to_owned(),
            micros_an_hour,
        }];
        set(
            &mut cloud.harness,
            name,
            PoolSettings {
                prices,
                ..PoolSettings::default()
            },
        );
    }
    cloud
}

pub fn job(tasks: u64, cpus: u64, gpus: u32) -> JobSpec {
    let array = (tasks > 1).then(|| TaskArray {
        ranges: vec![IndexRange {
            first: 1,
            last: tasks,
            step: 1,
        }],
        rows: None,
    });
    JobSpec {
        array,
        resources: Some(Resources {
            cpu_milli: cpus * 1_000,
            gpus,
            ..Resources::default()
        }),
        ..sample::job()
    }
}

fn living(cloud: &Cloud) -> [usize; 4] {
    SIZES.map(|(name, ..)| {
        cloud
            .living()
            .filter(|instance| instance.pool == name)
            .count()
    })
}

fn explain(cloud: &mut Cloud, job_id: u64) -> String {
    cloud.harness.ask(
        3,
        Request::ExplainJob(ExplainJobRequest {
            job_id,
            index: None,
        }),
    );
    match cloud.harness.answers.pop() {
        Some((_, Response::Explanation(explanation))) => explanation.summary,
        other => panic!("{other:?}"),
    }
}

#[test]
fn the_machines_fit_the_tasks_with_or_without_prices() {
    for (spec, expected) in [
        (job(1, 1, 0), [1, 0, 0, 0]),
        (job(1_000, 1, 0), [0, 1, 31, 0]),
        (job(42, 1, 0), [1, 1, 1, 0]),
        (job(1, 4, 0), [0, 1, 0, 0]),
        (job(2, 1, 1), [0, 0, 0, 2]),
        (
            JobSpec {
                nodes: 2,
                ..job(1, 4, 0)
            },
            [0, 2, 0, 0],
        ),
    ] {
        for mut cloud in [priced(9_999), unpriced(9_999)] {
            cloud.submit(spec.clone());
            cloud.pass(8_000);
            assert_eq!(living(&cloud), expected, "{spec:?}");
        }
    }
}

#[test]
fn a_loop_of_submits_gets_large_machines() {
    let mut cloud = priced(9_999);
    for _ in 0..66 {
        cloud.submit(job(1, 1, 0));
        cloud.harness.pass(100);
    }
    cloud.pass(5_000);
    assert_eq!(living(&cloud), [1, 0, 2, 0]);
}

#[test]
fn small_tasks_ahead_in_the_queue_leave_a_new_machine_to_its_task() {
    let mut cloud = priced(9_999);
    set(
        &mut cloud.harness,
        "big",
        PoolSettings {
            max: Some(0),
            ..PoolSettings::default()
        },
    );
    set(
        &mut cloud.harness,
        "mid",
        PoolSettings {
            max: Some(0),
            ..PoolSettings::default()
        },
    );
    set(
        &mut cloud.harness,
        "tiny",
        PoolSettings {
            max: Some(1),
            ..PoolSettings::default()
        },
    );
    cloud.submit(job(10_000, 1, 0));
    cloud.submit(job(1, 4, 1));
    cloud.pass(5_000);
    cloud.harness.change_leader();
    assert!(cloud.until(|cloud| !cloud.zones_of(2).is_empty()) < BOOT_MS);
    assert_eq!(living(&cloud), [1, 0, 0, 1]);
}

#[test]
fn under_a_small_quota_the_tasks_get_the_machines_that_it_allows() {
    let mut cloud = priced(256);
    cloud.quota_cpus = 5;
    cloud.submit(job(1_000, 1, 0));
    assert!(cloud.until(|cloud| cloud.zones_of(1).len() == 2) < BOOT_MS + 15_000);
    assert_eq!(living(&cloud), [2, 0, 0, 0]);
}

#[test]
fn a_stream_of_small_tasks_moves_off_a_large_machine() {
    let mut cloud = priced(256);
    cloud.submit(job(1, 32, 0));
    cloud.pass(BOOT_MS + cloud.run_ms + 10_000);
    cloud.submit(JobSpec {
        max_running: 2,
        ..job(1_000, 1, 0)
    });
    cloud.pass(10_000);
    assert_eq!(living(&cloud), [0, 0, 1, 0]);
    assert!(cloud.until(|cloud| living(cloud) == [1, 0, 0, 0]) < 3 * cloud.run_ms);
}

#[test]
fn a_large_job_gets_its_turn_at_a_limit_that_small_machines_fill() {
    for large in [
        job(1, 32, 0),
        JobSpec {
            nodes: 2,
            ..job(1, 16, 0)
        },
    ] {
        let mut cloud = priced(72);
        set(
            &mut cloud.harness,
            "big",
            PoolSettings {
                max: Some(0),
                ..PoolSettings::default()
            },
        );
        cloud.submit(job(100_000, 1, 0));
        cloud.pass(BOOT_MS + 5_000);
        set(
            &mut cloud.harness,
            "big",
            PoolSettings {
                max: Some(9),
                ..PoolSettings::default()
            },
        );
        cloud.submit(large.clone());
        cloud.pass(cloud.run_ms + 10_000);
        assert_eq!(
            (living(&cloud), cloud.instances.len()),
            ([0, 9, 0, 0], 9),
            "job 1 comes first"
        );
        assert!(explain(&mut cloud, 2).contains("shared limit `all` have 72 of 72 cpus"));
        cloud.submit(JobSpec {
            priority: 1,
            ..large
        });
        let waited_ms = cloud.until(|cloud| {
            assert!(cloud.cpus() <= 72);
            assert!(living(cloud)[1] > 0);
            !cloud.zones_of(3).is_empty()
        });
        assert!(waited_ms < cloud.run_ms + BOOT_MS + 30_000, "{waited_ms}");
    }
}

#[test]
fn a_job_beyond_the_limit_is_told_so_and_holds_up_no_other() {
    let mut cloud = priced(16);
    cloud.submit(job(1, 9, 0));
    cloud.submit(job(99, 1, 0));
    cloud.pass(5_000);
    assert_eq!(living(&cloud), [0, 2, 0, 0]);
    assert!(explain(&mut cloud, 1).contains("never start under the shared limit `all` of 16 cpus"));
    set(&mut cloud.harness, "tiny", limit(48));
    cloud.until(|cloud| !cloud.zones_of(1).is_empty());
}

#[test]
fn no_other_pool_grows_for_the_machines_that_a_scaling_policy_is_asked_for() {
    let mut cloud = priced(256);
    set(
        &mut cloud.harness,
        "big",
        PoolSettings {
            metrics: Some(true),
            ..PoolSettings::default()
        },
    );
    cloud.submit(job(66, 1, 0));
    cloud.pass(20_000);
    assert_eq!((cloud.most_needed, living(&cloud)), (2, [1, 0, 0, 0]));
}

#[test]
fn a_plan_prices_only_machines_that_the_job_would_start() {
    let mut harness = priced(256).harness;
    let prices = vec![MachinePrice {
        instance_type: "gpu".to_owned(),
        micros_an_hour: 9_000,
    }];
    set(
        &mut harness,
        "gpu",
        PoolSettings {
            prices,
            ..PoolSettings::default()
        },
    );
    harness.ask(
        3,
        Request::PlanJobs(PlanJobsRequest {
            specs: vec![job(1, 1, 0), job(1, 1, 1)],
            edges: Vec::new(),
        }),
    );
    let Some((_, Response::PlanJobs(answer))) = harness.answers.pop() else {
        panic!("{:?}", harness.refused)
    };
    let costs: Vec<_> = answer
        .plans
        .iter()
        .map(|plan| plan.task_hour_cost_nanos)
        .collect();
    assert_eq!(costs, [Some(105_000), Some(9_000_000)]);
    let details: Vec<_> = answer.plans[0]
        .reasons
        .iter()
        .map(|reason| &*reason.detail)
        .collect();
    assert_eq!(
        details,
        ["pool `tiny` can start machines for it, which takes about 60 s"]
    );
}

#[test]
fn a_job_does_not_wait_for_the_machines_of_a_throttled_array() {
    let mut cloud = priced(256);
    cloud.submit(JobSpec {
        max_running: 8,
        ..job(1_000, 1, 0)
    });
    cloud.pass(BOOT_MS + 5_000);
    cloud.submit(job(1, 1, 0));
    cloud.pass(5_000);
    assert_eq!(living(&cloud), [1, 1, 0, 0]);
}

#[test]
fn no_machine_is_drained_for_one_that_a_quota_has_refused() {
    let mut cloud = priced(32);
    cloud.quota_cpus = 8;
    cloud.submit(job(1, 32, 0));
    cloud.submit(job(1_000, 1, 0));
    cloud.pass(BOOT_MS + 2 * cloud.run_ms);
    assert_eq!((living(&cloud), cloud.instances.len()), ([0, 1, 0, 0], 1));
}

#[test]
fn a_job_that_waits_for_the_whole_limit_lets_short_jobs_pass_and_then_starts() {
    let mut cloud = priced(8);
    cloud.submit(job(1, 1, 0));
    cloud.until(|cloud| !cloud.zones_of(1).is_empty());
    cloud.submit(job(1, 8, 0));
    cloud.pass(5_000);
    assert!(explain(&mut cloud, 2).contains("room is reserved for it"));

    cloud.run_ms = 2_000;
    let time_limit = |seconds| Some(prost_types::Duration { seconds, nanos: 0 });
    cloud.submit(JobSpec {
        time_limit: time_limit(3_600),
        ..job(1, 1, 0)
    });
    cloud.submit(JobSpec {
        time_limit: time_limit(5),
        ..job(1, 1, 0)
    });
    assert!(cloud.until(|cloud| !cloud.zones_of(4).is_empty()) < 2_000);
    cloud.pass(5_000);
    assert!(explain(&mut cloud, 3).contains("reserved for job 2"));
    assert_eq!(living(&cloud), [1, 0, 0, 0]);

    // Tasks without a time limit get new machines, but only once.
    cloud.run_ms = 100_000;
    cloud.submit(job(10_000, 1, 0));
    cloud.until(|cloud| !cloud.zones_of(5).is_empty());
    let waited_ms = cloud.until(|cloud| {
        assert!(cloud.cpus() <= 8);
        !cloud.zones_of(2).is_empty()
    });
    assert!(waited_ms < cloud.run_ms + BOOT_MS + 30_000, "{waited_ms}");
}

pub fn set_max(cloud: &mut Cloud, pool: &str, max: u32) {
    let settings = PoolSettings {
        max: Some(max),
        ..PoolSettings::default()
    };
    set(&mut cloud.harness, pool, settings);
}

pub fn create_queue(cloud: &mut Cloud, name: &str, settings: QueueSettings) {
    let create = CreateQueueRequest {
        name: name.to_owned(),
        settings: Some(settings),
        ..CreateQueueRequest::default()
    };
    cloud.harness.ask(4, Request::CreateQueue(create));
}

#[test]
fn an_urgent_job_evicts_the_tasks_that_hold_the_limit_once() {
    for (tasks, nodes) in [(1, 0), (3, 0), (100, 0), (100, 2)] {
        let mut cloud = priced(if nodes > 0 { 64 } else { 32 });
        let preemptible = QueueSettings {
            tier: Some(-1),
            preemptible: Some(true),
            ..QueueSettings::default()
        };
        create_queue(&mut cloud, "night", preemptible);

        // The preemptible tasks get small machines.
        set_max(&mut cloud, "big", 0);
        cloud.run_ms = 36_000_000;
        cloud.submit(JobSpec {
            queue: "night".to_owned(),
            ..job(tasks, 1, 0)
        });
        cloud.pass(10 * BOOT_MS);
        set_max(&mut cloud, "big", 9);
        let running: u64 = cloud.living().map(|one| one.attempts.len() as u64).sum();

        cloud.submit(JobSpec {
            nodes,
            ..job(1, 32, 0)
        });
        assert!(explain(&mut cloud, 2).contains("under the shared limit `all`"));
        let waited_ms = cloud.until(|cloud| !cloud.zones_of(2).is_empty());

        assert!(waited_ms < BOOT_MS + 30_000, "{tasks} tasks: {waited_ms}");
        let victim = cloud.harness.core.state().job(1).unwrap();
        assert_eq!(victim.evictions, running, "{tasks} tasks");
    }
}
