//! Where the time of a job's tasks went, and what to do about it (`docs/reference/time-and-size.md`).

use proto::v1::{Bottleneck, TimeSplit};

use crate::job::{EndedAttempt, Job};

/// Less than this, in all tasks together, is not worth a remedy.
const MIN_LOST_MS: u64 = 10_000;
/// The same for the mean wait of a task, since a wait occupies no worker.
const MIN_WAIT_MS: u64 = 60_000;
/// A job with this many tasks, whose mean run time is below the next figure, has too many.
const MANY_TASKS: u64 = 100;
const SHORT_TASK_MS: u64 = 5_000;

/// The sums over a job's attempts.
#[derive(Debug, Default)]
pub(super) struct TimeTally {
    split: TimeSplit,
    created_ms: i64,
    asked_cpu_milli: u64,
    /// The part of the run time in which tasks waited for CPUs that they had asked for.
    contention_ms: u64,
}

impl TimeTally {
    pub fn new(job: &Job) -> Self {
        Self {
            split: TimeSplit::default(),
            created_ms: job.created_ms,
            asked_cpu_milli: job.settings.shape().cpu_milli,
            contention_ms: 0,
        }
    }

    /// Counts an attempt in; `is_first` if it is the oldest of its task.
    pub fn add(&mut self, attempt: &EndedAttempt, is_first: bool) {
        let profile = &attempt.profile;
        let prepared_ms = i64::from(profile.environment_ms)
            + i64::from(profile.image_ms)
            + i64::from(profile.stage_in_ms);

        // A later attempt may follow a `retry` days after the failure, which is no wait for the grid.
        let granted_ms = attempt.granted_wall_ms;
        let due_ms = if is_first {
            self.created_ms
        } else {
            granted_ms
        };
        let started_ms = attempt.start_ms.unwrap_or(granted_ms);
        let begun_ms = started_ms.saturating_sub(prepared_ms).max(granted_ms);
        let waiting_ms = u64::try_from(begun_ms.saturating_sub(due_ms)).unwrap_or(0);

        let disk_percent = u64::from(profile.disk_wait_percent.min(100));
        let disk_wait_ms = attempt.run_ms.saturating_mul(disk_percent) / 100;
        let cpu_limit_ms = cpu_limit_ms(
            attempt.run_ms,
            attempt.cpu_ms,
            profile.runnable_milli.into(),
            self.asked_cpu_milli,
        );
        let contention_ms = contention_ms(
            attempt.run_ms,
            attempt.cpu_ms,
            profile.runnable_milli.into(),
            self.asked_cpu_milli,
        );

        let split = &mut self.split;
        split.tasks += u64::from(is_first);
        for (sum, ms) in [
            (&mut split.waiting_ms, waiting_ms),
            (&mut split.environment_ms, profile.environment_ms.into()),
            (&mut split.image_ms, profile.image_ms.into()),
            (&mut split.stage_in_ms, profile.stage_in_ms.into()),
            (&mut split.running_ms, attempt.run_ms),
            (&mut split.stage_out_ms, profile.stage_out_ms.into()),
            (&mut split.disk_wait_ms, disk_wait_ms),
            (&mut split.cpu_limit_ms, cpu_limit_ms),
            (&mut self.contention_ms, contention_ms),
        ] {
            *sum = sum.saturating_add(ms);
        }
    }

    pub fn view(self) -> TimeSplit {
        TimeSplit {
            bottlenecks: bottlenecks(&self.split, self.contention_ms),
            ..self.split
        }
    }
}

/// The part of a run that its threads spent waiting for a CPU, if they used all that the task had asked for.
fn cpu_limit_ms(run_ms: u64, cpu_ms: u64, runnable_milli: u64, asked_milli: u64) -> u64 {
    let load_milli = cpu_ms.saturating_mul(1_000) / run_ms.max(1);
    let is_at_limit = load_milli.saturating_mul(5) >= asked_milli.saturating_mul(4);
    if !is_at_limit || runnable_milli <= load_milli {
        return 0;
    }
    run_ms.saturating_mul(runnable_milli - load_milli) / runnable_milli.max(1_000)
}

/// The part of a run that its threads spent waiting for CPUs within the task's request.
fn contention_ms(run_ms: u64, cpu_ms: u64, runnable_milli: u64, asked_milli: u64) -> u64 {
    let load_milli = cpu_ms.saturating_mul(1_000) / run_ms.max(1);
    let due_milli = runnable_milli.min(asked_milli);
    run_ms.saturating_mul(due_milli.saturating_sub(load_milli)) / due_milli.max(1_000)
}

