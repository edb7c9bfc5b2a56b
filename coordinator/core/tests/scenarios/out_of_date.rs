//! Jobs that read each other's results: which are out of date, and which results must stay.

use coordinator_core::Settings;
use proto::{
    internal::{AllowDeleteResultsRequest, call_request::Request, call_response::Response},
    v1::{self, AttemptKey, JobSpec, Role, report_item::Item, worker_message::Message},
};

use crate::{
    harness::{Harness, settings},
    sample,
};

const WORKER: u64 = 1;

/// A grid with one worker that has room for all tasks, and a wall clock that runs.
struct Flow {
    harness: Harness,
    reports: u64,
}

impl Flow {
    fn new() -> Self {
        let mut harness = Harness::new(Settings {
            grid_prefix: "s3://b/grid/".to_owned(),
            ..settings()
        });
        harness.wall_lead_ms = Some(1_000_000);
        let mut harness = harness.leading();

        let opening = v1::OpenSession {
            capacity: Some(v1::Capacity {
                cpu_milli: 16_000,
                ..v1::Capacity::default()
            }),
            ..sample::current_opening()
        };
        harness.connect(WORKER, sample::caller("w", Role::Worker), opening);
        harness.pass(1_000);
        Self {
            harness,
            reports: 0,
        }
    }

    /// Makes a call, and lets the grid grant what it can.
    fn call(&mut self, request: Request) -> Result<Response, String> {
        self.harness.pass(100);
        let answer = self
            .harness
            .call(sample::caller("ann", Role::Client), request);
        self.harness.pass(100);
        answer
    }

    /// Submits an array of two tasks with these inputs.
    fn submit(&mut self, sources: &[&str]) {
        self.submit_after(sources, Vec::new());
    }

    /// Submits a reader of all results of job 1, which waits for any end of that job.
    fn submit_after_any(&mut self) {
        let dependency = v1::Dependency {
            job_id: 1,
            condition: v1::DependencyCondition::Any.into(),
            exit_codes: Vec::new(),
        };
        self.submit_after(&["job:1/"], vec![dependency]);
    }

    fn submit_after(&mut self, sources: &[&str], after: Vec<v1::Dependency>) {
        let input = |source: &&str| v1::Input {
            source: (*source).to_owned(),
            path: "in".to_owned(),
            ..v1::Input::default()
        };
        let spec = JobSpec {
            after,
            inputs: sources.iter().map(input).collect(),
            outputs: vec![v1::Output {
                glob: "n".to_owned(),
                to_grid: true,
                ..v1::Output::default()
            }],
            array: Some(v1::TaskArray {
                ranges: vec![indexes(0, 1)],
                ..v1::TaskArray::default()
            }),
            ..sample::job()
        };
        self.call(sample::submit("", spec)).unwrap();
    }

    fn retry(&mut self, job_id: u64, index: u64) {
        let retry = v1::RetryJobRequest {
            job_id,
            ranges: vec![indexes(index, index)],
            ..v1::RetryJobRequest::default()
        };
        self.call(Request::RetryJob(retry)).unwrap();
    }

    /// Lets an attempt succeed and publish `n`, on a worker whose clock is a day ahead.
    fn publish(&mut self, job_id: u64, ordinal: u32, attempt: u32) {
        let entry = v1::ManifestEntry {
            key: format!("{job_id}/{ordinal}/n"),
            path: "n".to_owned(),
            ..v1::ManifestEntry::default()
        };
        let ended = v1::Ended {
            manifest: Some(v1::Manifest {
                entries: vec![entry],
                entry_count: 1,
                ..v1::Manifest::default()
            }),
            end_time_ms: self.harness.wall_ms() + 86_400_000,
            ..sample::success()
        };
        let key = AttemptKey {
            job_id,
            ordinal,
            attempt,
        };

        self.harness.pass(100);
        self.report(key, Item::Ended(ended));
        self.report(key, Item::Published(v1::Published::default()));
    }

    /// The attempts whose outputs a task's first attempt gets from a job.
    fn listed_for(&mut self, job_id: u64, ordinal: u32, source: u64) -> Vec<u32> {
        self.listed_for_attempt(job_id, ordinal, 1, source)
    }

    fn listed_for_attempt(
        &mut self,
        job_id: u64,
        ordinal: u32,
        attempt: u32,
        source: u64,
    ) -> Vec<u32> {
        let key = AttemptKey {
            job_id,
            ordinal,
            attempt,
        };
        let list = Request::ListOutputs(v1::ListOutputsRequest {
            job_id: source,
            ..v1::ListOutputsRequest::default()
        });

        let worker = sample::caller("w", Role::Worker);
        let answer = self.harness.call(worker, sample::of_task(key, list));
        let Ok(Response::ListOutputs(page)) = answer else {
            panic!("job {source} isn't listed: {answer:?}")
        };
        page.objects.iter().map(|object| object.attempt).collect()
    }

