//! Several users on one grid: shares between queues, the last admin, redacted specs, and the metrics of their jobs.

use coordinator_core::{CallId, Input};
use proto::internal::{Caller, Grant, call_request::Request};
use proto::v1::{
    Blob, Cause, CreateTokenRequest, Ended, JobSpec, LocalFile, QueueSettings, RevokeTokenRequest,
    Role, RoleBinding, SetQueueRequest, SetRevocationRequest, SetRoleRequest, UserRole,
};

use crate::{
    harness::Harness,
    sample::{self, FIRST},
};

/// The reason why a call is refused; empty if it is accepted.
fn refusal(harness: &mut Harness, caller: &Caller, request: Request) -> String {
    let call = 100 + harness.finished.len() as u64;
    harness.open(call, caller.clone(), request);
    assert!(harness.finished.contains(&CallId(call)));
    let refused = harness
        .refused
        .iter()
        .find(|(refused, _)| *refused == CallId(call));
    refused
        .map(|(_, why)| why.reason.clone())
        .unwrap_or_default()
}

fn client(name: &str, grant: Option<Grant>) -> Caller {
    Caller {
        name: name.to_owned(),
        role: Role::Client.into(),
        grant,
        ..Caller::default()
    }
}

fn binding(subject: &str, role: UserRole, queue: &str) -> RoleBinding {
    RoleBinding {
        subject: subject.to_owned(),
        role: role.into(),
        queue: queue.to_owned(),
    }
}

/// Creates a named token, and returns its id and its holder.
fn token(harness: &mut Harness, byte: u8, name: &str, role: UserRole) -> (String, Caller) {
    let secret_hash = vec![byte; 32].into();
    let id = scheduler::token_id(&[byte; 32]);
    let create = CreateTokenRequest {
        secret_hash,
        name: name.to_owned(),
        role: role.into(),
        ..Default::default()
    };
    assert_eq!(
        refusal(harness, &client("root", None), Request::CreateToken(create)),
        ""
    );
    let grant = Grant {
        source: format!("token:{id}"),
        roles: vec![binding("", role, "")],
        ..Grant::default()
    };
    (id, client(&format!("token:{name}"), Some(grant)))
}

fn revoke(subject: &str, force: bool) -> Request {
    Request::SetRevocation(SetRevocationRequest {
        subject: subject.to_owned(),
        force,
        ..Default::default()
    })
}

fn revoke_token(id: &str) -> Request {
    Request::RevokeToken(RevokeTokenRequest {
        id: id.to_owned(),
        ..Default::default()
    })
}

fn set_admin(subject: &str, revoked: bool) -> Request {
    let binding = Some(binding(subject, UserRole::Admin, ""));
    Request::SetRole(SetRoleRequest {
        binding,
        revoked,
        ..Default::default()
    })
}

#[test]
fn only_operators_of_the_whole_grid_move_shares_between_queues() {
    let mut harness = Harness::leader();
    let operator = |queue: &str| {
        client(
            "olga",
            Some(Grant {
                roles: vec![binding("", UserRole::Operator, queue)],
                ..Grant::default()
            }),
        )
    };
    let none = QueueSettings::default();
    for (settings, expected) in [
        (
            QueueSettings {
                weight: Some(9),
                ..none
            },
            "PERMISSION_DENIED",
        ),
        (
            QueueSettings {
                guaranteed_running: Some(9),
                ..none
            },
            "PERMISSION_DENIED",
        ),
        (
            QueueSettings {
                guaranteed_cpu_milli: Some(9),
                ..none
            },
            "PERMISSION_DENIED",
        ),
        (
            QueueSettings {
                guaranteed_memory_mib: Some(9),
                ..none
            },
            "PERMISSION_DENIED",
        ),
        (
            QueueSettings {
                max_running: Some(0),
                ..none
            },
            "PERMISSION_DENIED",
        ),
        (
            QueueSettings {
                max_cpu_milli: Some(0),
                ..none
            },
            "PERMISSION_DENIED",
        ),
        (
            QueueSettings {
                max_memory_mib: Some(0),
                ..none
            },
            "PERMISSION_DENIED",
        ),
        (
            QueueSettings {
                max_gpus: Some(0),
                ..none
            },
            "PERMISSION_DENIED",
        ),
        (
            QueueSettings {
                guaranteed_gpus: Some(9),
                ..none
            },
            "PERMISSION_DENIED",
        ),
        (
            QueueSettings {
                tier: Some(1),
                ..none
            },
            "PERMISSION_DENIED",
        ),
        (
            QueueSettings {
                preemptible: Some(false),
                ..none
            },
            "PERMISSION_DENIED",
        ),
        (
            QueueSettings {
                min_run: Some(Default::default()),
                ..none
            },
            "PERMISSION_DENIED",
        ),
        (
            QueueSettings {
                auto_preempt_after: true,
                ..none
            },
            "PERMISSION_DENIED",
        ),
        (
            QueueSettings {
                paused: Some(true),
                max_queued: Some(9),
                ..none
            },
            "",
        ),
    ] {
        let set = SetQueueRequest {
            name: "default".to_owned(),
            settings: Some(settings),
            ..Default::default()
        };
        assert_eq!(
            refusal(
                &mut harness,
                &operator("default"),
                Request::SetQueue(set.clone())
            ),
            expected,
            "{set:?}"
        );
        assert_eq!(
            refusal(&mut harness, &operator(""), Request::SetQueue(set)),
            ""
        );
    }
}

