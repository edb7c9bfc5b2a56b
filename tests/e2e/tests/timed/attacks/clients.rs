//! Requests of a client: sizes, steps, counts and places that no honest one sends.

use client::Channel;
use proto::v1::{
    Blob, CancelJobRequest, Checkpoint, Dependency, ExecStart, ExecTaskRequest, ExplainJobRequest,
    GetJobRequest, Image, IndexRange, Input, JobSpec, ListJobsRequest, ListOutputsRequest,
    ListProgressRequest, ListTasksRequest, Output, PlanJobsRequest, RetryJobRequest, RetryPolicy,
    Rows, SetJobRequest, SubmitJobRequest, SubmitJobsRequest, TaskArray, UploadBlobRequest,
    WriteInputRequest, exec_task_request::Step, job_service_client::JobServiceClient,
    submit_jobs_request::Edge,
};
use tonic::Code;

use super::{
    answered,
    parties::{Attacker, Victim},
};

const HIGHEST: u64 = (1 << 53) - 1;

type Jobs = JobServiceClient<Channel>;

fn range(first: u64, last: u64, step: u64) -> IndexRange {
    IndexRange { first, last, step }
}

fn array(ranges: Vec<IndexRange>) -> JobSpec {
    let array = Some(TaskArray { ranges, rows: None });
    JobSpec {
        command: vec!["true".to_owned()],
        array,
        hold: true,
        ..JobSpec::default()
    }
}

fn plain() -> JobSpec {
    JobSpec {
        command: vec!["true".to_owned()],
        hold: true,
        ..JobSpec::default()
    }
}

async fn submit(jobs: &Jobs, what: &str, spec: JobSpec) -> (Code, u64) {
    let request = SubmitJobRequest {
        spec: Some(spec.into()),
        ..SubmitJobRequest::default()
    };
    let mut jobs = jobs.clone();
    let mut id = 0;
    let call = async {
        let answer = jobs.submit_job(request).await;
        id = answer.as_ref().map_or(0, |job| job.get_ref().id);
        answer
    };
    let code = answered(what, call).await;
    (code, id)
}

pub async fn attack(attacker: &Attacker, victim: &Victim) {
    let jobs = JobServiceClient::new(attacker.client.clone());
    ranges(&jobs, victim).await;
    large_commands(&jobs, victim).await;
    numbers(&jobs, attacker.target, victim).await;
    texts(&jobs, victim).await;
    sweeps(&jobs, victim).await;
    commands_beside_tasks(&jobs, attacker.target, victim).await;
    flows(&jobs, victim).await;
    places(&jobs, victim).await;
    full_grid(&jobs, victim).await;
}

/// Ranges that name much and hold little, and selections of them.
async fn ranges(jobs: &Jobs, victim: &Victim) {
    let primes = [
        999_983u64, 999_979, 999_961, 999_959, 999_953, 999_931, 999_917, 999_907, 999_883, 999_863,
    ];
    let crossing = |count: u64| {
        let one = |at: u64| {
            let step = primes[(at % 10) as usize] + at;
            range(at, at + step * 9_000, step)
        };
        (0..count).map(one).collect::<Vec<_>>()
    };
    let arrays = [
        (
            "two indexes far apart",
            vec![range(0, 0, 1), range(HIGHEST, HIGHEST, 1)],
        ),
        ("two indexes in one range", vec![range(0, HIGHEST, HIGHEST)]),
        ("long steps", vec![range(1, HIGHEST, 1 << 27)]),
        ("500 ranges that cross", crossing(500)),
        ("10,000 ranges that cross", crossing(10_000)),
        (
            "10,000 single indexes",
            (0..10_000).map(|at| range(at * 2, at * 2, 1)).collect(),
        ),
        ("more than any array", vec![range(0, u64::MAX, 1)]),
        ("backwards", vec![range(u64::MAX, 0, u64::MAX)]),
    ];
    let selections = [
        vec![range(0, HIGHEST, 2)],
        vec![range(1, HIGHEST, 3)],
        vec![range(0, u64::MAX, u64::MAX)],
        (0..10_000).map(|at| range(at, HIGHEST, at + 2)).collect(),
        (0..100_000).map(|at| range(at, at, 1)).collect(),
    ];
    for (name, ranges) in arrays {
        let (_, job_id) = submit(jobs, name, array(ranges)).await;
        victim.check(&format!("array of {name}")).await;
        if job_id == 0 {
            continue;
        }
        for (number, ranges) in selections.iter().enumerate() {
            let what = format!("selection {number} of {name}");
            let mut one = jobs.clone();
            let mut two = jobs.clone();
            let mut three = jobs.clone();
            let list = ListTasksRequest {
                job_id,
                ranges: ranges.clone(),
                ..ListTasksRequest::default()
            };
            let retry = RetryJobRequest {
                job_id,
                ranges: ranges.clone(),
                ..RetryJobRequest::default()
            };
            let cancel = CancelJobRequest {
                job_id,
                ranges: ranges.clone(),
                ..CancelJobRequest::default()
            };
            answered(&what, one.list_tasks(list)).await;
            answered(&what, two.retry_job(retry)).await;
            answered(&what, three.cancel_job(cancel)).await;
            victim.check(&what).await;
        }
        let cancel = CancelJobRequest {
            job_id,
            ..CancelJobRequest::default()
        };
        answered(name, jobs.clone().cancel_job(cancel)).await;
    }
}

