//! The exact error messages for invalid configurations. The value that is refused shows which source of settings wins.

use std::{fs, process::Command};

/// Starts the process with a file and a variable, and compares what it says before it ends with 2.
#[track_caller]
fn refused(file: &str, variable: Option<(&str, &str)>, flags: &[&str], expected: &str) {
    let folder = tempfile::tempdir().unwrap();
    let text = format!(
        "endpoints = ['https://127.0.0.1:7070']\nstate_dir = 'state'\ntask_users = 'none'\n{file}"
    );
    fs::write(folder.path().join("w1.toml"), text).unwrap();
    let mut process = Command::new(env!("CARGO_BIN_EXE_millgrid-worker"));
    process
        .current_dir(folder.path())
        .args(["--config", "w1.toml"])
        .args(flags);
    process.envs(variable.map(|(key, value)| (format!("MILLGRID_WORKER_{key}"), value)));
    let output = process.output().unwrap();
    let said = String::from_utf8(output.stderr).unwrap();
    assert_eq!(
        (output.status.code(), said.trim_end()),
        (Some(2), &*format!("millgrid-worker: {expected}"))
    );
}

#[test]
fn flags_win_over_the_environment_and_that_over_the_file() {
    let variable = Some(("CPUS", "-2"));
    let expected = |origin: &str, cpus: &str| {
        format!("{origin}: invalid `cpus`: {cpus} is not between 0.001 and 1000000")
    };
    refused("cpus = -1.0", None, &[], &expected("w1.toml:4", "-1"));
    refused(
        "cpus = -1.0",
        variable,
        &[],
        &expected("environment variable MILLGRID_WORKER_CPUS", "-2"),
    );
    refused(
        "cpus = -1.0",
        variable,
        &["--cpus=-3"],
        &expected("flag --cpus", "-3"),
    );
}

#[test]
fn a_mistake_is_told_with_its_key_and_its_source() {
    let variable = "environment variable MILLGRID_WORKER_";
    let unknown = "unknown key `gpu`; did you mean `gpus`?";
    refused("gpu = 1", None, &[], &format!("w1.toml:4: {unknown}"));
    refused(
        "",
        Some(("GPU", "1")),
        &[],
        &format!("{variable}GPU: {unknown}"),
    );
    let many = "invalid `gpus`: expected a whole number from 0 to 4294967295, found a string";
    refused("\ngpus = 'many'", None, &[], &format!("w1.toml:5: {many}"));
    refused(
        "",
        Some(("GPUS", "many")),
        &[],
        &format!("{variable}GPUS: {many}"),
    );
    let list =
        "w1.toml:4: invalid `input_servers`: expected a list of strings, or one string with commas";
    refused("input_servers = 1", None, &[], list);
    let mode = "w1.toml:4: invalid `sandbox`: expected `auto`, `required` or `off`; did you mean `required`?";
    refused("sandbox = 'require'", None, &[], mode);
    let missing =
        "the key `cert` is missing; set it in the file, with --cert or as MILLGRID_WORKER_CERT";
    refused("", None, &[], missing);
}

#[test]
fn the_settings_of_a_container_are_checked() {
    let check = |file, expected: &str| {
        refused(
            file,
            None,
            &["--container"],
            &format!("w1.toml:4: invalid {expected}"),
        )
    };
    check(
        "stop_grace = '0s'",
        "`stop_grace`: `0s` is not a duration from `1s` to `7days`; write e.g. `2m`",
    );
    check(
        "leave_after = '8d'",
        "`leave_after`: `8d` is not a duration from `10s` to `7days`; write e.g. `2m`",
    );
    let hint = "set it to the content of the CA's file, with its line breaks";
    check(
        "ca_pem = 'ca.pem'\nidentity = 'aws'",
        &format!("`ca_pem`: there is no certificate in it; {hint}"),
    );
    let outside =
        "w1.toml:4: invalid `stop_grace`: it needs `--container`; add that flag, or remove the key";
    refused("stop_grace = '1m'", None, &[], outside);
    let visible = "tasks can read the container's command line; set MILLGRID_WORKER_TOKEN instead";
    refused(
        "",
        None,
        &["--container", "--token=x"],
        &format!("flag --token: invalid `token`: {visible}"),
    );
}
