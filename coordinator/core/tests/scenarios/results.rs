//! The grid's place for results, and the other features of workers with the label `results`.

use coordinator_core::{Settings, folders::Patterns};
use proto::{
    internal::{
        AllowDeleteResultsRequest, FindResultsRequest, call_request::Request,
        call_response::Response,
    },
    results::{PUBLISHED, job_prefix},
    v1::{self, JobSpec, Role, UserRole, exec_task_request::Step, worker_message::Message},
};

use crate::{
    harness::{Harness, settings},
    sample::{self, FIRST},
};

fn grid(write: &[&str]) -> Harness {
    let folders = Patterns {
        has_role: false,
        read: Vec::new(),
        write: write.iter().map(ToString::to_string).collect(),
    };
    Harness::new(Settings {
        grid_prefix: "s3://b/grid/".to_owned(),
        folders,
        ..settings()
    })
    .leading()
}

fn writer() -> JobSpec {
    let prefix = "s3://b/grid/backups/{job}/{index}/".to_owned();
    JobSpec {
        outputs: vec![v1::Output {
            glob: "a".to_owned(),
            prefix,
            to_grid: true,
            ..Default::default()
        }],
        ..sample::job()
    }
}

fn ask(harness: &mut Harness, request: Request) -> Result<Response, String> {
    harness.call(sample::user("ann", UserRole::Submitter), request)
}

#[test]
fn the_grid_chooses_the_place_whatever_the_submitter_names() {
    let own = format!("s3://b/grid/{}", job_prefix(PUBLISHED, "ann", "c", 1));
    for (write, expected) in [
        (&[][..], own.as_str()),
        (&["s3://t/{queue}/"], "s3://t/default/results/c/1/"),
        (
            &["s3://t/{queue}/", "s3://h/{owner}/"],
            "s3://h/ann/results/c/1/",
        ),
    ] {
        let mut harness = grid(write);
        ask(&mut harness, sample::submit("", writer())).unwrap();
        let found = ask(
            &mut harness,
            Request::FindResults(FindResultsRequest {
                job_id: 1,
                ranges: Vec::new(),
            }),
        );
        assert!(
            matches!(&found, Ok(Response::ResultPlace(place)) if place.published == expected),
            "{found:?}"
        );
    }
    assert_eq!(
        ask(&mut Harness::leader(), sample::submit("", writer())).unwrap_err(),
        "NO_RESULT_STORE"
    );
}

