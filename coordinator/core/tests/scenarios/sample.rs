//! Callers and requests that many tests need.

use proto::internal::{CallRequest, Caller, Grant, TaskCall, call_request::Request};
use proto::v1::{self, AttemptKey, Ended, JobSpec, OpenSession, Role};

pub fn caller(name: &str, role: Role) -> Caller {
    Caller {
        name: name.to_owned(),
        role: role.into(),
        ..Caller::default()
    }
}

/// A user with one role in all queues.
pub fn user(name: &str, role: v1::UserRole) -> Caller {
    let roles = vec![v1::RoleBinding {
        role: role.into(),
        ..Default::default()
    }];
    Caller {
        grant: Some(Grant {
            roles,
            ..Grant::default()
        }),
        ..caller(name, Role::Client)
    }
}

pub fn job() -> JobSpec {
    JobSpec {
        command: vec!["true".to_owned()],
        ..JobSpec::default()
    }
}

pub fn submit(request_id: &str, spec: JobSpec) -> Request {
    Request::SubmitJob(v1::SubmitJobRequest {
        spec: Some(spec.into()),
        request_id: request_id.to_owned(),
    })
}

pub fn cancel(job_id: u64) -> Request {
    Request::CancelJob(v1::CancelJobRequest {
        job_id,
        ..Default::default()
    })
}

/// A request as a worker hands it on for a task.
pub fn of_task(attempt: AttemptKey, request: Request) -> Request {
    let request = Some(Box::new(CallRequest {
        request: Some(request),
    }));
    Request::TaskCall(Box::new(TaskCall {
        attempt: Some(attempt),
        request,
    }))
}

/// The first message of a worker with one cpu.
pub fn opening() -> OpenSession {
    OpenSession {
        capacity: Some(v1::Capacity {
            cpu_milli: 1_000,
            ..Default::default()
        }),
        ..OpenSession::default()
    }
}

/// The first message of a worker with two cpus and the features of this release.
pub fn current_opening() -> OpenSession {
    let labels = [proto::archives::LABEL, proto::results::LABEL]
        .map(|name| (name.to_owned(), "on".to_owned()))
        .into();
    OpenSession {
        labels,
        capacity: Some(v1::Capacity {
            cpu_milli: 2_000,
            ..Default::default()
        }),
        ..opening()
    }
}

pub const FIRST: AttemptKey = AttemptKey {
    job_id: 1,
    ordinal: 0,
    attempt: 1,
};

pub fn success() -> Ended {
    Ended {
        cause: v1::Cause::ExitCode.into(),
        ..Ended::default()
    }
}
