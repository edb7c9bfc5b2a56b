//! The rights that a worker gets from its certificate and from the attempts that it holds.

use coordinator_core::{CallId, Core, Input, Settings, folders::Patterns};
use proto::internal::{Caller, Grant, call_request::Request, call_response::Response};
use proto::v1::{
    Capacity, Ended, GetFoldersRequest, JobSpec, Manifest, ManifestEntry, OpenSession, Output,
    PoolSettings, Role, SetPoolRequest, open_session::Resume,
};
use scheduler::State;

use crate::{
    harness::{Harness, settings},
    sample::{self, FIRST},
};

/// A grid that limits folders, with the worker `w1` of pool `cpu`.
fn harness() -> Harness {
    let folders = Patterns {
        has_role: false,
        read: Vec::new(),
        write: vec!["s3://b/{queue}/{owner}/".to_owned()],
    };
    let mut harness = Harness::new(Settings {
        folders,
        ..settings()
    })
    .leading();
    connect(&mut harness, 1, worker("w1", "cpu"), None);
    harness
}

fn worker(name: &str, pool: &str) -> Caller {
    let grant = Some(Grant {
        pool: pool.to_owned(),
        ..Grant::default()
    });
    Caller {
        name: name.to_owned(),
        role: Role::Worker.into(),
        grant,
        ..Caller::default()
    }
}

fn connect(harness: &mut Harness, call: u64, caller: Caller, resume: Option<Resume>) {
    harness.connect(
        call,
        caller,
        OpenSession {
            resume,
            knows_folders: true,
            ..sample::opening()
        },
    );
}

#[test]
fn a_worker_that_would_ignore_folders_gets_no_session() {
    let mut harness = harness();
    harness.connect_worker(2);
    assert_eq!(
        (harness.sessions().len(), &*harness.refused[0].1.hint),
        (1, "upgrade the worker")
    );
}

#[test]
fn a_session_is_not_resumed_with_a_certificate_for_another_pool() {
    let mut harness = harness();
    for (call, pool) in [(2, "other"), (3, "cpu")] {
        resumes(&mut harness, call, worker("w1", pool), 1);
    }
    assert_eq!(harness.sessions(), [(CallId(1), 1), (CallId(3), 1)]);
}

/// The worker `w2` of pool `cpu`, by a token with this value of the label `data`.
fn labelled(token: &str, data: Option<&str>) -> Caller {
    let labels = data
        .map(|value| ("data".to_owned(), value.to_owned()))
        .into_iter()
        .collect();
    let grant = Grant {
        source: token.to_owned(),
        pool: "cpu".to_owned(),
        labels,
        ..Grant::default()
    };
    Caller {
        grant: Some(grant),
        ..worker("w2", "cpu")
    }
}

fn resumes(harness: &mut Harness, call: u64, caller: Caller, session: u64) -> bool {
    connect(
        harness,
        call,
        caller,
        Some(Resume {
            session,
            connection: call,
            ..Resume::default()
        }),
    );
    harness.sessions().contains(&(CallId(call), session))
}

#[test]
fn a_session_needs_the_labels_that_opened_it_whatever_becomes_of_pool_and_leader() {
    let label_pool = |harness: &mut Harness, call: u64, rack: &str, create: bool| {
        let labels = [("rack".to_owned(), rack.to_owned())].into();
        let machine = Some(Capacity {
            cpu_milli: 1_000,
            ..Capacity::default()
        });
        let settings = Some(PoolSettings {
            max: Some(3),
            machine,
            labels,
            ..PoolSettings::default()
        });
        let set = SetPoolRequest {
            name: "cpu".to_owned(),
            settings,
            create,
            ..SetPoolRequest::default()
        };
        harness.ask(call, Request::SetPool(set));
    };
    let mut former = harness();
    label_pool(&mut former, 2, "a", true);
    connect(&mut former, 3, labelled("token:1", Some("clinical")), None);
    label_pool(&mut former, 4, "b", false);
    assert!(former.refused.is_empty(), "{:?}", former.refused);

    let state = State::decode(former.core.state().encode()).unwrap();
    let core = Core::new(settings(), former.index, state);
    let mut harness = Harness {
        core,
        index: former.index,
        ..Harness::new(settings())
    }
    .leading();
    assert!(!resumes(&mut harness, 5, labelled("token:2", None), 2));
    assert!(!resumes(
        &mut harness,
        6,
        labelled("token:3", Some("public")),
        2
    ));
    assert!(resumes(
        &mut harness,
        7,
        labelled("token:1", Some("clinical")),
        2
    ));
    assert!(resumes(
        &mut harness,
        8,
        labelled("token:4", Some("clinical")),
        2
    ));
}

#[test]
fn asking_for_the_session_of_another_worker_makes_no_entry() {
    let mut harness = harness();
    let index = harness.index;
    assert!(!resumes(&mut harness, 2, worker("w2", "cpu"), 1));
    assert_eq!(harness.index, index);
}

#[test]
fn a_certificate_with_other_terms_makes_no_calls_for_the_tasks_of_its_name() {
    let mut harness = harness();
    harness.submit(2, sample::job());
    let relabelled = Caller {
        name: "w1".to_owned(),
        ..labelled("token:2", Some("public"))
    };
    for (call, caller) in [
        (3, worker("w1", "other")),
        (4, relabelled),
        (5, worker("w1", "cpu")),
    ] {
        let request = sample::of_task(FIRST, Request::GetFolders(GetFoldersRequest::default()));
        harness.open(call, caller, request);
    }
    let refused: Vec<_> = harness
        .refused
        .iter()
        .map(|(call, why)| (call.0, why.reason.as_str()))
        .collect();
    assert_eq!(refused, [(3, "TASK_IS_OVER"), (4, "TASK_IS_OVER")]);
}

#[test]
fn folders_are_for_the_worker_that_runs_or_publishes_the_attempt() {
    let mut harness = harness();
    let outputs = vec![Output {
        glob: "a".to_owned(),
        prefix: "s3://b/default/ann/".to_owned(),
        ..Output::default()
    }];
    harness.submit(
        2,
        JobSpec {
            outputs,
            ..sample::job()
        },
    );
    connect(&mut harness, 3, worker("w2", "cpu"), None);
    let folders = |harness: &mut Harness| {
        ["w1", "w2"].map(|name| {
            let request = sample::of_task(
                FIRST,
                Request::GetFolders(GetFoldersRequest {
                    queue: "other".to_owned(),
                    credentials: true,
                }),
            );
            let call = CallId(100 + harness.finished.len() as u64);
            harness.step(Input::Open {
                call,
                caller: worker(name, "cpu"),
                request,
            });
            match harness.answers.iter().find(|(to, _)| *to == call) {
                Some((_, Response::Folders(folders))) => folders.write.concat(),
                _ => harness.refused.last().unwrap().1.reason.clone(),
            }
        })
    };
    assert_eq!(
        folders(&mut harness),
        ["s3://b/default/ann/", "TASK_IS_OVER"]
    );
    let manifest = Some(Manifest {
        entries: vec![ManifestEntry::default()],
        entry_count: 1,
        ..Manifest::default()
    });
    harness.report_end(
        1,
        1,
        FIRST,
        Ended {
            manifest,
            ..sample::success()
        },
    );
    assert_eq!(
        folders(&mut harness),
        ["s3://b/default/ann/", "TASK_IS_OVER"]
    );
}