/// Commands that would be larger than what one member sends to another.
async fn large_commands(jobs: &Jobs, victim: &Victim) {
    let (_, job_id) = submit(
        jobs,
        "three million tasks",
        array(vec![range(0, 2_999_999, 1)]),
    )
    .await;
    for step in [2, 3] {
        let ranges = vec![range(step - 2, 2_999_999, step)];
        let cancel = CancelJobRequest {
            job_id,
            ranges: ranges.clone(),
            ..CancelJobRequest::default()
        };
        answered(
            "a cancel of every second task",
            jobs.clone().cancel_job(cancel),
        )
        .await;
        victim.check(&format!("a cancel with step {step}")).await;
        let retry = RetryJobRequest {
            job_id,
            ranges,
            ..RetryJobRequest::default()
        };
        answered(
            "a retry of every second task",
            jobs.clone().retry_job(retry),
        )
        .await;
        victim.check(&format!("a retry with step {step}")).await;
    }
    for bytes in [200 << 10, 500 << 10, 1 << 20, 3 << 20] {
        let spec = JobSpec {
            script: vec![b'#'; bytes].into(),
            command: Vec::new(),
            ..plain()
        };
        submit(jobs, "a long script", spec).await;
        let spec = JobSpec {
            command: vec!["x".repeat(bytes)],
            ..plain()
        };
        submit(jobs, "a long command", spec).await;
        let reason = "r".repeat(bytes);
        let cancel = CancelJobRequest {
            job_id,
            reason,
            ..CancelJobRequest::default()
        };
        answered("a long reason", jobs.clone().cancel_job(cancel)).await;
        let request_id = "i".repeat(bytes);
        let request = SubmitJobRequest {
            spec: Some(plain().into()),
            request_id,
        };
        answered("a long request id", jobs.clone().submit_job(request)).await;
        victim.check(&format!("texts of {bytes} bytes")).await;
    }
}

/// Numbers at the ends of their types.
async fn numbers(jobs: &Jobs, target: u64, victim: &Victim) {
    for job_id in [0, target, u64::MAX] {
        let what = format!("job {job_id}");
        let list = ListTasksRequest {
            job_id,
            page_size: u32::MAX,
            page_token: u64::MAX.to_string(),
            ..ListTasksRequest::default()
        };
        answered(&what, jobs.clone().list_tasks(list)).await;
        let outputs = ListOutputsRequest {
            job_id,
            page_size: u32::MAX,
            ..ListOutputsRequest::default()
        };
        answered(&what, jobs.clone().list_outputs(outputs)).await;
        let explain = ExplainJobRequest {
            job_id,
            index: Some(u64::MAX),
        };
        answered(&what, jobs.clone().explain_job(explain)).await;
        answered(
            &what,
            jobs.clone().get_job(GetJobRequest {
                job_id,
                last: false,
            }),
        )
        .await;
        let data = vec![0; 1 << 20].into();
        let input = WriteInputRequest {
            job_id,
            offset: u64::MAX,
            data,
            end: true,
            ..WriteInputRequest::default()
        };
        assert_ne!(
            answered(&what, jobs.clone().write_input(input)).await,
            Code::Ok
        );
        let far = Some(prost_types::Duration {
            seconds: i64::MAX,
            nanos: i32::MAX,
        });
        let set = SetJobRequest {
            job_id: 0,
            time_limit: far,
            ..SetJobRequest::default()
        };
        answered(&what, jobs.clone().set_job(set)).await;
    }
    for seconds in [i64::MIN, -1, i64::MAX] {
        let duration = Some(prost_types::Duration {
            seconds,
            nanos: i32::MIN,
        });
        let retry = Some(RetryPolicy {
            retries: u32::MAX,
            min_backoff: duration,
            ..RetryPolicy::default()
        });
        let spec = JobSpec {
            time_limit: duration,
            grace: duration,
            retry,
            priority: i32::MIN,
            ..plain()
        };
        assert_eq!(
            submit(jobs, "odd durations", spec).await.0,
            Code::InvalidArgument
        );
    }
    for page_size in [1, u32::MAX] {
        let list = ListJobsRequest {
            page_size,
            all: true,
            page_token: "0".to_owned(),
            ..ListJobsRequest::default()
        };
        answered("a page of jobs", jobs.clone().list_jobs(list)).await;
    }
    victim.check("numbers at the ends of their types").await;
}

