//! The tables of keys in `grid.md`, for the tests of the programs that declare these keys.

#![allow(clippy::unwrap_used)]

use std::{env, fs};

/// Compares a program's table with what the program declares; `UPDATE_GOLDEN=1` rewrites the table.
pub fn check(program: &str, declared: &clap::Command) {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/grid.md");
    let text = fs::read_to_string(path).unwrap();
    let head = format!("| key of `{program}` | what it is | default |\n|---|---|---|\n");
    let (before, rest) = text.split_once(&head).unwrap();
    let (written, after) = rest.split_once("\n\n").unwrap();
    // These flags are no keys of a file.
    let keys = declared.get_arguments().filter(|key| key.get_id() != "config" && key.get_id() != "no_sandbox");
    let rows = keys.map(|key| {
        let default = key.get_default_values().iter().map(|value| format!("`{}`", value.display())).collect::<String>();
        format!("| `{}` | {} | {default} |", key.get_id(), key.get_help().unwrap())
    });
    let table = rows.collect::<Vec<_>>().join("\n");
    if env::var_os("UPDATE_GOLDEN").is_some() {
        fs::write(path, [before, &head, &table, "\n\n", after].concat()).unwrap();
    } else {
        assert_eq!(written, table, "docs/grid.md differs; UPDATE_GOLDEN=1 rewrites it");
    }
}
