//! The commands that a line spells out.

use std::collections::BTreeMap;

use bytes::Bytes;
use proto::{
    internal::{
        AssignPublications, Dependency, GrantRun, GrantTasks, JobSubmission, Preempt, PutBlob,
        Refusal, Request, RevokeToken, StreamJobs, SubmitJobs, UseToken,
        assign_publications::Assignment, command::Command as C, dependency::On, preempt::Claim,
        stream_jobs,
    },
    v1::{Cause, Constraint, DependencyCondition, JobSpec, ParentTask, Resources, RetryRule},
};
use scheduler::{Feature, State};

use super::{
    fields,
    line::{Line, hash, milliseconds, positions, spans},
};

/// The command that a verb is short for, and the words that hold unless the line has others.
fn meaning(verb: &str) -> (&str, &'static [&'static str]) {
    match verb {
        "cancel" => ("CancelTasks", &[]),
        "retry" => ("RetryTasks", &[]),
        "requeue" => ("RequeueTasks", &[]),
        "hold" => ("SetHold", &["hold"]),
        "release" => ("SetHold", &[]),
        "remove" => ("RemoveJob", &[]),
        "set" => ("SetJob", &[]),
        "join" => ("OpenSession", &["pool=local", "cpu=1", "mem=1024"]),
        "note" => ("NoteWorker", &[]),
        "restart" => ("ResumeSession", &["pool=local"]),
        "expire" => ("ExpireSession", &["reason=no renewal for 35 s"]),
        "silent" => ("NoteSilence", &["silent"]),
        "heard" => ("NoteSilence", &[]),
        "drain" => ("DrainWorker", &[]),
        "cordon" => ("SetCordon", &["cordoned"]),
        "uncordon" => ("SetCordon", &[]),
        "raise" => ("RaiseRules", &[]),
        "history" => ("SetHistory", &[]),
        "outbox" => ("SetOutbox", &[]),
        "cut" => ("CutSegment", &[]),
        "settle" => ("SettleSegments", &[]),
        "tick" => ("Tick", &[]),
        "mark" => ("Mark", &[]),
        "create-queue" => ("CreateQueue", &["settings="]),
        "set-queue" => ("SetQueue", &["settings="]),
        "delete-queue" => ("DeleteQueue", &[]),
        "quota" => ("SetQuota", &["queue=default", "settings="]),
        "fair-share" => ("SetFairShare", &[]),
        "license" => ("SetLicense", &[]),
        "token" => ("CreateToken", &["request=ann", "secret=", "for=1h"]),
        "role" => ("SetRole", &["binding="]),
        "secret" => ("SetSecret", &["grant="]),
        "revoke" => ("SetRevocation", &[]),
        "lift" => ("SetRevocation", &["lifted"]),
        "pool" => ("SetPool", &[]),
        "machines" => ("StartMachines", &["first=1", "count=1"]),
        "is" => ("NameMachine", &[]),
        "retire" => ("RetireMachine", &["reason=idle"]),
        "forget" => ("ForgetMachine", &[]),
        name => (name, &[]),
    }
}

