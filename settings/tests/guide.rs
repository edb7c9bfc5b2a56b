//! The tables of keys in `docs/grid.md` say what is declared.

#![allow(clippy::unwrap_used)]

use std::{env, fs};

use clap::{Args, Command};

// Two tests would rewrite the same file at the same time.
#[test]
fn the_guide_lists_every_key() {
    check(&settings::coordinator::Keys::augment_args(Command::new("millgrid-coordinator")));
    check(&settings::worker::Keys::augment_args(Command::new("millgrid-worker")));
}

/// Compares a program's table with what the program declares; `UPDATE_GOLDEN=1` rewrites the table.
fn check(declared: &Command) {
    let program = declared.get_name();
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/grid.md");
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