/// Texts that are expensive to read.
async fn texts(jobs: &Jobs, victim: &Victim) {
    let long = 200 << 10;
    for text in ["{", "}", "{{", "{a", "{index}", "${", "\\"] {
        let spec = JobSpec {
            command: vec![text.repeat(long / text.len())],
            ..plain()
        };
        submit(jobs, "braces", spec).await;
    }
    let labels = (0..10_000)
        .map(|number| (format!("label-{number}"), "x".repeat(20)))
        .collect();
    submit(jobs, "many labels", JobSpec { labels, ..plain() }).await;
    for glob in [
        "**/".repeat(1_000) + "*",
        "{a,".repeat(1_000),
        "[!".repeat(1_000),
        "a/".repeat(50_000),
    ] {
        let output = Output {
            glob,
            prefix: "s3://dev/out/".to_owned(),
            optional: true,
            ..Output::default()
        };
        submit(
            jobs,
            "a glob",
            JobSpec {
                outputs: vec![output],
                hold: false,
                ..plain()
            },
        )
        .await;
    }
    for text in ["a/".repeat(long / 2), "€".repeat(long / 3)] {
        let image = Some(Image {
            reference: text.clone(),
            ..Image::default()
        });
        submit(jobs, "an image", JobSpec { image, ..plain() }).await;
        let checkpoint = Some(Checkpoint {
            path: text.clone(),
            interval: None,
        });
        for spec in [
            JobSpec {
                checkpoint,
                ..plain()
            },
            JobSpec {
                chdir: text,
                ..plain()
            },
        ] {
            assert_eq!(
                submit(jobs, "a long path", spec).await.0,
                Code::InvalidArgument
            );
        }
    }
    victim.check("texts that are expensive to read").await;
}

/// A row that its command multiplies to gigabytes, and rows that aren't there.
async fn sweeps(jobs: &Jobs, victim: &Victim) {
    let row = format!("\"{}\"\n", "x".repeat(100_000));
    let size = row.len() as u64;
    let hash = jobs
        .clone()
        .upload_blob(UploadBlobRequest { data: row.into() })
        .await
        .unwrap()
        .into_inner()
        .hash;
    for (count, expected) in [(4, Code::Ok), (u32::MAX, Code::InvalidArgument)] {
        let blob = Some(Blob {
            chunk_hashes: vec![hash.clone()],
            size,
        });
        let rows = Some(Rows {
            blob,
            rows_in_chunk: vec![count],
            placeholders: vec!["line".to_owned()],
        });
        let array = Some(TaskArray {
            ranges: Vec::new(),
            rows,
        });
        let spec = JobSpec {
            command: vec!["{line}".repeat(30_000)],
            array,
            ..JobSpec::default()
        };
        assert_eq!(submit(jobs, "a sweep", spec).await.0, expected);
        victim
            .check(&format!("a sweep that claims {count} rows"))
            .await;
    }
}

/// Oversized steps of `task exec`, and the progress of too many jobs.
async fn commands_beside_tasks(jobs: &Jobs, job_id: u64, victim: &Victim) {
    for (id_bytes, words, index) in [
        (1 << 20, 1, None),
        (1, 100_000, None),
        (1, 1, Some(u64::MAX)),
    ] {
        let step = Some(Step::Start(ExecStart {
            command: vec!["true".into(); words],
            ..ExecStart::default()
        }));
        let request = ExecTaskRequest {
            job_id,
            index,
            exec_id: "e".repeat(id_bytes),
            step,
            ..ExecTaskRequest::default()
        };
        assert_ne!(
            answered("a command beside a task", jobs.clone().exec_task(request)).await,
            Code::Ok
        );
    }
    let progress = ListProgressRequest {
        job_ids: vec![job_id; 100_000],
        index: None,
        staging: true,
        usage: true,
        stragglers: true,
    };
    assert_ne!(
        answered("progress", jobs.clone().list_progress(progress)).await,
        Code::Ok
    );
    victim.check("commands beside a task").await;
}

