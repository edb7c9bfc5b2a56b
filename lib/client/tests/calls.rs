//! The client against coordinators of the test's own: failover, retries, identities, streams that resume.
#![allow(clippy::unwrap_used)]

mod fake;

use std::time::{Duration, Instant};

use client::{Error, Grid, Settings};
use fake::{Authority, Coordinator, NextAnswer};
use proto::v1::{
    Checkpoint, GetJobRequest, Image, JobSpec, LogStream, Output, PlanJobsRequest, ReadLogsRequest,
    SubmitJobRequest, SubmitJobsRequest, WatchJobsRequest,
};
use tonic::Code;

fn settings(authority: &Authority, coordinators: &[&Coordinator]) -> Settings {
    let (cert, key) = authority.issue("me");
    let endpoints = coordinators.iter().map(|one| one.url()).collect();
    Settings {
        timeout: Duration::from_secs(10),
        ..Settings::new(endpoints, authority.ca(), cert, key)
    }
}

fn submit() -> SubmitJobRequest {
    SubmitJobRequest {
        request_id: String::new(),
        spec: Some(Box::default()),
    }
}

#[tokio::test]
async fn a_write_is_repeated_under_one_request_id_until_it_is_answered() {
    let authority = Authority::new();
    let one = Coordinator::start(&authority).await;
    let two = Coordinator::start(&authority).await;
    one.say([
        NextAnswer::Unavailable,
        NextAnswer::Unavailable,
        NextAnswer::Aborted,
    ]);
    two.say([
        NextAnswer::Unavailable,
        NextAnswer::Aborted,
        NextAnswer::Unavailable,
    ]);
    let grid = Grid::connect(settings(&authority, &[&one, &two])).unwrap();
    let job = grid.jobs().submit(submit()).await.unwrap();
    assert_eq!(job.id, 1);
    let mut ids = one.request_ids();
    ids.extend(two.request_ids());
    assert!(ids.len() >= 3, "{ids:?}");
    assert_eq!(ids[0].len(), 32);
    assert!(ids.iter().all(|id| *id == ids[0]), "{ids:?}");
}

#[tokio::test]
async fn a_refusal_is_final_and_keeps_its_details() {
    let authority = Authority::new();
    let one = Coordinator::start(&authority).await;
    one.say([NextAnswer::Refuse]);
    let grid = Grid::connect(settings(&authority, &[&one])).unwrap();
    let error = grid.jobs().submit(submit()).await.unwrap_err();
    assert_eq!(error.code(), Code::InvalidArgument);
    assert_eq!(
        (error.reason(), error.hint(), error.field()),
        ("BAD_NAME", "choose another", "spec.name")
    );
    assert_eq!(error.to_string(), "the name is bad");
    assert_eq!(one.request_ids(), [error.request_id()]);
}

#[tokio::test]
async fn another_release_is_told_once_however_many_coordinators_have_it() {
    static TOLD: std::sync::Mutex<Vec<String>> = std::sync::Mutex::new(Vec::new());
    let authority = Authority::new();
    let one = Coordinator::start(&authority).await;
    let two = Coordinator::start(&authority).await;
    one.say([NextAnswer::Unavailable]);
    two.say([NextAnswer::Unavailable]);
    let mut settings = settings(&authority, &[&one, &two]);
    settings.on_other_release = Some(|release| TOLD.lock().unwrap().push(release.to_owned()));
    Grid::connect(settings)
        .unwrap()
        .jobs()
        .submit(submit())
        .await
        .unwrap();
    assert_eq!(*TOLD.lock().unwrap(), ["0.0.1"]);
}

#[tokio::test]
async fn calls_succeed_while_one_coordinator_is_dead() {
    let authority = Authority::new();
    let mut one = Coordinator::start(&authority).await;
    let two = Coordinator::start(&authority).await;
    let grid = Grid::connect(settings(&authority, &[&one, &two])).unwrap();
    // The refusals make the client connect to both coordinators, whichever it tries first.
    one.say([NextAnswer::Unavailable]);
    two.say([NextAnswer::Unavailable]);
    grid.jobs().submit(submit()).await.unwrap();
    one.stop().await;
    for _ in 0..5 {
        grid.jobs().submit(submit()).await.unwrap();
    }
}

