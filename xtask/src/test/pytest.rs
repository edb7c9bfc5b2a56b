//! Runs pytest and reads its output.

use std::process::Command;

use super::{StepContext, Tally, step_context::Report, times::TestTime};

/// Runs pytest with `python`, in its working directory, against the built programs.
pub fn run(
    context: &StepContext,
    python: &mut Command,
    arguments: &[&str],
) -> anyhow::Result<Tally> {
    python
        .args([
            "-m",
            "pytest",
            "-p",
            "no:cacheprovider",
            "-rfEs",
            "--color=no",
            "--durations=0",
            "--durations-min=0",
        ])
        .args(arguments);
    python
        .args(context.filter.map(|filter| format!("-k={filter}")))
        .env_remove("PYTEST_ADDOPTS");
    python.env("MILLGRID_PROGRAMS", context.workspace.programs());
    context.tests(context.step, python, read)
}

fn read(output: &str, has_succeeded: bool) -> Report {
    let is_summary = |line: &&str| {
        line.rsplit_once(" in ")
            .is_some_and(|(_, time)| time.starts_with(char::is_numeric))
    };
    let summary = output
        .lines()
        .rfind(is_summary)
        .unwrap_or_default()
        .trim_start_matches(['=', ' ']);
    let mut tally = Tally::EMPTY;
    let mut has_deselected = summary.starts_with("no tests ran");
    for (number, words) in summary.split(", ").filter_map(|part| part.split_once(' ')) {
        let Ok(number) = number.parse::<u64>() else {
            continue;
        };
        match words.split_whitespace().next() {
            Some("passed") => tally.passed += number,
            Some("skipped" | "xfailed") => tally.skipped += number,
            Some("failed" | "error" | "errors") => tally.failed += number,
            Some("deselected") => has_deselected = true,
            _ => {}
        }
    }
    // pytest also fails if a filter selects nothing, but the filter may be meant for another step.
    let has_run_nothing = has_deselected && tally.passed == 0;
    if !has_succeeded && !has_run_nothing {
        tally.failed = tally.failed.max(1);
    }
    let skipped = output
        .lines()
        .filter(|line| line.starts_with("SKIPPED"))
        .map(str::to_owned)
        .collect();
    let rest = output.lines().filter(|line| read_time(line).is_none());
    Report {
        tally,
        skipped,
        times: output.lines().filter_map(read_time).collect(),
        rest: Vec::from_iter(rest).join("\n"),
    }
}

/// Reads a line such as `1.25s call     test_a.py::test_b`.
fn read_time(line: &str) -> Option<TestTime> {
    let (time, rest) = line.split_once(' ')?;
    let name = ["setup ", "call ", "teardown "]
        .into_iter()
        .find_map(|phase| rest.strip_prefix(phase))?;
    TestTime::parse(name.trim_start(), time)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_read_and_do_not_crowd_out_a_failure() {
        let report = read("E  assert 0\n1.25s call     a.py::b[c d]\n", false);

        assert_eq!(report.times[0].name, "a.py::b[c d]");
        assert_eq!(report.times[0].elapsed.as_millis(), 1_250);
        assert_eq!(report.rest, "E  assert 0");
    }

    #[test]
    fn the_last_line_of_pytest_is_counted() {
        let table = [
            ("....\n90 passed in 38.76s\n", true, 90, 0, 0),
            (
                "F\n=== short test summary info ===\n1 failed, 90 passed, 2 skipped in 38.76s\n",
                false,
                90,
                1,
                2,
            ),
            (
                "==== 2 passed, 1 error in 61.00s (0:01:01) ====\n",
                false,
                2,
                1,
                0,
            ),
            (
                "Interrupted\n2 passed, 3 deselected in 1.00s\n",
                false,
                2,
                1,
                0,
            ),
            ("no tests ran in 0.01s\n", false, 0, 0, 0),
            ("7 deselected in 0.01s\n", false, 0, 0, 0),
            (
                "Timeout (0:07:30)!\n  File \"a.py\", line 3 in wait\n",
                false,
                0,
                1,
                0,
            ),
        ];
        for (output, has_succeeded, passed, failed, skipped) in table {
            assert_eq!(
                read(output, has_succeeded).tally,
                Tally {
                    passed,
                    failed,
                    skipped
                },
                "{output}"
            );
        }
    }
}