    /// Lets an attempt fail.
    fn fail(&mut self, job_id: u64, ordinal: u32, attempt: u32) {
        let key = AttemptKey {
            job_id,
            ordinal,
            attempt,
        };
        let ended = v1::Ended {
            exit_code: 1,
            ..sample::success()
        };

        self.harness.pass(100);
        self.report(key, Item::Ended(ended));
    }

    fn report(&mut self, key: AttemptKey, item: Item) {
        self.reports += 1;
        let report = v1::Report {
            first_sequence: self.reports,
            items: vec![v1::ReportItem {
                attempt: Some(key),
                item: Some(item),
            }],
        };
        self.harness.say(WORKER, Message::Report(report));
    }

    /// Submits the job with this id, and lets both tasks succeed.
    fn run(&mut self, job_id: u64, sources: &[&str]) {
        self.submit(sources);
        self.publish(job_id, 0, 1);
        self.publish(job_id, 1, 1);
    }

    /// A job's out-of-date tasks, the jobs that have changed, those to run again, and the failed ones that go first.
    fn out_of_date(&mut self, job_id: u64) -> String {
        let explain = v1::ExplainJobRequest {
            job_id,
            index: None,
        };
        let Ok(Response::Explanation(explanation)) = self.call(Request::ExplainJob(explain)) else {
            panic!("job {job_id} isn't explained")
        };

        explanation.out_of_date.map_or_else(String::new, |found| {
            let failed = match found.failed_job_ids.as_slice() {
                [] => String::new(),
                ids => format!(" after {ids:?}"),
            };
            format!(
                "{:?} by {:?}, rerun {:?}{failed}",
                found.indexes, found.changed_job_ids, found.rerun_job_ids
            )
        })
    }
}

fn indexes(first: u64, last: u64) -> v1::IndexRange {
    v1::IndexRange {
        first,
        last,
        step: 1,
    }
}

#[test]
fn a_retry_puts_the_tasks_out_of_date_that_read_its_result_directly_or_not() {
    let mut flow = Flow::new();
    flow.run(1, &[]);
    flow.run(2, &["job:1.{index}/n"]);
    flow.run(3, &["job:2/"]);
    flow.run(4, &["job:1.0/n", "job:2.0/n"]);
    assert_eq!(flow.out_of_date(3), "");

    flow.retry(1, 1);
    flow.publish(1, 1, 2);
    assert_eq!(flow.out_of_date(1), "");
    assert_eq!(flow.out_of_date(2), "[1] by [1], rerun [2]");
    assert_eq!(flow.out_of_date(3), "[0, 1] by [1], rerun [2]");
    assert_eq!(flow.out_of_date(4), "");

    flow.retry(2, 1);
    flow.publish(2, 1, 2);
    assert_eq!(flow.out_of_date(2), "");
    assert_eq!(flow.out_of_date(3), "[0, 1] by [2], rerun [3]");
}

#[test]
fn a_retry_withdraws_a_result_even_if_its_task_never_starts_again() {
    let mut flow = Flow::new();
    flow.run(1, &[]);
    flow.run(2, &["job:1.{index}/n"]);

    // The retry needs the whole worker, on which job 3 runs.
    flow.submit(&[]);
    let retry = v1::RetryJobRequest {
        job_id: 1,
        ranges: vec![indexes(1, 1)],
        resources: Some(v1::Resources {
            cpu_milli: 16_000,
            ..v1::Resources::default()
        }),
        ..v1::RetryJobRequest::default()
    };
    flow.call(Request::RetryJob(retry)).unwrap();
    assert_eq!(flow.out_of_date(2), "[1] by [1], rerun [2]");

    let cancel = v1::CancelJobRequest {
        job_id: 1,
        ..v1::CancelJobRequest::default()
    };
    flow.call(Request::CancelJob(cancel)).unwrap();
    assert_eq!(flow.out_of_date(2), "[1] by [1], rerun [2] after [1]");
}

