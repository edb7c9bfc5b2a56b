//! Every request fits into an entry, or is refused with the field's name; [`Harness::commit`] checks each entry.

use std::time::{Duration, Instant};

use coordinator_core::{CallId, Settings};
use proto::internal::{call_request::Request, call_response::Response};
use proto::v1::{
    CancelJobRequest, Constraint, CordonWorkerRequest, CreateQueueRequest, DrainWorkerRequest,
    HoldJobRequest, IndexRange, JobSpec, ListTasksRequest, OpenSession, Output, PlanJobsRequest,
    Resources, RetryJobRequest, Role, Rows, SubmitJobRequest, SubmitJobsRequest, TaskArray,
    TaskState, UploadBlobRequest, submit_jobs_request::Edge,
};

use scheduler::NEWEST_RULES;

use crate::{
    harness::{Harness, settings},
    sample,
};

fn range(first: u64, last: u64, step: u64) -> IndexRange {
    IndexRange { first, last, step }
}

fn array(ranges: Vec<IndexRange>) -> JobSpec {
    JobSpec {
        array: Some(TaskArray { ranges, rows: None }),
        ..sample::job()
    }
}

/// A grid with job 1, an array.
fn submitted(newest_rules: u32, ranges: Vec<IndexRange>) -> Harness {
    let mut harness = Harness::new(Settings {
        newest_rules,
        ..settings()
    })
    .leading();
    assert_eq!(harness.core.state().rules_version(), newest_rules);
    harness.submit(1, array(ranges));
    assert_eq!(harness.refused, []);
    harness
}

impl Harness {
    /// Makes a call that ends at once. Returns the field at fault if the call is refused.
    fn field(&mut self, request: Request) -> Option<String> {
        let call = 1_000 + self.finished.len() as u64;
        let role = coordinator_core::allows(&request)[0];
        self.open(call, sample::caller("ann", role), request);
        assert!(self.finished.contains(&CallId(call)), "it is answered");
        self.refused
            .iter()
            .find(|(of, _)| *of == CallId(call))
            .map(|(_, refusal)| {
                assert!(!refusal.hint.is_empty(), "{refusal:?}");
                refusal.field.clone()
            })
    }
}

#[test]
fn a_command_that_an_older_member_cannot_read_takes_no_entry() {
    let mut harness = submitted(5, vec![range(0, 9, 1)]);
    let before = harness.index;
    harness.ask(
        2,
        Request::RemoveJob(proto::v1::RemoveJobRequest {
            request_id: String::new(),
            job_id: 1,
        }),
    );
    assert_eq!(
        (harness.refused[0].1.reason.as_str(), harness.index),
        ("RULES_TOO_OLD", before)
    );
}

#[test]
fn a_job_with_a_field_that_an_older_member_would_drop_takes_no_entry() {
    let mut harness = submitted(6, vec![range(0, 9, 1)]);
    let before = harness.index;
    let output = Output {
        glob: "a".to_owned(),
        prefix: "s3://lab/out/".to_owned(),
        stream: true,
        ..Default::default()
    };
    let spec = JobSpec {
        outputs: vec![output],
        ..array(vec![range(0, 9, 1)])
    };
    harness.submit(2, spec);
    assert_eq!(
        (harness.refused[0].1.reason.as_str(), harness.index),
        ("RULES_TOO_OLD", before)
    );
}

#[test]
fn a_user_cannot_aim_a_command_at_the_job_that_is_submitted_next() {
    let mut harness = Harness::leader();
    let mut caller = sample::caller("eve", Role::Client);
    let role = proto::v1::RoleBinding {
        role: proto::v1::UserRole::Submitter.into(),
        ..Default::default()
    };
    caller.grant.get_or_insert_default().roles.push(role);
    let request = Request::HoldJob(HoldJobRequest {
        request_id: String::new(),
        job_id: 1,
    });
    let before = harness.index;
    harness.open(1, caller, request);
    assert_eq!(
        (harness.refused[0].1.reason.as_str(), harness.index),
        ("NOT_FOUND", before)
    );
}

#[test]
fn a_command_beyond_a_limit_is_refused_without_an_entry() {
    let mut harness = Harness::leader();
    let retried = |retries| {
        let retry = Some(proto::v1::RetryPolicy {
            retries,
            ..Default::default()
        });
        sample::submit(
            "",
            JobSpec {
                retry,
                ..array(vec![range(0, 9, 1)])
            },
        )
    };
    let before = harness.index;
    harness.ask(1, retried(proto::limits::RETRIES + 1));
    assert_eq!(
        (harness.refused[0].1.field.as_str(), harness.index),
        ("retry.retries", before)
    );
    harness.ask(2, retried(proto::limits::RETRIES));
    assert!(harness.refused.len() == 1);
    assert!(harness.index > before);
}

