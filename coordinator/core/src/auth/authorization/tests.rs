#![allow(clippy::unwrap_used)]

use proto::internal::{Command, Entry, SetRole, command};

use super::*;
use scheduler::Feature;

/// A state with the queues `gpu` and `cpu` and these role bindings. It has no jobs; `whose` supplies them.
pub(super) fn state(bindings: &[(&str, UserRole, &str)]) -> State {
    let mut state = State::new();
    let raise = (2..=Feature::AccessControl.since()).map(|version| {
        command::Command::RaiseRules(proto::internal::RaiseRules {
            version,
            keeps_job_syntax: false,
        })
    });
    let create = ["gpu", "cpu"].map(|name| {
        command::Command::CreateQueue(proto::internal::CreateQueue {
            name: name.to_owned(),
            ..Default::default()
        })
    });
    let bind = bindings.iter().map(|(subject, role, queue)| {
        let binding = RoleBinding {
            subject: (*subject).to_owned(),
            role: (*role).into(),
            queue: (*queue).to_owned(),
        };
        command::Command::SetRole(SetRole {
            binding: Some(binding),
            ..SetRole::default()
        })
    });
    let commands = raise
        .chain(create)
        .chain(bind)
        .map(|command| Command {
            command: Some(command),
        })
        .collect();
    let applied = state.apply(
        1,
        &Entry {
            commands,
            ..Entry::default()
        },
    );
    assert!(applied.outcomes.iter().all(Result::is_ok), "{applied:?}");
    state
}

pub(super) fn bob(grant: Option<Grant>) -> Caller {
    Caller {
        name: "bob".to_owned(),
        role: proto::v1::Role::Client.into(),
        grant,
        ..Caller::default()
    }
}

/// Job 1 is bob's in `gpu`, job 2 ann's in `gpu`, job 3 ann's in `cpu`.
pub(super) fn whose(job: u64) -> Option<(&'static str, &'static str)> {
    [("bob", "gpu"), ("ann", "gpu"), ("ann", "cpu")]
        .get(job as usize - 1)
        .copied()
}

/// A summary of the caller's rights: for each deed, the jobs on which it is allowed.
fn table(state: &State, caller: &Caller) -> String {
    let rights = Rights::of(state, caller);
    let jobs = |deed: Action| -> String {
        (1..=3)
            .filter(|job| {
                rights
                    .check(&Permission::Jobs(deed, vec![*job]), whose)
                    .is_ok()
            })
            .map(|job| job.to_string())
            .collect()
    };
    let submits = |queue: &str| {
        let spec = JobSpec {
            queue: queue.to_owned(),
            ..JobSpec::default()
        };
        rights.check(&Permission::submit([&spec]), whose).is_ok()
    };
    let queues: String = ["gpu", "cpu"]
        .into_iter()
        .filter(|queue| submits(queue))
        .map(|queue| &queue[..1])
        .collect();
    let whole = [Permission::all(), Permission::Admin].map(|need| {
        if rights.check(&need, whose).is_ok() {
            "yes"
        } else {
            "no"
        }
    });
    let deeds = [Action::See, Action::Read, Action::Stop, Action::Change].map(jobs);
    format!(
        "see {} read {} stop {} change {} submit {queues} operate {} admin {}",
        deeds[0], deeds[1], deeds[2], deeds[3], whole[0], whole[1]
    )
}

#[test]
fn each_role_allows_what_it_is_for() {
    let check = |bindings: &[(&str, UserRole, &str)], expected: &str| {
        let grant = Grant {
            groups: vec!["staff".to_owned()],
            ..Grant::default()
        };
        assert_eq!(
            table(&state(bindings), &bob(Some(grant))),
            expected,
            "{bindings:?}"
        );
    };
    check(&[], "see  read  stop  change  submit  operate no admin no");
    check(
        &[("bobby", UserRole::Admin, "")],
        "see  read  stop  change  submit  operate no admin no",
    );
    check(
        &[("bob", UserRole::Viewer, "")],
        "see 123 read 1 stop 1 change  submit  operate no admin no",
    );
    check(
        &[("bob", UserRole::Viewer, "cpu")],
        "see 13 read 1 stop 1 change  submit  operate no admin no",
    );
    check(
        &[("bob", UserRole::Submitter, "")],
        "see 1 read 1 stop 1 change 1 submit gc operate no admin no",
    );
    check(
        &[("group:staff", UserRole::Submitter, "gpu")],
        "see 1 read 1 stop 1 change 1 submit g operate no admin no",
    );
    check(
        &[("bob", UserRole::Operator, "gpu")],
        "see 12 read 12 stop 12 change 12 submit g operate no admin no",
    );
    check(
        &[("bob", UserRole::Operator, "")],
        "see 123 read 123 stop 123 change 123 submit gc operate yes admin no",
    );
    check(
        &[("group:staff", UserRole::Admin, "")],
        "see 123 read 123 stop 123 change 123 submit gc operate yes admin yes",
    );
}

#[test]
fn a_certificate_made_by_hand_is_an_admins_and_its_tasks_submit_and_look_on() {
    let state = state(&[]);
    let all = "see 123 read 123 stop 123 change 123 submit gc operate yes admin yes";
    assert_eq!(table(&state, &bob(None)), all);
    let of_task = "see 123 read 1 stop 1 change 1 submit gc operate no admin no";
    assert_eq!(table(&state, &bob(Some(grant_of_task(b"")))), of_task);
    // A task whose submitter has lost all roles has no rights either.
    let spec = JobSpec {
        grant: encoded_grant(&bob(Some(Grant::default()))),
        ..JobSpec::default()
    };
    let granted = grant_of_task(&spec.encode_to_vec());
    assert_eq!(
        table(&state, &bob(Some(granted))),
        "see  read  stop  change  submit  operate no admin no"
    );
}

#[test]
fn a_submit_needs_what_it_looks_at() {
    let state = state(&[("bob", UserRole::Submitter, "")]);
    let caller = bob(Some(Grant::default()));
    let rights = Rights::of(&state, &caller);
    let input = |source: &str| {
        let input = proto::v1::Input {
            source: source.to_owned(),
            path: "x".to_owned(),
            jobs_back: 0,
        };
        JobSpec {
            inputs: vec![input],
            ..JobSpec::default()
        }
    };
    let after = |job_id| {
        let edge = proto::v1::Dependency {
            job_id,
            ..Default::default()
        };
        JobSpec {
            after: vec![edge],
            ..JobSpec::default()
        }
    };
    for (spec, allowed) in [
        (input("job:1/x"), true),
        (input("job:2/x"), false),
        (input("job:3.7/x"), false),
        (input("s3://job:2/x"), true),
        (after(1), true),
        (after(2), false),
    ] {
        assert_eq!(
            rights.check(&Permission::submit([&spec]), whose).is_ok(),
            allowed,
            "{spec:?}"
        );
    }
}