fn bottlenecks(split: &TimeSplit, contention_ms: u64) -> Vec<Bottleneck> {
    let phases = [
        (
            split.environment_ms,
            "environment",
            "building the environment: each worker builds a changed one again, so change its packages less often, or put them into an `--image`",
        ),
        (
            split.image_ms,
            "image",
            "pulling the image: each new worker pulls it, so use a smaller one, or a registry in the grid's region",
        ),
        (
            split.stage_in_ms,
            "stage_in",
            "staging in: stage fewer or larger files, or keep what all tasks read in a `--cache` directory",
        ),
        (
            split.stage_out_ms,
            "stage_out",
            "staging out: upload less with a narrower `--out`, or pack many small files into one",
        ),
    ];
    let staging_ms = phases
        .iter()
        .fold(0, |sum: u64, phase| sum.saturating_add(phase.0));
    let on_workers_ms = staging_ms.saturating_add(split.running_ms);
    let all_ms = on_workers_ms.saturating_add(split.waiting_ms);

    let mut found = Vec::new();
    let mut report = |kind: &str, text: String| {
        found.push(Bottleneck {
            kind: kind.to_owned(),
            text,
        });
    };

    if staging_ms > split.running_ms && staging_ms >= MIN_LOST_MS {
        if let Some((ms, kind, words)) = phases.into_iter().max_by_key(|phase| phase.0) {
            let share = percent(ms, on_workers_ms);
            report(
                kind,
                format!("{share}% of the time on workers went into {words}"),
            );
        }
        if split.tasks >= MANY_TASKS && split.running_ms / split.tasks < SHORT_TASK_MS {
            let text = "the tasks are shorter than their staging: give each more work, e.g. with `--per-task`";
            report("short_tasks", text.to_owned());
        }
    }

    if split.waiting_ms > on_workers_ms && split.waiting_ms / split.tasks.max(1) >= MIN_WAIT_MS {
        let share = percent(split.waiting_ms, all_ms);
        let text = format!(
            "{share}% of the time went into waiting to start: more workers or a smaller request run more tasks at once, and `millgrid explain` says what a queued job waits for"
        );
        report("waiting", text);
    }

    if split.running_ms >= MIN_LOST_MS {
        let disk = percent(split.disk_wait_ms, split.running_ms);
        if disk >= 50 {
            let text = format!(
                "{disk}% of the run time went into waiting for a disk or a file server: use a local disk with `--scratch` or `--cache`, or more `--mem` if files are read repeatedly"
            );
            report("disk", text);
        }

        // Two busy threads on one CPU wait for just under half of the time.
        let cpu = percent(split.cpu_limit_ms, split.running_ms);
        if cpu >= 40 {
            let text = format!(
                "{cpu}% of the run time went into waiting for the CPU limit: ask for more `--cpus`, or start fewer threads"
            );
            report("cpu_limit", text);
        }

        let contention = percent(contention_ms, split.running_ms);
        if contention >= 40 {
            let text = format!(
                "{contention}% of the run time went into waiting for a CPU: the worker was overloaded, unless `millgrid task usage` shows that bursts of threads were throttled"
            );
            report("cpu_contention", text);
        }
    }
    found
}

fn percent(part: u64, whole: u64) -> u64 {
    part.saturating_mul(100) / whole.max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The job has 100 tasks, each of which runs for a minute before the change.
    fn check(change: fn(&mut TimeSplit), expected: &[&str]) {
        let mut split = TimeSplit {
            tasks: 100,
            running_ms: 6_000_000,
            ..TimeSplit::default()
        };
        change(&mut split);

        let found = bottlenecks(&split, 0);
        let kinds: Vec<&str> = found.iter().map(|one| one.kind.as_str()).collect();
        assert_eq!(kinds, expected, "{split:?}");
    }

    #[test]
    fn only_what_takes_most_of_the_time_is_named() {
        check(|split| split.stage_in_ms = 5_000_000, &[]);
        check(|split| split.stage_in_ms = 7_000_000, &["stage_in"]);
        check(
            |split| (split.image_ms, split.stage_out_ms) = (4_000_000, 3_000_000),
            &["image"],
        );
        check(|split| split.waiting_ms = 7_000_000, &["waiting"]);
        check(|split| split.disk_wait_ms = 4_000_000, &["disk"]);
        check(|split| split.cpu_limit_ms = 4_000_000, &["cpu_limit"]);
        check(
            |split| (split.stage_in_ms, split.running_ms) = (30_000, 900),
            &["stage_in", "short_tasks"],
        );
        check(
            |split| (split.stage_in_ms, split.running_ms) = (3_000, 900),
            &[],
        );
    }

    #[test]
    fn threads_wait_for_the_limit_only_if_the_task_reaches_it() {
        assert_eq!(cpu_limit_ms(1_000, 1_000, 4_000, 1_000), 750);
        assert_eq!(cpu_limit_ms(1_000, 250, 1_000, 250), 750);
        assert_eq!(cpu_limit_ms(1_000, 1_000, 1_000, 1_000), 0);
        assert_eq!(cpu_limit_ms(1_000, 1_000, 4_000, 4_000), 0);
    }

    #[test]
    fn threads_that_get_less_than_the_request_wait_for_an_overloaded_worker() {
        assert_eq!(contention_ms(1_000, 250, 1_000, 1_000), 750);
        assert_eq!(contention_ms(1_000, 1_000, 4_000, 4_000), 750);
        assert_eq!(contention_ms(1_000, 1_000, 4_000, 1_000), 0, "at its limit");
        assert_eq!(contention_ms(1_000, 100, 100, 4_000), 0, "idle");

        let split = TimeSplit {
            running_ms: 60_000,
            ..TimeSplit::default()
        };
        assert_eq!(bottlenecks(&split, 45_000)[0].kind, "cpu_contention");
        assert!(bottlenecks(&split, 15_000).is_empty());
    }
}
