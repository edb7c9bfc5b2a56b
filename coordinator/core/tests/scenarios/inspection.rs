//! `InspectJobs`, and the job fields that the AWS Batch gateway uses.

use coordinator_core::limits::MAX_SEGMENTS_PER_PAGE;
use proto::internal::{call_request::Request, call_response::Response};
use proto::v1::{
    self, JobSpec, NodeOverride, TaskState, UserRole, WaitReason, inspect_jobs_request::Target,
    inspect_jobs_response::Inspection,
};

use crate::{
    grid::Grid,
    harness::Harness,
    pools,
    sample::{self, user},
};

fn inspect(targets: &[(u64, Option<u64>)]) -> Request {
    let targets = targets
        .iter()
        .map(|&(job_id, index)| Target { job_id, index })
        .collect();
    Request::InspectJobs(v1::InspectJobsRequest { targets })
}

fn found(answer: Result<Response, impl std::fmt::Debug>) -> Vec<Inspection> {
    let Ok(Response::InspectJobs(answer)) = answer else {
        panic!("{answer:?}")
    };
    answer.inspections
}

fn overriding(last: u32, name: &str, value: &str) -> JobSpec {
    let nodes = NodeOverride {
        last,
        env: [(name.into(), value.into())].into(),
        ..Default::default()
    };
    JobSpec {
        nodes: 2,
        node_overrides: vec![nodes],
        ..sample::job()
    }
}

fn mounting(mounts: &[(&str, &str)]) -> JobSpec {
    let mount = |&(source, path): &(&str, &str)| v1::Mount {
        source: source.into(),
        path: path.into(),
        read_only: false,
    };
    let image = Some(v1::Image {
        reference: "debian".into(),
        ..Default::default()
    });
    JobSpec {
        image,
        mounts: mounts.iter().map(mount).collect(),
        ..sample::job()
    }
}

fn with_cpus(cpus: u64) -> JobSpec {
    let resources = v1::Resources {
        cpu_milli: cpus * 1_000,
        ..Default::default()
    };
    JobSpec {
        resources: Some(resources),
        ..sample::job()
    }
}

/// The reason why a job can never start, if there is one.
fn infeasibility(harness: &mut Harness, job: u64) -> Option<WaitReason> {
    let answer = harness.call(user("ann", UserRole::Submitter), inspect(&[(job, None)]));
    let reason = found(answer).remove(0).infeasibility?;
    Some(reason.reason())
}

#[test]
fn a_job_is_not_infeasible_while_its_worker_may_be_restarting() {
    let mut harness = Harness::leader();
    let worker = |name| sample::caller(name, v1::Role::Worker);
    harness.connect(1, worker("large"), sample::current_opening());
    harness.pass(40_000);
    harness.connect(2, worker("small"), sample::opening());
    harness.submit(3, with_cpus(2));
    harness.submit(4, with_cpus(3));
    assert_eq!(infeasibility(&mut harness, 1), None);
    assert_eq!(infeasibility(&mut harness, 2), Some(WaitReason::NoCapacity));

    harness.pass(600_000);
    assert_eq!(infeasibility(&mut harness, 1), Some(WaitReason::NoCapacity));

    // A new leader doesn't know what the absent workers were like.
    harness.change_leader();
    harness.connect(5, worker("small"), sample::opening());
    assert_eq!(infeasibility(&mut harness, 2), None);

    harness.connect(6, worker("large"), sample::current_opening());
    assert_eq!(infeasibility(&mut harness, 2), Some(WaitReason::NoCapacity));
}

#[test]
fn a_job_is_not_infeasible_in_an_empty_grid_or_while_a_pool_can_grow() {
    let mut harness = Harness::leader();
    harness.submit(2, with_cpus(1));
    harness.submit(3, with_cpus(2));
    assert_eq!(infeasibility(&mut harness, 2), None);

    let pool = |max| v1::PoolSettings {
        max: Some(max),
        machine: Some(pools::MACHINE),
        ..Default::default()
    };
    pools::set(&mut harness, "cpu", pool(0));
    assert_eq!(infeasibility(&mut harness, 1), Some(WaitReason::PoolAtMax));

    pools::set(&mut harness, "cpu", pool(1));
    assert_eq!(infeasibility(&mut harness, 1), None);
    assert_eq!(infeasibility(&mut harness, 2), Some(WaitReason::NoCapacity));
}

#[test]
fn each_target_gets_its_task_and_if_it_waits_the_reason() {
    let mut harness = Harness::leader().with_worker(1);
    let ranges = vec![v1::IndexRange {
        first: 5,
        last: 6,
        step: 1,
    }];
    harness.submit(
        2,
        JobSpec {
            array: Some(v1::TaskArray { ranges, rows: None }),
            ..sample::job()
        },
    );
    let request = inspect(&[(1, None), (1, Some(6)), (1, Some(0)), (2, None), (0, None)]);
    let all = found(harness.call(user("ann", UserRole::Submitter), request));
    let brief = |one: &Inspection| {
        one.task
            .as_ref()
            .map(|task| (task.index, task.state(), one.explanation.is_some()))
    };
    let expected = [
        Some((5, TaskState::Leased, false)),
        Some((6, TaskState::Queued, true)),
        None,
        None,
        None,
    ];
    assert_eq!(Vec::from_iter(all.iter().map(brief)), expected);
}