/// The command of a line; `None` if its verb names none.
pub fn read(text: &str, state: &State) -> Option<C> {
    let line = Line::new(text);
    let word = |key: &str| line.get(key).unwrap_or_default().to_owned();
    let number = |key: &str| line.number(key).unwrap_or_default();
    let caller = Request {
        owner: line.get("owner").unwrap_or("ann").to_owned(),
        ..Request::default()
    };
    // A request's content is its line without its id.
    let payload_hash = hash(&line.without(&["id"]).join(" "));
    let request = line.get("id").map(|id| Request {
        id: id.to_owned(),
        payload_hash,
        ..caller.clone()
    });
    let session = number("session");
    let secret_hash = hash(&word("secret"));
    Some(match line.verb() {
        "submit" => {
            let jobs = text
                .strip_prefix("submit")
                .unwrap()
                .split(" + ")
                .map(submission)
                .collect();
            C::SubmitJobs(SubmitJobs {
                request: request.or(Some(caller)),
                jobs,
                parts: Vec::new(),
            })
        }
        "stream" => C::StreamJobs(StreamJobs {
            request: Some(Request {
                id: line.get("id").unwrap_or("s").to_owned(),
                ..caller
            }),
            first_sequence: line.number("first").unwrap(),
            items: text
                .split_once(" : ")
                .map_or_else(Vec::new, |(_, jobs)| jobs.split(" + ").map(item).collect()),
            answered_sequence: number("answered"),
            close: line.flag("close"),
        }),
        "blob" => C::PutBlob(PutBlob {
            data: word("data").into(),
            // Older rules don't know the field.
            owner: if state.has(Feature::OwnerShares) {
                word("owner")
            } else {
                String::new()
            },
        }),
        "grant" => {
            let job_id = number("job");
            let ahead = line.flag("ahead");
            let alternative = number("alternative") as u32;
            let run = |tasks| GrantRun {
                session,
                job_id,
                tasks: Some(tasks),
                ahead,
                alternative,
            };
            C::GrantTasks(GrantTasks {
                runs: line
                    .get("tasks")
                    .into_iter()
                    .flat_map(positions)
                    .map(run)
                    .collect(),
            })
        }
        "claim" => {
            let victim = |key: &str| Line::new(&format!("victim task={key}")).attempt();
            let victims = word("victims").split(',').map(victim).collect();
            let claim = Claim {
                job_id: number("job"),
                sessions: line.numbers("sessions"),
                victims,
                displaced: line.numbers("displaced"),
                ..Claim::default()
            };
            C::Preempt(Preempt {
                releases: Vec::new(),
                claims: vec![claim],
            })
        }
        "assign" => C::AssignPublications(AssignPublications {
            assignments: vec![Assignment {
                attempt: Some(line.attempt()),
                session,
            }],
        }),
        "use" => {
            let of_key = Request {
                owner: word("secret"),
                id: word("key"),
                payload_hash: secret_hash.clone(),
                ..caller
            };
            C::UseToken(UseToken {
                request: line.get("key").and(Some(of_key)),
                secret_hash,
            })
        }
        "revoke-token" => {
            let id = hex::encode(&secret_hash[..6]);
            C::RevokeToken(RevokeToken { request, id })
        }
        verb => {
            let (name, defaults) = meaning(verb);
            let words = [defaults, &line.without(&["id", "owner"])[1..]].concat();
            fields::command(name, &words, request)?
        }
    })
}

/// One cpu, unless the words say otherwise.
pub fn resources(words: &[&str]) -> Resources {
    fields::message("millgrid.v1.Resources", &[&["cpu=1"][..], words].concat())
}

/// A job of a stream; `refused` stands for one that was no job.
fn item(text: &str) -> stream_jobs::Item {
    let refusal = || Refusal {
        code: 3,
        reason: "INVALID_ARGUMENT".to_owned(),
        ..Refusal::default()
    };
    let item = match text.trim() {
        "refused" => stream_jobs::item::Item::Refusal(refusal()),
        job => stream_jobs::item::Item::Job(submission(job)),
    };
    stream_jobs::Item { item: Some(item) }
}

/// The words of `submit`, beside those that begin with `after`, that are no plain fields.
const SPECIAL: [&str; 12] = [
    "id", "owner", "array", "tasks", "codes", "backoff", "parent", "retry-on", "alt", "need",
    "not", "prefer",
];