#[test]
fn what_is_too_large_for_an_entry_is_refused_by_its_field() {
    let mut harness = submitted(NEWEST_RULES, vec![range(0, 9, 1)]);
    let long = || "x".repeat(3 << 20);
    let spec = || array(vec![range(0, 9, 1)]);
    let constrained = JobSpec {
        constraints: vec![Constraint {
            label: long(),
            ..Constraint::default()
        }],
        ..spec()
    };
    let calls = [
        (
            "request_id",
            Request::HoldJob(HoldJobRequest {
                request_id: long(),
                job_id: 1,
            }),
        ),
        (
            "request_id",
            Request::CancelJob(CancelJobRequest {
                request_id: long(),
                job_id: 1,
                ..Default::default()
            }),
        ),
        (
            "reason",
            Request::DrainWorker(DrainWorkerRequest {
                reason: long(),
                ..Default::default()
            }),
        ),
        (
            "reason",
            Request::CordonWorker(CordonWorkerRequest {
                reason: long(),
                ..Default::default()
            }),
        ),
        (
            "name",
            Request::CreateQueue(CreateQueueRequest {
                name: long(),
                ..Default::default()
            }),
        ),
        (
            "data",
            Request::UploadBlob(UploadBlobRequest {
                data: long().into(),
            }),
        ),
        ("spec", sample::submit("", constrained)),
        (
            "request_id",
            Request::SubmitJob(SubmitJobRequest {
                spec: Some(spec().into()),
                request_id: long(),
            }),
        ),
    ];
    for (field, request) in calls {
        let text: String = format!("{request:?}").chars().take(40).collect();
        let refused = harness.field(request);
        assert_eq!(refused.as_deref(), Some(field), "{text}");
    }
    // A later call is still served.
    assert_eq!(
        harness.field(Request::HoldJob(HoldJobRequest {
            job_id: 1,
            ..Default::default()
        })),
        None
    );
}

#[test]
fn a_worker_that_says_too_much_is_sent_away_and_the_others_are_not() {
    let mut harness = Harness::leader().with_worker(1);
    let open = OpenSession {
        version: "x".repeat(3 << 20),
        ..sample::opening()
    };
    harness.connect(2, sample::caller("worker-2", Role::Worker), open);
    assert_eq!(harness.finished, [CallId(2)]);
    harness.connect_worker(3);
    assert_eq!(harness.sessions().len(), 2);
}

#[test]
fn half_of_a_long_array_is_cancelled_by_a_few_bytes() {
    let mut harness = submitted(NEWEST_RULES, vec![range(0, 2_999_999, 1)]);
    let before = harness.log.concat().len();
    let ranges = vec![range(0, 2_999_999, 2)];
    let cancel = CancelJobRequest {
        job_id: 1,
        ranges: ranges.clone(),
        ..CancelJobRequest::default()
    };
    assert_eq!(harness.field(Request::CancelJob(cancel)), None);
    assert!(
        harness.log.concat().len() - before < 200,
        "{} bytes",
        harness.log.concat().len() - before
    );
    let cancelled = |harness: &Harness| {
        harness
            .core
            .state()
            .job(1)
            .unwrap()
            .tasks
            .unwrap()
            .cancelled
    };
    assert_eq!(cancelled(&harness), 1_500_000);
    let state = |harness: &Harness, ordinal| {
        harness
            .core
            .state()
            .task(1, ordinal, false)
            .unwrap()
            .state()
    };
    assert_eq!(
        (state(&harness, 0), state(&harness, 1)),
        (TaskState::Cancelled, TaskState::Queued)
    );
    harness.core.state().check().unwrap();

    let retry = RetryJobRequest {
        job_id: 1,
        ranges: vec![range(0, 99, 4)],
        ..RetryJobRequest::default()
    };
    assert_eq!(harness.field(Request::RetryJob(retry)), None);
    assert_eq!(cancelled(&harness), 1_500_000 - 25);
    harness.core.state().check().unwrap();

    let list = ListTasksRequest {
        job_id: 1,
        ranges,
        page_size: 3,
        ..ListTasksRequest::default()
    };
    assert_eq!(harness.field(Request::ListTasks(list)), None);
    let Some((_, Response::ListTasks(page))) = harness.answers.pop() else {
        panic!("no page")
    };
    assert_eq!(
        page.tasks.iter().map(|task| task.index).collect::<Vec<_>>(),
        [0, 2, 4]
    );
    assert_eq!(page.next_page_token, "6");
}

#[test]
fn under_older_rules_tasks_are_named_one_by_one_or_refused() {
    let mut harness = submitted(2, vec![range(0, 2_999_999, 1)]);
    let cancel = |last| CancelJobRequest {
        job_id: 1,
        ranges: vec![range(0, last, 2)],
        ..CancelJobRequest::default()
    };
    assert_eq!(harness.field(Request::CancelJob(cancel(99))), None);
    assert_eq!(
        harness
            .core
            .state()
            .job(1)
            .unwrap()
            .tasks
            .unwrap()
            .cancelled,
        50
    );
    assert_eq!(
        harness
            .field(Request::CancelJob(cancel(2_999_999)))
            .as_deref(),
        Some("ranges")
    );
}

