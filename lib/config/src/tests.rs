//! The messages for mistakes in a file. The worker's tests cover variables, which need a process of their own.
#![allow(clippy::unwrap_used)]

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::{Sources, log::LogFormat};

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Keys {
    data_dir: Option<PathBuf>,
    slots: Option<u32>,
    log: Option<LogFormat>,
    #[serde(deserialize_with = "crate::list::items")]
    join: Option<Vec<String>>,
    #[serde(skip_serializing)]
    pool: Vec<Pool>,
}

#[derive(Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
struct Pool {
    name: String,
}

fn sources(text: &str) -> Result<Sources, crate::ConfigError> {
    Sources::new("MILLGRID_CONFIG_TEST_").with_file(Path::new("etc/a.toml"), text.to_owned())
}

#[test]
fn an_error_names_the_file_the_line_and_the_key() {
    for (text, expected) in [
        (
            "\ndata-dir = 'x'",
            "2: unknown key `data-dir`; did you mean `data_dir`?",
        ),
        (
            "colour = 1",
            "1: unknown key `colour`; --help lists the keys",
        ),
        (
            "slots = 'secret'",
            "1: invalid `slots`: expected a whole number from 0 to 4294967295, found a string",
        ),
        (
            "slots = -1",
            "1: invalid `slots`: expected a whole number from 0 to 4294967295, found -1",
        ),
        (
            "data_dir = 7",
            "1: invalid `data_dir`: expected a string, found 7; put the value in double quotes",
        ),
        (
            "log = 'jsno'",
            "1: invalid `log`: expected `text` or `json`; did you mean `json`?",
        ),
        (
            "log = 1",
            "1: invalid `log`: expected one of the words that --help lists, found 1",
        ),
        (
            "join = 1",
            "1: invalid `join`: expected a list of strings, or one string with commas",
        ),
        (
            "[[pool]]\nname = 'a'\n[[pool]]\nnmae = 'b'",
            "4: unknown key `pool.nmae`; did you mean `name`?",
        ),
        (
            "[[pool]]\nname = 'a'\n[[pool]]",
            "3: missing key `pool.name`",
        ),
        (
            "\n[pool]",
            "2: invalid `pool`: expected a list, found a table",
        ),
    ] {
        let error = sources(text).unwrap().extract::<Keys>().unwrap_err();
        assert_eq!(error.to_string(), format!("etc/a.toml:{expected}"));
    }
    let error = sources("slots = 1\ntoken = 'secret")
        .err()
        .unwrap()
        .to_string();
    assert!(error.starts_with("etc/a.toml:2: invalid TOML: "), "{error}");
    assert!(!error.contains("secret"), "{error}");
}

#[test]
fn flags_override_the_file_and_the_file_overrides_defaults() {
    let flags = Keys {
        slots: Some(2),
        log: Some(LogFormat::Text),
        ..Keys::default()
    };
    let sources = sources("slots = 1\nlog = 'json'\ndata_dir = 'data'\njoin = 'a, b'").unwrap();
    let sources = sources
        .with_flags(&flags, |key| key == "slots")
        .unwrap()
        .with_relative_paths(["data_dir"]);
    let keys: Keys = sources.extract().unwrap();
    assert_eq!(
        (keys.slots, keys.log, keys.data_dir),
        (Some(2), Some(LogFormat::Json), Some("etc/data".into()))
    );
    assert_eq!(
        (keys.join.unwrap(), keys.pool),
        (vec!["a".to_owned(), "b".to_owned()], Vec::new())
    );
    assert_eq!(
        sources.invalid("slots", "too few").to_string(),
        "flag --slots: invalid `slots`: too few"
    );
    assert_eq!(
        sources.invalid("join", "no URL").to_string(),
        "etc/a.toml:4: invalid `join`: no URL"
    );
}

#[test]
fn a_file_without_flags_does_not_refer_to_the_help() {
    let error = |text| {
        crate::from_toml::<Keys>(Path::new("a.toml"), text)
            .unwrap_err()
            .to_string()
    };
    assert_eq!(
        error("\nzone = 1"),
        "a.toml:2: unknown key `zone`; expected `data_dir`, `slots`, `log`, `join` or `pool`"
    );
    assert_eq!(
        error("log = 1"),
        "a.toml:1: invalid `log`: expected a string, found 1"
    );
    assert_eq!(
        crate::from_toml::<Keys>(Path::new("a.toml"), "slots = 2")
            .unwrap()
            .slots,
        Some(2)
    );
}