#[test]
fn a_step_reads_the_job_before_it_whose_results_stay_meanwhile() {
    let mut harness = grid(&[]);
    let flow = |source: &str, jobs_back| {
        let inputs = vec![v1::Input {
            source: source.to_owned(),
            path: "in".to_owned(),
            jobs_back,
        }];
        let edge = v1::submit_jobs_request::Edge {
            to: 1,
            condition: v1::DependencyCondition::Any.into(),
            ..Default::default()
        };
        Request::SubmitJobs(v1::SubmitJobsRequest {
            specs: vec![
                writer(),
                JobSpec {
                    inputs,
                    ..sample::job()
                },
            ],
            edges: vec![edge],
            request_id: String::new(),
        })
    };
    for wrong in [flow("job:0/a", 2), flow("job:07/a", 1)] {
        assert_eq!(ask(&mut harness, wrong).unwrap_err(), "INVALID_ARGUMENT");
    }
    ask(&mut harness, flow("job:0/a", 1)).unwrap();
    let clean = |harness: &mut Harness| {
        ask(
            harness,
            Request::AllowDeleteResults(AllowDeleteResultsRequest { job_id: 1 }),
        )
    };
    assert_eq!(clean(&mut harness).unwrap_err(), "JOB_NOT_ENDED");
    harness.ask(2, sample::cancel(1));
    assert_eq!(clean(&mut harness).unwrap_err(), "JOB_NEEDED");
    harness.connect(
        1,
        sample::caller("w", Role::Worker),
        sample::current_opening(),
    );
    harness.pass(1_000);
    assert_eq!(
        harness.instructions(1)[0].jobs[0]
            .spec
            .as_ref()
            .unwrap()
            .inputs[0]
            .source,
        "job:1/a"
    );
    harness.report_end(
        1,
        1,
        v1::AttemptKey { job_id: 2, ..FIRST },
        sample::success(),
    );
    clean(&mut harness).unwrap();
    assert!(
        format!("{:?}", harness.others).contains(r#"action: "DeleteResults", target: "job 1""#)
    );
}

#[test]
fn an_older_worker_neither_runs_nor_publishes_such_a_job_until_it_is_upgraded() {
    let mut harness = grid(&[]).with_worker(1);
    harness.submit(2, writer());
    harness.pass(1_000);
    harness.connect(
        3,
        sample::caller("new", Role::Worker),
        sample::current_opening(),
    );
    harness.pass(1_000);
    let manifest = Some(v1::Manifest {
        entries: vec![Default::default()],
        entry_count: 1,
        ..Default::default()
    });
    harness.report_end(
        3,
        1,
        FIRST,
        v1::Ended {
            manifest,
            ..sample::success()
        },
    );
    for _ in 0..90 {
        harness.say(1, Message::Renew(v1::Renew::default()));
        harness.pass(1_000);
    }
    assert_eq!(harness.instructions(1), []);
    let resume = Some(v1::open_session::Resume {
        session: 1,
        connection: 2,
        ..Default::default()
    });
    harness.connect(
        4,
        sample::caller("worker-1", Role::Worker),
        v1::OpenSession {
            resume,
            ..sample::current_opening()
        },
    );
    (0..2).for_each(|_| harness.pass(1_000));
    assert_eq!(harness.instructions(4)[0].publications.len(), 1);
}

#[test]
fn idle_connections_leave_capacity_for_another_on_a_worker_that_forwards() {
    let step = |step| {
        Request::ExecTask(v1::ExecTaskRequest {
            job_id: 1,
            exec_id: "a".into(),
            step: Some(step),
            ..Default::default()
        })
    };
    let start = |forward_port| {
        step(Step::Start(v1::ExecStart {
            forward_port,
            ..Default::default()
        }))
    };
    for (open, expected) in [
        (sample::opening(), &["EXEC_REFUSED"][..]),
        (sample::current_opening(), &[]),
    ] {
        let mut harness = Harness::leader();
        harness.connect(1, sample::caller("w", Role::Worker), open);
        harness.submit(2, sample::job());
        (10..210).for_each(|call| harness.ask(call, step(Step::Read(Default::default()))));
        harness.ask(3, start(8_888));
        assert_eq!(
            harness
                .refused
                .iter()
                .map(|(_, why)| &*why.reason)
                .collect::<Vec<_>>(),
            expected
        );
        assert_eq!(
            ask(&mut harness, start(65_536)).unwrap_err(),
            "INVALID_ARGUMENT"
        );
    }
}

#[test]
fn usage_is_shown_while_its_reporter_holds_the_task() {
    let mut harness = Harness::leader().with_worker(1);
    harness.submit(3, sample::job());
    harness.connect_worker(2);
    for worker in [1, 2] {
        let usage = vec![v1::AttemptUsage {
            attempt: Some(FIRST),
            cpu_milli: 900,
            memory_mib: worker,
            no_output_ms: None,
        }];
        harness.say(
            worker,
            Message::Renew(v1::Renew {
                usage,
                ..Default::default()
            }),
        );
    }
    let memory = |harness: &mut Harness| -> Vec<u64> {
        let list = Request::ListProgress(v1::ListProgressRequest {
            job_ids: vec![1],
            usage: true,
            ..Default::default()
        });
        let Ok(Response::ListProgress(listed)) = ask(harness, list) else {
            panic!("no answer")
        };
        listed
            .progress
            .iter()
            .flat_map(|job| &job.usage)
            .map(|task| task.memory_mib)
            .collect()
    };
    assert_eq!(memory(&mut harness), [1]);
    harness.report_end(1, 1, FIRST, sample::success());
    assert!(memory(&mut harness).is_empty());
}
