//! The exact error messages for invalid configurations. The value that is refused shows which source takes precedence.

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
    process
        .current_dir(folder.path())
        .args(["--config", "c1.toml"])
        .args(flags);
    process.envs(variable.map(|(key, value)| (format!("MILLGRID_COORDINATOR_{key}"), value)));
    let output = process.output().unwrap();
    let said = String::from_utf8(output.stderr).unwrap();
    assert_eq!(
        (output.status.code(), said.trim_end()),
        (Some(2), &*format!("millgrid-coordinator: {expected}"))
    );
}

#[test]
fn flags_win_over_the_environment_and_that_over_the_file() {
    let file = format!("listen = 'file'\n{GOOD}");
    let variable = Some(("LISTEN", "variable"));
    let at = |origin, value| {
        format!(
            "{origin}: invalid `listen`: `{value}` is not an IP:PORT address; write it as 127.0.0.1:7070"
        )
    };
    refused(&file, None, &[], &at("c1.toml:1", "file"));
    refused(
        &file,
        variable,
        &[],
        &at(
            "environment variable MILLGRID_COORDINATOR_LISTEN",
            "variable",
        ),
    );
    refused(
        &file,
        variable,
        &["--listen", "flag"],
        &at("flag --listen", "flag"),
    );
    // A flag takes precedence even if its value is the default.
    let flags = ["--listen", "127.0.0.1:7070", "--log-format", "xml"];
    refused(
        &file,
        variable,
        &flags,
        "flag --log-format: invalid `log_format`: `xml` can't be used; write `text` or `json`",
    );
}

#[test]
fn several_values_are_a_list_or_a_text_with_commas() {
    let expected =
        "c1.toml:8: invalid `join`: `http://b:2` can't be used; write it as https://HOST:PORT";
    refused(
        &format!("{GOOD}join = 'https://a:1, http://b:2'"),
        None,
        &[],
        expected,
    );
    refused(
        &format!("{GOOD}join = ['https://a:1', 'http://b:2']"),
        None,
        &[],
        expected,
    );
}

#[test]
fn folders_and_their_role_are_checked() {
    let around = ["--grid-prefix", "s3://b/grid/", "--data-read", "s3://b/"];
    let hint = "choose a folder that is neither inside nor around `grid_prefix`";
    refused(
        GOOD,
        None,
        &around,
        &format!("flag --data-read: invalid `data_read`: `s3://b/` can't be used; {hint}"),
    );
    let both = [
        "--data-read",
        "s3://b/ref/",
        "--data-write",
        "s3://b/{owner}/",
    ];
    let hint = "give each a separate prefix, as in home/{owner}/ and teams/{queue}/";
    refused(
        GOOD,
        None,
        &both,
        &format!(
            "flag --data-write: invalid `data_write`: `s3://b/{{owner}}/` can overlap `s3://b/ref/`; {hint}"
        ),
    );
    let role = "arn:aws:iam::123456789012:role/data";
    let hint = "set `data_read` or `data_write`, too";
    refused(
        GOOD,
        None,
        &["--data-role", role],
        &format!("flag --data-role: invalid `data_role`: `{role}` can't be used; {hint}"),
    );
}

#[test]
fn a_mistake_in_the_file_is_told_with_its_line() {
    let expected = "c1.toml:8: invalid `listen`: expected a string, found 7070; put the value in double quotes";
    refused(&format!("{GOOD}listen = 7070"), None, &[], expected);
    let expected = "c1.toml:9: unknown key `pool.nmae`; did you mean `name`?";
    refused(&format!("{GOOD}[[pool]]\nnmae = 'a'"), None, &[], expected);
}

#[test]
fn a_mistake_elsewhere_is_told_with_its_key() {
    let expected =
        "environment variable MILLGRID_COORDINATOR_NAM: unknown key `nam`; did you mean `name`?";
    refused(GOOD, Some(("NAM", "c1")), &[], expected);
    let expected = "environment variable MILLGRID_COORDINATOR_SNAPSHOT_MIB: invalid `snapshot_mib`: expected a whole \
                    number of 0 or more, found a string";
    refused(GOOD, Some(("SNAPSHOT_MIB", "many")), &[], expected);
    refused(
        &GOOD.replace("ca =", "#"),
        None,
        &["--listen", "here"],
        "`ca` is missing; set it in the file, as MILLGRID_COORDINATOR_CA or with --ca",
    );
}

#[test]
fn the_memory_is_the_least_of_the_machine_and_its_cgroups() {
    for (cgroup, file, limit, expected) in [
        ("0::/a/b", "a/b/memory.max", "max", 4_096_000),
        ("0::/a/b", "a/b/memory.max", "1000", 1_000),
        ("0::/a/b", "a/memory.high", "1000", 1_000),
        ("0::/a/b", "a/c/memory.max", "1000", 4_096_000),
        (
            "4:memory:/a\n0::/",
            "memory/a/memory.limit_in_bytes",
            "9223372036854771712",
            4_096_000,
        ),
        (
            "4:memory:/docker/a\n0::/",
            "memory/memory.limit_in_bytes",
            "1000",
            1_000,
        ),
    ] {
        let root = tempfile::tempdir().unwrap();
        let file = format!("sys/fs/cgroup/{file}");
        for (path, text) in [
            ("proc/meminfo", "MemTotal:  4000 kB"),
            ("proc/self/cgroup", cgroup),
            (&*file, limit),
        ] {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, format!("{text}\n")).unwrap();
        }
        assert_eq!(
            coordinator::memory::available_below(root.path()),
            Some(expected),
            "{file}"
        );
    }
}