#[tokio::test]
async fn a_coordinator_that_says_nothing_is_told_from_one_that_is_not_there() {
    let authority = Authority::new();
    let mut one = Coordinator::start(&authority).await;
    let settings = settings(&authority, &[&one]);
    let brief = Settings {
        timeout: Duration::from_secs(2),
        ..settings
    };
    let grid = Grid::connect(brief.clone()).unwrap();
    one.say([NextAnswer::Silence]);
    assert!(matches!(
        grid.jobs().submit(submit()).await,
        Err(Error::TimedOut { .. })
    ));
    one.say(std::iter::repeat_n(NextAnswer::Unavailable, 1000));
    assert!(matches!(
        grid.jobs().submit(submit()).await,
        Err(Error::Unavailable { .. })
    ));
    one.stop().await;
    let grid = Grid::connect(brief).unwrap();
    let error = grid
        .jobs()
        .get(GetJobRequest {
            job_id: 1,
            last: false,
        })
        .await
        .unwrap_err();
    assert!(matches!(error, Error::Unreachable { .. }), "{error:?}");
    assert_eq!(error.code(), Code::Unavailable);
}

#[tokio::test]
async fn a_strangers_certificate_ends_at_once() {
    let authority = Authority::new();
    let other = Authority::new();
    let one = Coordinator::start(&authority).await;
    let (cert, key) = other.issue("me");
    let mine = Settings::new(vec![one.url()], authority.ca(), cert, key);
    let started = Instant::now();
    let error = Grid::connect(mine)
        .unwrap()
        .jobs()
        .submit(submit())
        .await
        .unwrap_err();
    assert!(matches!(error, Error::Identity { .. }), "{error:?}");
    let (cert, key) = authority.issue("me");
    let theirs = Settings::new(vec![one.url()], other.ca(), cert, key);
    let error = Grid::connect(theirs)
        .unwrap()
        .jobs()
        .submit(submit())
        .await
        .unwrap_err();
    assert!(matches!(error, Error::Identity { .. }), "{error:?}");
    assert!(started.elapsed() < Duration::from_secs(5));
    let error = Grid::connect(Settings::new(
        vec!["http://x".to_owned()],
        vec![],
        vec![],
        vec![],
    ))
    .err()
    .unwrap();
    assert_eq!(error.field(), "endpoints");
}

#[tokio::test]
async fn an_expired_certificate_is_named_as_such() {
    let authority = Authority::new();
    let one = Coordinator::start(&authority).await;
    let (cert, key) = authority.issue_expired("me");
    let grid = Grid::connect(Settings::new(vec![one.url()], authority.ca(), cert, key)).unwrap();
    let error = grid.jobs().submit(submit()).await.unwrap_err();
    assert!(error.to_string().contains("expired"), "{error}");
}

#[tokio::test]
async fn a_watch_goes_on_behind_the_last_message() {
    let authority = Authority::new();
    let one = Coordinator::start(&authority).await;
    let two = Coordinator::start(&authority).await;
    let grid = Grid::connect(settings(&authority, &[&one, &two])).unwrap();
    let request = WatchJobsRequest {
        job_ids: vec![1],
        ..Default::default()
    };
    let mut watch = grid.jobs().watch(request);
    // Each stream of the fake ends after two messages, with a failure or without.
    let mut indexes = Vec::new();
    for _ in 0..7 {
        indexes.push(watch.next().await.unwrap().index);
    }
    assert_eq!(indexes, [1, 2, 3, 4, 5, 6, 7]);
    assert_eq!(watch.resume_token(), "7");
}

#[tokio::test]
async fn a_watch_that_breaks_within_a_change_keeps_its_place() {
    let authority = Authority::new();
    let one = Coordinator::start(&authority).await;
    let grid = Grid::connect(settings(&authority, &[&one])).unwrap();
    let mut watch = grid.jobs().watch(WatchJobsRequest {
        job_ids: vec![1],
        tasks: true,
        ..Default::default()
    });
    for index in [1, 2, 3, 3, 4, 5, 5] {
        assert_eq!(watch.next().await.unwrap().index, index);
    }
}

#[tokio::test]
async fn each_byte_of_a_log_comes_once_through_broken_streams_and_retries() {
    let authority = Authority::new();
    let one = Coordinator::start(&authority).await;
    let grid = Grid::connect(settings(&authority, &[&one])).unwrap();
    let mut logs = grid.jobs().logs(ReadLogsRequest {
        job_id: 1,
        follow: true,
        ..ReadLogsRequest::default()
    });
    let mut stdout = Vec::new();
    let mut stderr = Vec::new();
    while let Some(piece) = logs.next().await.unwrap() {
        match piece.stream {
            LogStream::Stderr => stderr.extend_from_slice(&piece.data),
            _ => stdout.extend_from_slice(&piece.data),
        }
    }
    // The fake cuts every stream after 5 messages of 3 bytes, and sends the last byte again.
    assert_eq!(
        String::from_utf8(stdout).unwrap(),
        format!("{}{}", fake::log("out", 1), fake::log("out", 2))
    );
    assert_eq!(
        String::from_utf8(stderr).unwrap(),
        format!("{}{}", fake::log("err", 1), fake::log("err", 2))
    );
}

