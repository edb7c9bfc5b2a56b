//! Workers of the two builds of 0.1.0 under today's leader.

use coordinator_core::{CallId, Settings};
use proto::internal::{call_request::Request, call_response::Response};
use proto::v1::{
    ExplainJobRequest, Input, JobSpec, ListOutputsRequest, LocalFile, Machine, OpenSession,
    PythonEnvironment, Role, open_session::Resume,
};

use crate::{
    harness::{self, Harness},
    sample,
};

/// Connects worker `number`. Only the second build names its machine.
fn connect(harness: &mut Harness, number: u64, is_first_build: bool) {
    let machine = (!is_first_build).then(|| Machine {
        id: number.to_string(),
        ..Machine::default()
    });
    let open = OpenSession {
        version: "0.1.0".to_owned(),
        machine,
        ..sample::opening()
    };
    harness.connect(
        number,
        sample::caller(&format!("worker-{number}"), Role::Worker),
        open,
    );
}

/// The commands of the jobs that were sent to a worker.
fn commands(harness: &mut Harness, worker: u64) -> Vec<String> {
    let jobs = harness
        .instructions(worker)
        .into_iter()
        .flat_map(|instructions| instructions.jobs);
    jobs.flat_map(|job| job.spec.unwrap().command).collect()
}

#[test]
fn each_worker_gets_a_new_job_in_the_syntax_that_it_reads() {
    for (is_first_build, expected) in [
        (true, "{{{{print}}}}x{{{{ }}}}"),
        (false, "{{{print}}}x{{ }}"),
    ] {
        let mut harness = Harness::leader();
        connect(&mut harness, 1, is_first_build);
        harness.submit(
            2,
            JobSpec {
                command: vec!["{{{print}}}x{{ }}".to_owned()],
                ..sample::job()
            },
        );
        assert_eq!(commands(&mut harness, 1), [expected]);
    }
}

#[test]
fn a_job_with_standard_input_waits_for_a_worker_that_passes_it_on() {
    let mut harness = Harness::leader();
    connect(&mut harness, 1, true);
    harness.submit(
        3,
        JobSpec {
            takes_input: true,
            ..sample::job()
        },
    );
    harness.ask(
        4,
        Request::ExplainJob(ExplainJobRequest {
            job_id: 1,
            index: None,
        }),
    );
    let Some((_, Response::Explanation(explanation))) = harness.answers.last() else {
        panic!("no answer")
    };
    assert!(
        explanation
            .reasons
            .iter()
            .any(|reason| reason.advice == "upgrade the workers"),
        "{explanation:?}"
    );

    connect(&mut harness, 2, false);
    harness.pass(1_000);
    assert_eq!(
        (
            commands(&mut harness, 1).len(),
            commands(&mut harness, 2).len()
        ),
        (0, 1)
    );
}

#[test]
fn a_job_with_an_environment_waits_until_the_worker_is_upgraded_in_place() {
    let mut harness = Harness::leader();
    connect(&mut harness, 1, false);
    let session = harness.sessions()[0].1;
    let files = vec![LocalFile {
        path: "requirements.txt".to_owned(),
        ..LocalFile::default()
    }];
    let python_environment = Some(PythonEnvironment {
        requirements: files[0].path.clone(),
        ..Default::default()
    });
    harness.submit(
        3,
        JobSpec {
            files,
            python_environment,
            ..sample::job()
        },
    );
    harness.pass(1_000);
    assert!(harness.refused.is_empty(), "{:?}", harness.refused);
    assert!(
        commands(&mut harness, 1).is_empty(),
        "{:?}",
        harness.refused
    );

    let resume = Some(Resume {
        session,
        connection: 2,
        ..Resume::default()
    });
    let machine = Some(Machine {
        id: "1".to_owned(),
        ..Machine::default()
    });
    let labels = [(proto::archives::LABEL.to_owned(), "on".to_owned())].into();
    let open = OpenSession {
        resume,
        machine,
        labels,
        ..sample::opening()
    };
    harness.connect(2, sample::caller("worker-1", Role::Worker), open);
    (0..2).for_each(|_| harness.pass(1_000));
    assert_eq!(commands(&mut harness, 2).len(), 1);
}

/// A job that reads the rows of job 1.
fn reader_of_rows() -> JobSpec {
    let input = Input {
        source: "rows:1".to_owned(),
        path: "tasks.csv".to_owned(),
        jobs_back: 0,
    };
    JobSpec {
        inputs: vec![input],
        ..sample::job()
    }
}

fn held_job() -> JobSpec {
    JobSpec {
        hold: true,
        ..sample::job()
    }
}

#[test]
fn a_table_of_rows_needs_rules_10() {
    let settings = Settings {
        newest_rules: 9,
        ..harness::settings()
    };
    let mut harness = Harness::new(settings).leading();
    harness.submit(1, held_job());
    harness.submit(2, reader_of_rows());

    let refused = format!("{:?}", harness.refused);
    assert!(refused.contains("RULES_TOO_OLD"), "{refused}");
}

#[test]
fn a_job_that_reads_rows_waits_until_the_worker_is_upgraded_in_place() {
    let mut harness = Harness::leader();
    connect(&mut harness, 1, false);
    let session = harness.sessions()[0].1;
    harness.submit(3, held_job());
    harness.submit(4, reader_of_rows());
    harness.pass(1_000);
    assert!(harness.refused.is_empty(), "{:?}", harness.refused);
    assert!(commands(&mut harness, 1).is_empty());

    let open = OpenSession {
        resume: Some(Resume {
            session,
            connection: 2,
            ..Resume::default()
        }),
        machine: Some(Machine {
            id: "1".to_owned(),
            ..Machine::default()
        }),
        labels: [(proto::inputs::LABEL.to_owned(), "on".to_owned())].into(),
        ..sample::opening()
    };
    harness.connect(2, sample::caller("worker-1", Role::Worker), open);
    (0..2).for_each(|_| harness.pass(1_000));
    assert_eq!(commands(&mut harness, 2).len(), 1);
}

#[test]
fn an_old_worker_lists_only_the_outputs_that_its_tasks_read() {
    let mut harness = Harness::leader();
    harness.submit(
        3,
        JobSpec {
            hold: true,
            ..sample::job()
        },
    );
    harness.submit(
        4,
        JobSpec {
            hold: true,
            ..sample::job()
        },
    );
    connect(&mut harness, 1, true);
    let inputs = vec![Input {
        source: "job:1/result".to_owned(),
        path: "in".to_owned(),
        jobs_back: 0,
    }];
    harness.submit(
        5,
        JobSpec {
            inputs,
            ..sample::job()
        },
    );
    connect(&mut harness, 2, true);
    for (call, worker, job_id, is_allowed) in [
        (10, "worker-1", 1, true),
        (11, "worker-1", 2, false),
        (12, "worker-2", 1, false),
    ] {
        let list = Request::ListOutputs(ListOutputsRequest {
            job_id,
            ..ListOutputsRequest::default()
        });
        harness.open(call, sample::caller(worker, Role::Worker), list);
        let is_answered = harness.answers.iter().any(|(to, _)| *to == CallId(call));
        assert_eq!(
            is_answered, is_allowed,
            "{worker} lists job {job_id}: {:?}",
            harness.refused
        );
    }
}
