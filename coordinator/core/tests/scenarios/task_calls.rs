//! Calls that tasks make through their workers.

use coordinator_core::{CallId, Input};
use proto::internal::{
    Caller, Grant, WorkerConnect, call_request::Request, call_response::Response,
};
use proto::v1::{
    AttemptKey, FetchBlobRequest, GetJobRequest, Input as JobInput, Job, JobSpec,
    ListOutputsRequest, ParentTask, Role, RoleBinding, UserRole,
};

use crate::{
    harness::Harness,
    sample::{self, FIRST},
};

/// Ann's job 1 runs on worker 1; worker 2 has nothing.
fn harness() -> Harness {
    let mut harness = Harness::leader().with_worker(1).with_worker(2);
    harness.ask(3, submit(None));
    harness
}

fn submit(parent: Option<ParentTask>) -> Request {
    sample::submit(
        "",
        JobSpec {
            parent,
            ..sample::job()
        },
    )
}

fn inside(attempt: u32, request: Request) -> Request {
    sample::of_task(
        AttemptKey {
            job_id: 1,
            ordinal: 0,
            attempt,
        },
        request,
    )
}

/// The answer to a caller of this name and role: a job, or the reason of the refusal.
fn answer(
    harness: &mut Harness,
    (name, role): (&str, Role),
    request: Request,
) -> Result<Job, String> {
    let call = CallId(100 + harness.finished.len() as u64);
    let caller = sample::caller(name, role);
    harness.step(Input::Open {
        call,
        caller,
        request,
    });
    match harness.answers.iter().rfind(|(to, _)| *to == call) {
        Some((_, Response::Job(job))) => Ok(job.clone()),
        _ => Err(harness
            .refused
            .iter()
            .rfind(|(to, _)| *to == call)
            .expect("no answer")
            .1
            .reason
            .clone()),
    }
}

const HOLDER: (&str, Role) = ("worker-1", Role::Worker);

#[test]
fn a_task_submits_in_the_name_of_its_jobs_owner() {
    let mut harness = harness();
    let forged = Some(ParentTask {
        job_id: 7,
        index: 7,
        attempt: 7,
    });
    let job = answer(&mut harness, HOLDER, inside(1, submit(forged))).unwrap();
    assert_eq!((job.id, &*job.owner), (2, "ann"));
    let get = |job_id: u64| {
        Request::GetJob(GetJobRequest {
            job_id,
            last: false,
        })
    };
    let job = answer(&mut harness, HOLDER, inside(1, get(2))).unwrap();
    assert_eq!(
        job.parent,
        Some(ParentTask {
            job_id: 1,
            index: 0,
            attempt: 1
        })
    );
    assert_eq!(job.spec.unwrap().parent, None);
    // A job submitted by a client has no parent, whatever its spec claims.
    harness.ask(50, submit(forged));
    assert_eq!(
        answer(&mut harness, ("ann", Role::Client), get(3))
            .unwrap()
            .parent,
        None
    );
}

#[test]
fn a_worker_speaks_for_what_it_holds_and_for_nobody_else() {
    let mut harness = harness();
    let fetch = Request::FetchBlob(FetchBlobRequest::default());
    for (caller, request, reason) in [
        (
            ("worker-2", Role::Worker),
            inside(1, submit(None)),
            "TASK_IS_OVER",
        ),
        (HOLDER, inside(2, submit(None)), "TASK_IS_OVER"),
        (HOLDER, submit(None), "WRONG_ROLE"),
        (HOLDER, inside(1, fetch), "WRONG_ROLE"),
        (
            HOLDER,
            inside(1, Request::WorkerConnect(WorkerConnect::default())),
            "WRONG_ROLE",
        ),
        (HOLDER, inside(1, inside(1, submit(None))), "WRONG_ROLE"),
        (("ann", Role::Client), inside(1, submit(None)), "WRONG_ROLE"),
    ] {
        assert_eq!(
            answer(&mut harness, caller, request.clone()),
            Err(reason.to_owned()),
            "{caller:?} {request:?}"
        );
    }
    let ended = sample::success();
    harness.report_end(1, 1, FIRST, ended);
    assert_eq!(
        answer(&mut harness, HOLDER, inside(1, submit(None))),
        Err("TASK_IS_OVER".to_owned())
    );
}

#[test]
fn inputs_of_a_task_are_what_its_submitter_may_read() {
    let mut harness = harness();
    let submitter = RoleBinding {
        role: UserRole::Submitter.into(),
        ..RoleBinding::default()
    };
    let issued = Grant {
        roles: vec![submitter],
        ..Grant::default()
    };
    // Job 1 is ann's, without such an input; so are 2, and 4, which a task of hers submits. 3 is bob's.
    for (worker, (name, grant), inside_job) in [
        (2, ("ann", None), None),
        (13, ("bob", Some(issued)), None),
        (14, ("worker-1", None), Some(1)),
    ] {
        if worker > 2 {
            harness.connect_worker(worker);
        }
        let inputs = vec![JobInput {
            source: "job:{index}/result".to_owned(),
            path: "result".to_owned(),
            jobs_back: 0,
        }];
        let request = sample::submit(
            "",
            JobSpec {
                inputs,
                ..sample::job()
            },
        );
        let (role, request) = match inside_job {
            None => (Role::Client, request),
            Some(_) => (Role::Worker, inside(1, request)),
        };
        let caller = Caller {
            name: name.to_owned(),
            role: role.into(),
            grant,
            ..Caller::default()
        };
        harness.open(80 + worker, caller, request);
    }
    for (worker, reader, job, allowed) in [
        (1, 1, 1, true),
        (1, 1, 3, false),
        (2, 2, 3, true),
        (13, 3, 1, false),
        (13, 3, 3, true),
        (14, 4, 3, false),
        (14, 4, 1, true),
    ] {
        let attempt = AttemptKey {
            job_id: reader,
            ordinal: 0,
            attempt: 1,
        };
        let list = Request::ListOutputs(ListOutputsRequest {
            job_id: job,
            ..ListOutputsRequest::default()
        });
        let call = CallId(100 * reader + job);
        let caller = sample::caller(&format!("worker-{worker}"), Role::Worker);
        harness.step(Input::Open {
            call,
            caller,
            request: sample::of_task(attempt, list),
        });
        let refused = harness
            .refused
            .iter()
            .find(|(to, _)| *to == call)
            .map(|(_, refused)| &*refused.reason);
        assert_eq!(
            refused,
            (!allowed).then_some("PERMISSION_DENIED"),
            "job {reader} reads {job}"
        );
    }
}
