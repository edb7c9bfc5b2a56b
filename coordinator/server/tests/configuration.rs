//! The exact error messages for invalid configurations. The value that is refused shows which source takes precedence.

#![allow(clippy::unwrap_used)]

use std::{fs, process::Command};

const GOOD: &str = "name = 'c1'
data_dir = 'data'
address = 'https://127.0.0.1:7070'
peer_address = '127.0.0.1:7170'
ca = 'ca.pem'
cert = 'c1.pem'
key = 'c1.key'
";

/// Starts the process with a file and a variable, and compares what it says before it ends with 2.
#[track_caller]
fn refused(file: &str, variable: Option<(&str, &str)>, flags: &[&str], expected: &str) {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("c1.toml"), file).unwrap();
    let mut process = Command::new(env!("CARGO_BIN_EXE_millgrid-coordinator"));
    process.current_dir(folder.path()).args(["--config", "c1.toml"]).args(flags);
    process.envs(variable.map(|(key, value)| (format!("MILLGRID_COORDINATOR_{key}"), value)));
    let output = process.output().unwrap();
    let said = String::from_utf8(output.stderr).unwrap();
    assert_eq!((output.status.code(), said.trim_end()), (Some(2), &*format!("millgrid-coordinator: {expected}")));
}

#[test]
fn flags_win_over_the_environment_and_that_over_the_file() {
    let file = format!("listen = 'file'\n{GOOD}");
    let variable = Some(("LISTEN", "variable"));
    refused(&file, None, &[], "`listen`: `file` is no IP:PORT; write it as 127.0.0.1:7070");
    refused(&file, variable, &[], "`listen`: `variable` is no IP:PORT; write it as 127.0.0.1:7070");
    refused(&file, variable, &["--listen", "flag"], "`listen`: `flag` is no IP:PORT; write it as 127.0.0.1:7070");
    // A flag takes precedence even if its value is the default.
    let flags = ["--listen", "127.0.0.1:7070", "--log-format", "xml"];
    refused(&file, variable, &flags, "`log_format`: `xml` can't be used; write `text` or `json`");
}

#[test]
fn several_values_are_a_list_or_a_text_with_commas() {
    let expected = "`join`: `http://b:2` can't be used; write it as https://HOST:PORT";
    refused(&format!("{GOOD}join = 'https://a:1, http://b:2'"), None, &[], expected);
    refused(&format!("{GOOD}join = ['https://a:1', 'http://b:2']"), None, &[], expected);
}

#[test]
fn folders_and_their_role_are_checked() {
    let around = ["--grid-prefix", "s3://b/grid/", "--data-read", "s3://b/"];
    let hint = "choose a folder that is neither inside nor around `grid_prefix`";
    refused(GOOD, None, &around, &format!("`data_read`: `s3://b/` can't be used; {hint}"));
    let both = ["--data-read", "s3://b/ref/", "--data-write", "s3://b/{owner}/"];
    let hint = "give each a folder of its own, as in home/{owner}/ and teams/{queue}/";
    refused(GOOD, None, &both, &format!("`data_write`: `s3://b/{{owner}}/` can overlap `s3://b/ref/`; {hint}"));
    let role = "arn:aws:iam::123456789012:role/data";
    let hint = "set `data_read` or `data_write`, too";
    refused(GOOD, None, &["--data-role", role], &format!("`data_role`: `{role}` can't be used; {hint}"));
}

#[test]
fn a_mistake_in_the_file_is_told_with_its_line() {
    refused(
        &format!("{GOOD}listen = 7070"),
        Some(("LISTEN", "127.0.0.1:7070")),
        &[],
        "c1.toml: TOML parse error at line 8, column 10
  |
8 | listen = 7070
  |          ^^^^
invalid type: integer `7070`, expected a string",
    );
    refused(
        &format!("{GOOD}[[pool]]\ncpus = 1"),
        None,
        &[],
        "c1.toml: TOML parse error at line 9, column 1
  |
9 | cpus = 1
  | ^^^^
unknown field `cpus`, expected one of `name`, `cpu_milli`, `memory_mib`, `gpus`, `scratch_gib`",
    );
}

#[test]
fn a_mistake_elsewhere_is_told_with_its_key() {
    refused(
        GOOD,
        Some(("NAM", "c1")),
        &[],
        "unknown key `nam` in the environment variable MILLGRID_COORDINATOR_NAM; known are name, data_dir, listen, \
         peer_listen, http_listen, health_listen, proxy_subnets, \
         address, peer_address, join, bootstrap, replace_after, stop_pause, zone, ca, \
         cert, key, issuer_cert, issuer_key, certificate_life, oidc_issuer, oidc_alias, oidc_client_id, oidc_audience, \
         oidc_groups_claim, oidc_algorithms, aws_region, aws_sts_endpoint, aws_accounts, aws_role, data_read, data_write, data_role, election, grid_prefix, backup_interval, s3_endpoint, pool, fleet_command, max_connections, snapshot_commands, snapshot_mib, log_entries_kept, history_pause, \
         event_bus, event_endpoint, trace_endpoint, cloudwatch_grid, newest_rules, log, log_format",
    );
    let many = "`snapshot_mib`: invalid type: found string \"many\", expected u64";
    refused(GOOD, Some(("SNAPSHOT_MIB", "many")), &[], many);
    refused(
        &GOOD.replace("ca =", "#"),
        None,
        &["--listen", "here"],
        "`ca` is missing; set it in the file, as MILLGRID_COORDINATOR_CA or with --ca",
    );
}