#[tokio::test]
async fn a_coordinator_of_another_cluster_gets_nothing() {
    let authority = Authority::new();
    let mine = Coordinator::start(&authority).await;
    let other = Coordinator::start_of(&authority, "new").await;
    let folder = tempfile::tempdir().unwrap();
    let known = Some(folder.path().join("clusters"));
    let with = |coordinators: &[&Coordinator]| Settings {
        known_clusters: known.clone(),
        ..settings(&authority, coordinators)
    };
    Grid::connect(with(&[&mine]))
        .unwrap()
        .jobs()
        .submit(submit())
        .await
        .unwrap();

    // The job goes to the remembered grid, whichever endpoint is tried first.
    for _ in 0..8 {
        Grid::connect(with(&[&mine, &other]))
            .unwrap()
            .jobs()
            .submit(submit())
            .await
            .unwrap();
    }
    assert_eq!(
        (mine.request_ids().len(), other.request_ids().len()),
        (9, 0)
    );

    let alone = Grid::connect(with(&[&other])).unwrap();
    let refused = alone.jobs().submit(submit()).await.unwrap_err();
    assert_eq!(refused.reason(), "OTHER_CLUSTER");
    assert!(refused.to_string().contains("cluster new"), "{refused}");
    assert!(refused.hint().contains("cluster accept"), "{refused}");
}

#[tokio::test]
async fn a_job_is_not_sent_to_a_grid_that_would_drop_one_of_its_fields() {
    let plain = JobSpec::default;
    let table = [
        (
            "image",
            7,
            JobSpec {
                image: Some(Image::default()),
                requeue_exit: 85,
                ..plain()
            },
        ),
        (
            "reuse",
            7,
            JobSpec {
                reuse: true,
                ..plain()
            },
        ),
        (
            "outputs.stream",
            7,
            JobSpec {
                outputs: vec![Output {
                    stream: true,
                    ..Output::default()
                }],
                ..plain()
            },
        ),
        (
            "checkpoint",
            6,
            JobSpec {
                checkpoint: Some(Checkpoint::default()),
                ..plain()
            },
        ),
        (
            "requeue_exit",
            6,
            JobSpec {
                requeue_exit: 85,
                ..plain()
            },
        ),
        (
            "secrets",
            5,
            JobSpec {
                secrets: [("A".to_owned(), "file:a".to_owned())].into(),
                ..plain()
            },
        ),
    ];
    let authority = Authority::new();
    for (field, rules, spec) in table {
        let one = Coordinator::start(&authority).await;
        let grid = Grid::connect(Settings {
            timeout: client::DEFAULT_TIMEOUT,
            ..settings(&authority, &[&one])
        })
        .unwrap();
        // A plain job needs no request for the rules version.
        grid.jobs().submit(submit()).await.unwrap();

        one.follow(Some(rules - 1));
        let request = SubmitJobRequest {
            spec: Some(spec.clone().into()),
            ..submit()
        };
        let specs = vec![plain(), spec.clone()];
        for error in [
            grid.jobs().submit(request.clone()).await.unwrap_err(),
            grid.jobs()
                .plan(PlanJobsRequest {
                    specs: specs.clone(),
                    edges: Vec::new(),
                })
                .await
                .unwrap_err(),
            grid.jobs()
                .submit_all(SubmitJobsRequest {
                    specs,
                    ..Default::default()
                })
                .await
                .unwrap_err(),
            grid.jobs().stream().submit(spec).await.unwrap_err(),
        ] {
            let Error::Refused(answer) = error else {
                panic!("{error}")
            };
            assert_eq!(
                (answer.reason.as_str(), answer.field.as_str()),
                ("RULES_TOO_OLD", field)
            );
        }
        assert_eq!(one.request_ids().len(), 1);

        // An upgrade is noticed, and then remembered.
        for followed in [Some(rules), None] {
            one.follow(followed);
            grid.jobs().submit(request.clone()).await.unwrap();
        }
    }
}
