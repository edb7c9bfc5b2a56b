//! Runs Rust's test programs and reads their output.
//!
//! libtest can't skip a test at run time. A test that lacks a tool or a privilege prints a line that starts with `SKIPPED` and
//! returns; `--show-output` makes that line visible here.

use std::process::Command;

use super::{
    StepContext, Tally,
    build::TestProgram,
    soak_list::{Part, SOAK_LIST, SoakList},
    step_context::Report,
    times::TestTime,
};
use crate::process;

/// Runs one part of a program's tests with `command`, which must have no filter. `log` names the output's file.
pub fn run(
    context: &StepContext,
    log: &str,
    program: &TestProgram,
    part: Part,
    command: &mut Command,
) -> anyhow::Result<Tally> {
    let program_name = &program.target.name;
    let soak_list = SoakList::read(context.workspace, &program.target)?;
    let listing = process::output(program.command(None).arg("--list"), context.interrupt)?;
    let mut tests = Vec::from_iter(
        listing
            .lines()
            .filter_map(|line| line.strip_suffix(": test")),
    );

    let mut tally = Tally::EMPTY;
    for test in soak_list.unknown(&tests) {
        context.say(format!(
            "`{program_name}` has no test `{test}`; correct its line in {SOAK_LIST}"
        ));
        tally += Tally::FAILED;
    }

    // A program without any test is still run, which reports it.
    let has_tests = !tests.is_empty();
    tests.retain(|test| context.selects(test) && soak_list.part_of(test) == part);
    if has_tests && tests.is_empty() {
        return Ok(tally);
    }

    command.arg("--exact").args(tests);
    tally += context.tests(log, command, |output, has_succeeded| {
        let mut report = read(output, has_succeeded);
        for time in &mut report.times {
            time.name = format!("{program_name} {}", time.name);
        }
        report
    })?;
    Ok(tally)
}

/// Where a line stands. `--show-output` prints the heading `successes:` twice: above the outputs, and above the names.
enum Section {
    Other,
    Outputs,
    Names,
}

/// Adds up the results of all test programs in `output`.
pub fn read(output: &str, has_succeeded: bool) -> Report {
    let mut skipped = Vec::new();
    let mut rest = String::new();
    let mut section = Section::Other;
    let mut test = None;
    for line in output.lines() {
        match (&section, line) {
            (Section::Other, "successes:") => section = Section::Outputs,
            (Section::Other, _) => rest.extend([line, "\n"]),
            (Section::Outputs, "successes:") => section = Section::Names,
            (Section::Outputs, _) => {
                if let Some(name) = line
                    .strip_prefix("---- ")
                    .and_then(|line| line.strip_suffix(" stdout ----"))
                {
                    test = Some(name);
                } else if line.starts_with("SKIPPED") {
                    skipped.extend(test.take().map(|name| format!("{name}: {line}")));
                }
            }
            (Section::Names, "") => section = Section::Other,
            (Section::Names, _) => {}
        }
    }
    let mut tally = count(&rest);
    tally.passed = tally.passed.saturating_sub(skipped.len() as u64);
    tally.skipped = skipped.len() as u64;
    // A test program may have died before it could count.
    tally.failed = tally.failed.max(u64::from(!has_succeeded));
    Report {
        tally,
        skipped,
        times: rest.lines().filter_map(read_time).collect(),
        rest,
    }
}

/// Reads a line such as `test NAME ... ok <1.250s>`.
fn read_time(line: &str) -> Option<TestTime> {
    let (name, outcome) = line.strip_prefix("test ")?.split_once(' ')?;
    let (_, time) = outcome.strip_suffix('>')?.rsplit_once('<')?;
    TestTime::parse(name, time)
}

/// Adds up what libtest prints at the end of each test program.
fn count(output: &str) -> Tally {
    let mut tally = Tally::default();
    for line in output.lines() {
        let Some((_, counts)) = line.split_once("test result: ") else {
            continue;
        };
        for (number, word) in counts
            .split([';', '.'])
            .filter_map(|part| part.trim().split_once(' '))
        {
            let Ok(number) = number.parse::<u64>() else {
                continue;
            };
            match word {
                "passed" => tally.passed += number,
                "failed" => tally.failed += number,
                _ => {}
            }
        }
    }
    tally
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passed_and_failed_tests_have_their_times() {
        let output = "test a::b ... ok <1.250s>\ntest c ... ignored\ntest d ... FAILED <60.000s>\n";
        let report = read(output, false);

        let times = report
            .times
            .iter()
            .map(|time| (time.name.as_str(), time.elapsed.as_millis()));
        assert_eq!(Vec::from_iter(times), [("a::b", 1_250), ("d", 60_000)]);
    }

    #[test]
    fn results_of_all_test_programs_are_added_up() {
        let output = "\
test a ... ok
test result: ok. 12 passed; 0 failed; 0 ignored; 0 measured; 3 filtered out; finished in 0.10s
junk
test result: FAILED. 3 passed; 2 failed; 0 ignored; 0 measured; 0 filtered out; finished in 1.00s
";
        assert_eq!(
            read(output, false).tally,
            Tally {
                passed: 15,
                failed: 2,
                skipped: 0
            }
        );
    }

    #[test]
    fn a_test_that_skips_itself_counts_once_and_not_as_passed() {
        let output = "\
successes:

---- a stdout ----
SKIPPED: it needs root
SKIPPED: it needs tmux

---- b stdout ----
test result: ok. 7 passed; 0 failed; of a child process


successes:
    a
    b

test result: ok. 2 passed; 0 failed; 0 ignored; 0 measured; 0 filtered out; finished in 0.10s
";
        let report = read(output, true);
        assert_eq!(
            report.tally,
            Tally {
                passed: 1,
                failed: 0,
                skipped: 1
            }
        );
        assert_eq!(report.skipped, ["a: SKIPPED: it needs root"]);
        assert_eq!(report.rest.lines().count(), 1);
    }
}
