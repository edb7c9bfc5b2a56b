//! The one writer of CSV. A spreadsheet that opens its output runs no formula, and a terminal gets no control character.

use std::io::{self, IsTerminal, Write};

use serde_json::Value;

use crate::{failure::Failure, terminal};

/// Writes a record for each row, after the header if one is wanted. Columns are paths such as `tasks.running`.
pub fn write(
    out: impl Write,
    columns: &[&str],
    header: bool,
    rows: &[Value],
) -> Result<(), Failure> {
    write_to(out, io::stdout().is_terminal(), columns, header, rows)
}

/// Like [`write`](fn@write), where `out` need not be stdout.
pub fn write_to(
    out: impl Write,
    on_terminal: bool,
    columns: &[&str],
    header: bool,
    rows: &[Value],
) -> Result<(), Failure> {
    let mut writer = csv::Writer::from_writer(out);
    if header {
        writer
            .write_record(columns.iter().map(|column| text(column, on_terminal)))
            .map_err(failure)?;
    }
    for row in rows {
        writer
            .write_record(columns.iter().map(|column| cell(row, column, on_terminal)))
            .map_err(failure)?;
    }
    Ok(writer.flush()?)
}

/// The value under a key or at a path: empty for null, JSON for anything but a string.
fn cell(row: &Value, path: &str, on_terminal: bool) -> String {
    match row
        .get(path)
        .or_else(|| path.split('.').try_fold(row, |value, key| value.get(key)))
    {
        None | Some(Value::Null) => String::new(),
        Some(Value::String(value)) => text(value, on_terminal),
        Some(other) => terminal::escape_json(other.to_string()),
    }
}

/// Newlines and tabs are data inside a quoted cell, but would forge a record on a terminal.
fn text(value: &str, on_terminal: bool) -> String {
    let cell = client::cell::text(value);
    if on_terminal {
        return terminal::one_line(&cell).into_owned();
    }
    cell
}

fn failure(error: csv::Error) -> Failure {
    match error.into_kind() {
        csv::ErrorKind::Io(error) => error.into(),
        other => Failure::local(format!("can't write CSV: {other:?}")),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn formulas_become_text_and_numbers_stay_numbers() {
        for (value, expected) in [
            (json!("=1+1"), "'=1+1"),
            (json!("+A1"), "'+A1"),
            (json!("-1+1"), "'-1+1"),
            (json!("@SUM(A1)"), "'@SUM(A1)"),
            (json!(" =1"), "' =1"),
            (json!("＝1"), "'＝1"),
            (json!("\tx"), "'\tx"),
            (json!("\rx"), "'\u{fffd}x"),
            (json!("-inf"), "'-inf"),
            (json!("-1.5e3"), "-1.5e3"),
            (json!(-3), "-3"),
            (json!("a=b\nc\x1b"), "a=b\nc\u{fffd}"),
            (json!({"k": "\u{202e}"}), r#"{"k":"\u202e"}"#),
            (json!(null), ""),
        ] {
            assert_eq!(cell(&json!({"a": {"b": value}}), "a.b", false), expected);
        }
        assert_eq!(text("a\nb", true), "a\u{fffd}b");
    }
}
