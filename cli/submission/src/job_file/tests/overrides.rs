//! The ways in which a swept name or a column gets another value.

use cli_base::grammar::{pairs::Variable, sweep};

use super::{read_below, read_text};
use crate::{
    build::PreparedJob,
    options::{ArrayOptions, Options},
};

const SWEEP: &str = "array.sweep = { lr = [0.1, 0.01], seed = '0..1' }";
const FIXED_ROWS: [&str; 2] = [r#"{"lr":0.5,"seed":0}"#, r#"{"lr":0.5,"seed":1}"#];

fn job(text: &str, set: &[(&str, &str)], options: &Options) -> PreparedJob {
    read_below(text, set, options).unwrap().jobs.remove(0)
}

fn with_sweep(axis: &str) -> Options {
    let tasks = ArrayOptions {
        sweep: vec![sweep::axis(axis).unwrap()],
        ..ArrayOptions::default()
    };
    Options {
        tasks,
        ..Options::default()
    }
}

#[test]
fn set_fixes_a_swept_name_and_keeps_its_placeholder() {
    let text =
        format!("name = 'fit-{{lr}}'\n[[job]]\n{SWEEP}\ncommand = ['x', '{{lr}}', '{{seed}}']");
    let job = job(&text, &[("lr", "0.5")], &Options::default());

    assert_eq!(job.first_rows, FIXED_ROWS);
    assert_eq!(job.spec.command, ["x", "{lr}", "{seed}"]);
    assert_eq!(job.spec.name, "fit-0.5");
    assert_eq!(job.notes, [""; 0]);
}

#[test]
fn set_fixes_a_column_of_a_sheet_or_of_an_earlier_job() {
    let text = "[[job]]\narray.csv = 'samples.csv'\ncommand = ['x', '{row.sample}']";
    let of_sheet = job(text, &[("sample", "z")], &Options::default());
    assert_eq!(
        of_sheet.first_rows[1],
        r#"{"sample":"z","fastq":"s3://lab/b.fq"}"#
    );

    let text = "[[job]]\narray.rows_of = 42\ncommand = ['x', '{lr}']";
    let exported = job(text, &[("lr", "0.5")], &Options::default());
    assert_eq!(exported.spec.command, ["x", "{lr}"]);
    assert_eq!(exported.row_options.overrides.fixed[0].value, "0.5");

    let typo = read_text(text, &[("ls", "1")]).unwrap_err().to_string();
    assert!(typo.ends_with("there are `lr`, `seed`"), "{typo}");
}

#[test]
fn a_variable_changes_the_rows_only_if_it_is_set_and_stands_for_the_column() {
    let file = |command: &str| format!("vars.lr = 0.5\n[[job]]\n{SWEEP}\ncommand = [{command}]");

    let hidden = job(&file("'x', '{lr}', '{seed}'"), &[], &Options::default());
    assert_eq!(hidden.spec.command, ["x", "0.5", "{seed}"]);
    assert_eq!(hidden.first_rows[0], r#"{"lr":0.1,"seed":0}"#);
    assert!(
        hidden.notes[0].contains("write `{row.lr}`"),
        "{:?}",
        hidden.notes
    );

    let text = file("'x', '{lr}', '{seed}'");
    let set = job(&text, &[("lr", "0.5")], &Options::default());
    assert_eq!(set.first_rows, FIXED_ROWS);

    let both = job(&file("'x', '{lr}', '{row.lr}'"), &[], &Options::default());
    assert_eq!(both.spec.command, ["x", "0.5", "{row.lr}"]);
    assert_eq!(both.first_rows[0], r#"{"lr":0.1,"seed":0}"#);

    let text = "[[job]]\narray.sweep.lr = '{lr}'\ncommand = ['x', '{row.lr}']";
    let values = job(text, &[("lr", "1,2")], &Options::default());
    assert_eq!(values.first_rows, [r#"{"lr":1}"#, r#"{"lr":2}"#]);
}

#[test]
fn a_sweep_of_the_command_line_overrides_a_variable() {
    let text = "vars.lr = 0.5\n[[job]]\ncommand = ['x', '{lr}']";
    let job = job(text, &[], &with_sweep("lr=1,2"));

    assert_eq!(job.spec.command, ["x", "{lr}"]);
    assert_eq!(job.first_rows, [r#"{"lr":1}"#, r#"{"lr":2}"#]);
}

#[test]
fn a_sweep_of_the_command_line_names_what_it_drops() {
    for array in [SWEEP, "array.rows_of = 42"] {
        let text = format!("[[job]]\n{array}\ncommand = ['x', '{{lr}}']");
        let notes = job(&text, &[], &with_sweep("lr=0.5")).notes;
        assert!(notes[0].contains("drops `seed`; `--set"), "{notes:?}");

        let text = format!("[[job]]\n{array}\ncommand = ['x', '{{seed}}']");
        let failure = read_below(&text, &[], &with_sweep("lr=0.5")).unwrap_err();
        assert!(failure.hint_text().contains("drops `seed`"), "{failure:?}");
    }
}

#[test]
fn env_fixes_the_column_that_only_its_variable_used() {
    let options = Options {
        env: vec![Variable::Given("LR".to_owned(), "0.5".to_owned())],
        ..Options::default()
    };
    let file =
        |command: &str| format!("[[job]]\n{SWEEP}\nenv.LR = '{{lr}}'\ncommand = [{command}]");

    let fixed = job(&file("'x', '{seed}'"), &[], &options);
    assert_eq!(fixed.first_rows[..2], FIXED_ROWS);
    assert_eq!(fixed.first_rows[2], FIXED_ROWS[0], "no task is left out");
    assert_eq!(fixed.spec.env["LR"], "{lr}");

    let split = job(&file("'x', '{seed}', '{lr}'"), &[], &options);
    assert_eq!(split.spec.env["LR"], "0.5");
    assert!(
        split.notes[0].contains("LR no longer comes from `{lr}`"),
        "{:?}",
        split.notes
    );
}