pub fn submission(text: &str) -> JobSubmission {
    let line = Line::new(text);
    let ranges = match (line.get("array"), line.number("tasks")) {
        (Some(array), _) => spans(array),
        (None, tasks) => spans(&format!(
            "0-{}",
            tasks.or(line.number("nodes")).unwrap_or(1).max(1) - 1
        )),
    };
    let mut after = Vec::new();
    for (name, condition) in [
        ("after", DependencyCondition::Success),
        ("after-any", DependencyCondition::Any),
        ("after-failed", DependencyCondition::Failure),
        ("after-unsuccessful", DependencyCondition::Unsuccessful),
        ("after-exit", DependencyCondition::ExitCode),
        ("after-element", DependencyCondition::Element),
    ] {
        let of_exit = condition == DependencyCondition::ExitCode;
        let codes: Vec<u32> = line
            .numbers("codes")
            .into_iter()
            .filter(|_| of_exit)
            .map(|code| code as u32)
            .collect();
        let edge = |on| Dependency {
            on: Some(on),
            condition: condition as i32,
            exit_codes: codes.clone(),
        };
        after.extend(line.numbers(name).into_iter().map(|id| edge(On::JobId(id))));
        let positions = line.numbers(&format!("{name}-position"));
        after.extend(
            positions
                .into_iter()
                .map(|at| edge(On::Position(at as u32))),
        );
    }
    let mut words = vec!["cpu=1"];
    words.extend(line.get("nodes").map(|_| "ready-time=30m"));
    words.extend(
        line.without(&SPECIAL)
            .into_iter()
            .filter(|word| !word.starts_with("after") && !word.starts_with("at=")),
    );
    let mut plain: JobSubmission = fields::message("millgrid.internal.v1.JobSubmission", &words);
    if let Some((low, high)) = line
        .get("backoff")
        .map(|span| span.split_once("..").unwrap())
    {
        (plain.min_backoff_ms, plain.max_backoff_ms) = (milliseconds(low), milliseconds(high));
    }
    let alternative =
        |text: &str| resources(&text.replace(':', "=").split(',').collect::<Vec<_>>());
    JobSubmission {
        spec: line
            .get("parent")
            .map_or(Bytes::from_static(b"spec"), child),
        is_array: line.get("array").is_some()
            || line.number("tasks").is_some_and(|tasks| tasks > 1),
        ranges,
        retry_rules: line
            .get("retry-on")
            .map_or_else(Vec::new, |rules| rules.split('+').map(rule).collect()),
        alternatives: line
            .get("alt")
            .map_or_else(Vec::new, |all| all.split('+').map(alternative).collect()),
        constraints: ["need", "not", "prefer"]
            .into_iter()
            .flat_map(|kind| constraints(&line, kind))
            .collect(),
        after,
        not_before_ms: line.get("at").map(super::schedules::wall_ms),
        ..plain
    }
}

/// The spec of a job that a task has submitted: `parent=JOB.INDEX#ATTEMPT`.
fn child(parent: &str) -> Bytes {
    let (task, attempt) = parent.split_once('#').unwrap();
    let (job, index) = task.split_once('.').unwrap();
    let job_id = job.parse().unwrap();
    let index = index.parse().unwrap();
    let attempt = attempt.parse().unwrap();
    let spec = JobSpec {
        parent: Some(ParentTask {
            job_id,
            index,
            attempt,
        }),
        ..JobSpec::default()
    };
    prost::Message::encode_to_vec(&spec).into()
}

/// `need=zone:a/b,arch:arm`.
fn constraints(line: &Line<'_>, kind: &str) -> Vec<Constraint> {
    let of = |(label, values): (&str, &str)| Constraint {
        label: label.to_owned(),
        values: values
            .split('/')
            .filter(|value| !value.is_empty())
            .map(str::to_owned)
            .collect(),
        negated: kind == "not",
        preferred: kind == "prefer",
        or_labels: Vec::new(),
    };
    let pairs = line
        .get(kind)
        .into_iter()
        .flat_map(|all| all.split(','))
        .map(|pair| pair.split_once(':').unwrap());
    pairs
        .collect::<BTreeMap<_, _>>()
        .into_iter()
        .map(of)
        .collect()
}

/// `exit_code:75/76`, `time_limit`, `out_of_memory:1500:4096`, `out_of_memory_code:75/137`.
fn rule(text: &str) -> RetryRule {
    if let Some(codes) = text.strip_prefix("out_of_memory_code:") {
        return RetryRule {
            cause: Cause::OutOfMemory as i32,
            ..rule(&format!("exit_code:{codes}"))
        };
    }
    let mut parts = text.split(':');
    let cause =
        Cause::from_str_name(&format!("CAUSE_{}", parts.next().unwrap().to_uppercase())).unwrap();
    let first = parts.next();
    let codes = first.filter(|_| matches!(cause, Cause::ExitCode | Cause::Signal));
    RetryRule {
        cause: cause as i32,
        exit_codes: codes.map_or_else(Vec::new, |codes| {
            codes.split('/').map(|code| code.parse().unwrap()).collect()
        }),
        memory_factor_milli: first
            .filter(|_| codes.is_none())
            .map_or(0, |factor| factor.parse().unwrap()),
        max_memory_mib: parts.next().map_or(0, |most| most.parse().unwrap()),
    }
}
