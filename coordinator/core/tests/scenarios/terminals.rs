//! Jobs that run on a terminal.

use coordinator_core::Settings;
use proto::v1::{JobSpec, RetryPolicy, TaskArray, TerminalSize};

use crate::{
    harness::{self, Harness},
    sample,
};

fn job_with_terminal() -> JobSpec {
    let terminal = Some(TerminalSize {
        rows: 24,
        columns: 80,
    });
    JobSpec {
        terminal,
        ..sample::job()
    }
}

#[test]
fn a_job_with_a_terminal_is_one_task_with_one_attempt() {
    let changes: [fn(&mut JobSpec); 5] = [
        |spec| spec.array = Some(TaskArray::default()),
        |spec| spec.nodes = 2,
        |spec| spec.reuse = true,
        |spec| spec.takes_input = true,
        |spec| {
            spec.retry = Some(RetryPolicy {
                retries: 1,
                ..RetryPolicy::default()
            });
        },
    ];

    let mut harness = Harness::leader();
    for (call, change) in (1..).zip(changes) {
        let mut spec = job_with_terminal();
        change(&mut spec);
        harness.submit(call, spec);
        assert_eq!(harness.refused.pop().unwrap().1.field, "terminal");
    }

    harness.submit(10, job_with_terminal());
    let submission = harness.core.state().submission(1).unwrap();
    assert!(submission.terms.at_most_once);
}

#[test]
fn a_terminal_needs_rules_11() {
    let settings = Settings {
        newest_rules: 10,
        ..harness::settings()
    };
    let mut harness = Harness::new(settings).leading();
    harness.submit(1, job_with_terminal());

    assert_eq!(harness.refused.pop().unwrap().1.reason, "RULES_TOO_OLD");
}

#[test]
fn a_worker_of_the_last_release_gets_no_job_with_a_terminal() {
    let mut harness = Harness::leader().with_worker(1);
    harness.submit(2, job_with_terminal());
    harness.pass(1_000);

    let counts = harness.core.state().job(1).unwrap().tasks.unwrap();
    assert_eq!(counts.leased, 0);
}