#[test]
fn a_task_that_gets_a_superseded_result_is_out_of_date_even_if_the_rerun_fails() {
    let mut flow = Flow::new();
    flow.run(1, &[]);
    flow.retry(1, 1);

    flow.submit(&["job:1.{index}/n"]);
    assert_eq!(flow.listed_for(2, 1, 1), [1, 1]);
    flow.publish(2, 0, 1);
    flow.publish(2, 1, 1);
    assert_eq!(flow.out_of_date(2), "[1] by [1], rerun [2]");

    flow.fail(1, 1, 2);
    assert_eq!(flow.out_of_date(2), "[1] by [1], rerun [2] after [1]");

    // The reader's own rerun gets the same files.
    flow.retry(2, 1);
    flow.publish(2, 1, 2);
    assert_eq!(flow.out_of_date(2), "[1] by [1], rerun [2] after [1]");

    // A job that is submitted after the failure gets only results.
    flow.submit(&["job:1/"]);
    assert_eq!(flow.listed_for(3, 0, 1), [1]);
    flow.publish(3, 0, 1);
    assert_eq!(flow.out_of_date(3), "");
}

#[test]
fn a_reader_that_accepts_failures_keeps_its_input_if_it_was_submitted_before_the_retry() {
    let mut flow = Flow::new();
    flow.run(1, &[]);
    flow.submit_after_any();
    flow.retry(1, 1);
    flow.submit_after_any();
    flow.fail(1, 1, 2);

    flow.publish(2, 0, 1);
    assert_eq!(flow.listed_for(2, 1, 1), [1, 1]);
    assert_eq!(flow.out_of_date(2), "[0] by [1], rerun [2] after [1]");

    // A rerun of the reader accepts the failure.
    flow.retry(2, 0);
    assert_eq!(flow.listed_for_attempt(2, 0, 2, 1), [1]);

    assert_eq!(flow.listed_for(3, 0, 1), [1]);
    flow.publish(3, 0, 1);
    assert_eq!(flow.out_of_date(3), "");
}

#[test]
fn a_failed_rerun_is_named_only_to_the_jobs_that_rest_on_it() {
    let mut flow = Flow::new();
    flow.run(1, &[]);
    flow.run(2, &["job:1.0/n"]);
    flow.run(3, &["job:1.1/n"]);
    flow.run(4, &["job:3/"]);

    flow.retry(1, 0);
    flow.publish(1, 0, 2);
    flow.retry(1, 1);
    flow.fail(1, 1, 2);
    assert_eq!(flow.out_of_date(2), "[0, 1] by [1], rerun [2]");
    assert_eq!(flow.out_of_date(4), "[0, 1] by [1], rerun [3] after [1]");

    flow.retry(1, 1);
    flow.publish(1, 1, 3);
    assert_eq!(flow.out_of_date(4), "[0, 1] by [1], rerun [3]");
}

#[test]
fn a_task_without_such_an_input_gets_no_superseded_result() {
    let mut flow = Flow::new();
    flow.run(1, &[]);
    flow.retry(1, 1);

    flow.submit(&[]);
    assert_eq!(flow.listed_for(2, 0, 1), [1]);
}

#[test]
fn a_result_that_came_late_puts_only_its_readers_out_of_date() {
    let mut flow = Flow::new();
    flow.submit(&[]);
    flow.publish(1, 0, 1);
    flow.run(2, &["job:1/n"]);
    flow.run(3, &["job:1/other"]);
    assert_eq!(flow.out_of_date(2), "");

    flow.publish(1, 1, 1);
    assert_eq!(flow.out_of_date(2), "[0, 1] by [1], rerun [2]");
    assert_eq!(flow.out_of_date(3), "");
}

#[test]
fn results_stay_while_a_job_reads_them_without_depending_on_theirs() {
    let mut flow = Flow::new();
    flow.run(1, &[]);
    flow.run(2, &[]);
    flow.submit(&["job:1.{index}/n"]);
    let clean = |job_id| Request::AllowDeleteResults(AllowDeleteResultsRequest { job_id });
    let remove = |job_id| {
        Request::RemoveJob(v1::RemoveJobRequest {
            job_id,
            request_id: String::new(),
        })
    };

    assert_eq!(flow.call(clean(1)).unwrap_err(), "JOB_NEEDED");
    assert_eq!(flow.call(remove(1)).unwrap_err(), "JOB_NEEDED");
    flow.call(clean(2)).unwrap();

    flow.publish(3, 0, 1);
    flow.publish(3, 1, 1);
    flow.call(clean(1)).unwrap();

    // A reader of rows needs the job but not its results, and a placeholder names no job.
    flow.submit(&["rows:2"]);
    flow.submit(&["job:{index}/n"]);
    flow.call(clean(2)).unwrap();
    assert_eq!(flow.call(remove(2)).unwrap_err(), "JOB_NEEDED");
    flow.call(remove(1)).unwrap();
}