/// Many jobs and edges in one request.
async fn flows(jobs: &Jobs, victim: &Victim) {
    let specs = vec![plain(); 5_000];
    let edge = |to: u32, from: u32| Edge {
        from,
        to,
        ..Edge::default()
    };
    let chain = (1..5_000).map(|to| edge(to, to - 1)).collect();
    let star = (0..300)
        .flat_map(|from| (300..600).map(move |to| edge(to, from)))
        .collect();
    let repeated = vec![edge(1, 0); 50_000];
    for (name, edges) in [
        ("a chain", chain),
        ("a dense flow", star),
        ("one edge many times", repeated),
    ] {
        let request = SubmitJobsRequest {
            specs: specs.clone(),
            edges,
            ..SubmitJobsRequest::default()
        };
        answered(name, jobs.clone().submit_jobs(request)).await;
        victim.check(name).await;
    }
    let after = (0..100_000)
        .map(|job_id| Dependency {
            job_id,
            ..Dependency::default()
        })
        .collect();
    submit(jobs, "many dependencies", JobSpec { after, ..plain() }).await;
    let wide = array(vec![range(0, 99_999_999, 1)]);
    answered(
        "a plan",
        jobs.clone().plan_jobs(PlanJobsRequest {
            specs: vec![wide; 10_000],
            edges: Vec::new(),
        }),
    )
    .await;
    victim.check("a plan of ten thousand arrays").await;
    for _ in 0..100 {
        let mut one = jobs.clone();
        answered(
            "a blob",
            one.upload_blob(UploadBlobRequest {
                data: vec![7; 256 << 10].into(),
            }),
        )
        .await;
    }
    victim.check("a hundred blobs").await;
}

/// The grid's own objects are nobody's inputs and outputs.
async fn places(jobs: &Jobs, victim: &Victim) {
    for place in [
        "s3://dev/.millgrid/",
        "s3://dev/.millgrid/logs/x",
        "s3://dev/.millgrid/{job}/",
    ] {
        let output = Output {
            glob: "*".to_owned(),
            prefix: place.to_owned(),
            optional: true,
            ..Output::default()
        };
        let code = submit(
            jobs,
            place,
            JobSpec {
                outputs: vec![output],
                ..plain()
            },
        )
        .await
        .0;
        assert_eq!(code, Code::InvalidArgument, "an output to {place}");
        let input = Input {
            source: place.to_owned(),
            path: "x".to_owned(),
            jobs_back: 0,
        };
        let code = submit(
            jobs,
            place,
            JobSpec {
                inputs: vec![input],
                ..plain()
            },
        )
        .await
        .0;
        assert_eq!(code, Code::InvalidArgument, "an input from {place}");
        let image = Some(Image {
            reference: place.to_owned(),
            ..Image::default()
        });
        let code = submit(jobs, place, JobSpec { image, ..plain() }).await.0;
        assert_eq!(code, Code::InvalidArgument, "an image from {place}");
    }
    victim.check("places of the grid's own").await;
}

/// A caller who tries to fill the whole grid is refused, and other users are not.
async fn full_grid(jobs: &Jobs, victim: &Victim) {
    let mut made = Vec::new();
    let refused = loop {
        let (code, id) = submit(jobs, "a held array", array(vec![range(0, 99_999_999, 1)])).await;
        if code != Code::Ok {
            break code;
        }
        made.push(id);
        assert!(made.len() < 100, "nobody stops one who fills the grid");
    };
    assert_eq!(refused, Code::ResourceExhausted);
    victim.check("as many held arrays as one may have").await;
    for job_id in made {
        let cancel = CancelJobRequest {
            job_id,
            ..CancelJobRequest::default()
        };
        assert_eq!(
            answered("a cancel", jobs.clone().cancel_job(cancel)).await,
            Code::Ok
        );
    }
    assert_eq!(
        submit(jobs, "there is room again", plain()).await.0,
        Code::Ok
    );
}