/// Each of these requests would take minutes if the work grew with the number of items that it names.
#[test]
fn no_request_keeps_the_leader_busy_for_what_it_names() {
    let far = (1 << 53) - 1;
    let mut harness = submitted(NEWEST_RULES, vec![range(0, 0, 1), range(far, far, 1)]);
    let mut asked = |what: &str, request: Request| {
        let begun = Instant::now();
        let field = harness.field(request);
        let took = begun.elapsed();
        println!("{what}: {took:?}, {field:?}");
        // The limit is far above the normal time on any machine, and far below that of the bug.
        assert!(took < Duration::from_secs(20), "{what}: {took:?}");
        field
    };
    let list = |ranges| ListTasksRequest {
        job_id: 1,
        ranges,
        ..ListTasksRequest::default()
    };
    assert_eq!(
        asked(
            "a selection by steps",
            Request::ListTasks(list(vec![range(0, far, 2)]))
        ),
        None
    );
    let states = vec![TaskState::Failed.into(); 1 << 20];
    assert_eq!(
        asked(
            "states",
            Request::ListTasks(ListTasksRequest {
                states,
                ..list(Vec::new())
            })
        ),
        None
    );

    let submit = |spec| sample::submit("", spec);
    // The ranges are pairwise disjoint, which takes arithmetic to see.
    let apart = |count: u64| -> Vec<IndexRange> {
        (0..count)
            .map(|at| range(at, far, count * ((1 << 30) + 2 * at + 1)))
            .collect()
    };
    assert_eq!(
        asked("170 ranges that interleave", submit(array(apart(170)))),
        None
    );
    assert_eq!(
        asked("500 of them", submit(array(apart(500)))).as_deref(),
        Some("array")
    );
    let many = SubmitJobsRequest {
        specs: vec![array(apart(100)); 100],
        ..SubmitJobsRequest::default()
    };
    assert_eq!(
        asked("100 in each of 100 jobs", Request::SubmitJobs(many)).as_deref(),
        Some("array")
    );

    let braces = JobSpec {
        command: vec!["{a".repeat(1 << 20)],
        ..array(vec![range(0, 0, 1)])
    };
    assert_eq!(asked("braces", submit(braces)).as_deref(), Some("spec"));

    let placeholders = (0..400_000).map(|number| format!("c{number}")).collect();
    let table = Some(TaskArray {
        ranges: Vec::new(),
        rows: Some(Rows {
            placeholders,
            ..Rows::default()
        }),
    });
    let columns = JobSpec {
        command: vec!["{other}".to_owned()],
        array: table,
        ..JobSpec::default()
    };
    assert_eq!(asked("columns", submit(columns)).as_deref(), Some("spec"));

    let specs = vec![
        JobSpec {
            resources: Some(Resources::default()),
            ..array(vec![range(0, 0, 1)])
        };
        10_000
    ];
    assert_eq!(
        asked(
            "plans",
            Request::PlanJobs(PlanJobsRequest {
                specs,
                edges: Vec::new()
            })
        )
        .as_deref(),
        Some("specs")
    );

    // Each of many jobs waits for an array of many ranges.
    let singles: Vec<IndexRange> = (0..10_000).map(|at| range(2 * at, 2 * at, 1)).collect();
    let small = sample::job();
    let specs = std::iter::once(array(singles))
        .chain(vec![small; 999])
        .collect();
    let edges = (1..1_000).flat_map(|to| {
        (0..100).map(move |_| Edge {
            from: 0,
            to,
            condition: 1,
            exit_codes: Vec::new(),
        })
    });
    let flow = SubmitJobsRequest {
        specs,
        edges: edges.collect(),
        ..SubmitJobsRequest::default()
    };
    assert_eq!(
        asked("100,000 edges to it", Request::SubmitJobs(flow)),
        None
    );
}

#[test]
fn a_refusal_is_short_whatever_it_quotes() {
    let mut harness = Harness::leader();
    let plain = array(vec![range(0, 0, 1)]);
    let relative = JobSpec {
        chdir: "€".repeat(50_000),
        ..plain.clone()
    };
    let unknown = JobSpec {
        command: vec![format!("{{{}}}", "a".repeat(100_000))],
        ..plain
    };
    for (call, spec, why) in [
        (1, relative, "not an absolute path"),
        (2, unknown, "has no value"),
    ] {
        harness.submit(call, spec);
        let (_, refused) = harness.refused.pop().unwrap();
        assert!(
            refused.message.len() + refused.hint.len() <= 2 << 10,
            "{why}"
        );
        assert!(refused.message.contains(why), "{why}");
    }
}