#[test]
fn others_see_a_job_without_its_private_parts_or_not_at_all() {
    let mut harness = Harness::leader();
    harness.submit(
        1,
        JobSpec {
            annotation: "hunter2".into(),
            ..overriding(1, "KEY", "hunter2")
        },
    );
    for (name, role, expected) in [
        ("ann", UserRole::Submitter, Some(2)),
        ("eve", UserRole::Viewer, Some(0)),
        ("bob", UserRole::Submitter, None),
    ] {
        let one = found(harness.call(user(name, role), inspect(&[(1, None)]))).remove(0);
        let secrets =
            (one != Inspection::default()).then(|| format!("{one:?}").matches("hunter2").count());
        assert_eq!(secrets, expected, "{name}");
    }
}

#[test]
fn requests_and_answers_are_bounded() {
    let mut harness = Harness::leader();
    let ann = user("ann", UserRole::Submitter);
    harness.submit(
        1,
        JobSpec {
            script: vec![b' '; 200 << 10].into(),
            ..sample::job()
        },
    );
    assert_eq!(
        found(harness.call(ann.clone(), inspect(&[(1, None); 100]))).len(),
        6
    );
    assert_eq!(
        harness.call(ann, inspect(&[(1, None); 101])).unwrap_err(),
        "INVALID_ARGUMENT"
    );
}

#[test]
fn archived_jobs_are_read_a_few_segments_at_a_time() {
    let mut grid = Grid::new([scheduler::NEWEST_RULES; 3]);
    grid.keep_nothing();
    let targets: Vec<_> = (0..12)
        .map(|number| (grid.ended_job(&number.to_string()), None))
        .collect();
    let mut all = found(grid.ask(inspect(&targets)));
    assert_eq!(all.len(), MAX_SEGMENTS_PER_PAGE);
    all.extend(found(grid.ask(inspect(&targets[MAX_SEGMENTS_PER_PAGE..]))));
    assert!(
        all.iter()
            .all(|one| one.task.as_ref().unwrap().state() == TaskState::Cancelled)
    );
    assert_eq!(
        Vec::from_iter(all.into_iter().map(|one| (one.job.unwrap().id, None))),
        targets
    );
}

#[test]
fn a_bad_mount_override_or_annotation_is_refused_by_name() {
    let mut harness = Harness::leader();
    let outputs = vec![v1::Output {
        glob: "*".into(),
        prefix: "s3://b/out/".into(),
        ..Default::default()
    }];
    let cases = [
        (
            "",
            mounting(&[
                ("ref", "/ref"),
                ("ref/a", "/ref/b"),
                ("/mnt/efs", "/efs"),
                ("", "/cache"),
            ]),
        ),
        (
            "mounts",
            JobSpec {
                image: None,
                ..mounting(&[("ref", "/ref")])
            },
        ),
        ("mounts", mounting(&[("ref", "ref")])),
        ("mounts", mounting(&[("ref", "/.")])),
        ("mounts", mounting(&[("ref", "//proc/1")])),
        ("mounts", mounting(&[("ref", "/a/../b")])),
        ("mounts", mounting(&[("ref/..", "/ref")])),
        ("mounts", mounting(&[("a", "/ref"), ("b", "/ref/")])),
        (
            "reuse",
            JobSpec {
                reuse: true,
                outputs,
                ..mounting(&[("ref", "/ref")])
            },
        ),
        (
            "shm_size",
            JobSpec {
                shm_mib: u64::MAX,
                ..sample::job()
            },
        ),
        (
            "annotation",
            JobSpec {
                annotation: vec![0; 65 << 10].into(),
                ..sample::job()
            },
        ),
        ("", overriding(1, "MAIN", "{main.address}")),
        ("node_overrides", overriding(2, "A", "")),
        (
            "node_overrides",
            JobSpec {
                nodes: 0,
                ..overriding(0, "A", "")
            },
        ),
        ("env", overriding(1, "A=", "")),
        ("env", overriding(1, "A", "{nothing}")),
    ];
    for ((expected, spec), call) in cases.into_iter().zip(1..) {
        harness.ask(call, sample::submit("", spec));
        assert_eq!(
            harness
                .refused
                .pop()
                .map(|(_, why)| why.field)
                .unwrap_or_default(),
            expected,
            "case {call}"
        );
    }
}

#[test]
fn an_older_worker_gets_no_job_whose_setting_it_would_ignore() {
    let mut harness = Harness::leader().with_worker(1);
    harness.submit(
        2,
        JobSpec {
            shm_mib: 64,
            ..sample::job()
        },
    );
    harness.submit(
        3,
        JobSpec {
            max_cost_nanos: 1,
            annotation: "a".into(),
            ..sample::job()
        },
    );
    harness.pass(1_000);
    assert_eq!(
        [1, 2].map(|job| harness.core.state().job(job).unwrap().tasks.unwrap().leased),
        [0, 1]
    );
}
