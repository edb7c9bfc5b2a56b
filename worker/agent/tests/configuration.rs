//! The exact error messages for invalid configurations. The value that is refused shows which source of settings wins.

#![allow(clippy::unwrap_used)]

use std::{fs, process::Command};

/// Starts the process with a file and a variable, and compares what it says before it ends with 2.
#[track_caller]
fn refused(file: &str, variable: Option<(&str, &str)>, flags: &[&str], expected: &str) {
    let folder = tempfile::tempdir().unwrap();
    let text = format!("endpoints = ['https://127.0.0.1:7070']\nstate_dir = 'state'\ntask_users = 'none'\n{file}");
    fs::write(folder.path().join("w1.toml"), text).unwrap();
    let mut process = Command::new(env!("CARGO_BIN_EXE_millgrid-worker"));
    process.current_dir(folder.path()).args(["--config", "w1.toml"]).args(flags);
    process.envs(variable.map(|(key, value)| (format!("MILLGRID_WORKER_{key}"), value)));
    let output = process.output().unwrap();
    let said = String::from_utf8(output.stderr).unwrap();
    assert_eq!((output.status.code(), said.trim_end()), (Some(2), &*format!("millgrid-worker: {expected}")));
}

#[test]
fn flags_win_over_the_environment_and_that_over_the_file() {
    let variable = Some(("CPUS", "-2"));
    let expected = |cpus: &str| format!("the value of `cpus` can't be used: {cpus} is not between 0.001 and 1000000");
    refused("cpus = -1.0", None, &[], &expected("-1"));
    refused("cpus = -1.0", variable, &[], &expected("-2"));
    refused("cpus = -1.0", variable, &["--cpus=-3"], &expected("-3"));
}

#[test]
fn a_mistake_is_told_with_its_key_and_its_source() {
    let keys = "`one of `name`, `pool`, `endpoints`, `ca`, `cert`, `key`, `token`, `token_file`, `identity`, \
                `state_dir`, `cpus`, `memory`, `gpus`, `scratch`, `scratch_size`, `task_users`, `sandbox`, `sandbox_network`, \
                `sandbox_writable`, `sandbox_readable`, `task_processes`, `task_log_size`, `image_store_size`, `image_registries`, \
                `task_log_group`, `input_servers`, `secrets_dir`, `labels`, `s3_endpoint`, `s3_region`, `s3_share_credentials`, `log``";
    let unknown = format!("unknown field: found `gpu`, expected {keys} for key");
    refused("gpu = 1", None, &[], &format!("{unknown} \"default.gpu\" in TOML source string"));
    let variables = "in `MILLGRID_WORKER_` environment variable(s)";
    refused("", Some(("GPU", "1")), &[], &format!("{unknown} \"GPU\" {variables}"));
    let many = "invalid type: found string \"many\", expected u32 for key";
    refused("gpus = 'many'", None, &[], &format!("{many} \"default.gpus\" in TOML source string"));
    refused("", Some(("GPUS", "many")), &[], &format!("{many} \"GPUS\" {variables}"));
    let list = "a list, or texts with commas in between for key \"default.input_servers\" in TOML source string";
    refused("input_servers = 1", None, &[], list);
    let missing = "the key `cert` is missing; give it in the file, as --cert or as MILLGRID_WORKER_CERT";
    refused("", None, &[], missing);
}