#[test]
fn the_last_admin_needs_force_to_revoke_herself_by_any_route() {
    let mut harness = Harness::leader();
    let root = Caller {
        serials: vec!["a3f".to_owned()],
        ..client("root", None)
    };
    for subject in ["root", "serial:0A:3F"] {
        assert_eq!(
            refusal(&mut harness, &root, revoke(subject, false)),
            "LAST_ADMIN",
            "{subject}"
        );
    }
    let (id, ada) = token(&mut harness, 1, "ada", UserRole::Admin);
    for request in [
        revoke_token(&id),
        revoke("token:ada", false),
        revoke(&format!("token:{id}"), false),
    ] {
        assert_eq!(refusal(&mut harness, &ada, request), "LAST_ADMIN");
    }
    // Her second token outlasts the first, but not her identity.
    let (_, again) = token(&mut harness, 2, "ada", UserRole::Admin);
    assert_eq!(
        refusal(&mut harness, &ada, revoke("token:ada", false)),
        "LAST_ADMIN"
    );
    assert_eq!(refusal(&mut harness, &ada, revoke_token(&id)), "");
    assert_eq!(refusal(&mut harness, &again, revoke("token:ada", true)), "");
}

#[test]
fn the_last_admin_role_is_kept_until_there_is_another() {
    let mut harness = Harness::leader();
    let sam = client(
        "oidc:corp/sam",
        Some(Grant {
            groups: vec!["ops".to_owned()],
            ..Grant::default()
        }),
    );
    assert_eq!(
        refusal(
            &mut harness,
            &client("root", None),
            set_admin("group:ops", false)
        ),
        ""
    );
    assert_eq!(
        refusal(&mut harness, &sam, set_admin("group:ops", true)),
        "LAST_ADMIN"
    );
    assert_eq!(
        refusal(&mut harness, &sam, revoke(&sam.name, false)),
        "LAST_ADMIN"
    );
    assert_eq!(
        refusal(&mut harness, &sam, set_admin("token:bob", false)),
        ""
    );
    assert_eq!(
        refusal(&mut harness, &sam, set_admin("group:ops", true)),
        "LAST_ADMIN",
        "bob has no token"
    );
    token(&mut harness, 1, "bob", UserRole::Viewer);
    assert_eq!(
        refusal(&mut harness, &sam, set_admin("group:ops", true)),
        ""
    );
}

#[test]
fn a_file_without_its_hashes_is_refused() {
    let mut harness = Harness::leader();
    let blob = Some(Blob {
        chunk_hashes: Vec::new(),
        size: 5,
    });
    let files = vec![LocalFile {
        path: "x".to_owned(),
        blob,
        ..LocalFile::default()
    }];
    harness.ask(
        1,
        sample::submit(
            "copy",
            JobSpec {
                files,
                ..sample::job()
            },
        ),
    );
    assert_eq!(harness.refused[0].1.field, "files");
}

#[test]
fn the_metrics_count_failed_attempts_and_the_oldest_wait() {
    let mut harness = Harness::leader().with_worker(1);
    harness.submit(2, sample::job());
    harness.submit(3, sample::job());
    // The jobs were submitted at wall-clock time 0.
    harness.now_ms += 3_000;
    harness.core.step(Input::Tick, harness.now_ms, 3_000);
    assert_eq!(harness.core.figures().oldest_wait_ms, 3_000);
    harness.report_end(
        1,
        1,
        FIRST,
        Ended {
            cause: Cause::OutOfMemory.into(),
            ..Ended::default()
        },
    );
    harness.pass(1_000);
    harness.pass(1_000);
    let figures = harness.core.figures();
    let failed: Vec<_> = figures
        .failed_attempts
        .by_cause()
        .filter(|(_, count)| *count > 0)
        .collect();
    assert_eq!(
        (failed, figures.oldest_wait_ms),
        (vec![(Cause::OutOfMemory, 1)], 0)
    );
}
