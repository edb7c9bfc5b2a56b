//! `--each-jsonl`: a JSON object a line; lines of blanks alone are passed over.

use cli_base::failure::{Failure, excerpt};
use serde_json::Value;

use super::{Input, Writer, columns_of_row};
use crate::overrides::column_of;

/// Bytes of consecutive blank lines in a file for `--each-jsonl`.
const MAX_BLANK_BYTES: usize = 1 << 20;

pub(super) fn read(input: &mut Input, writer: &mut Writer<'_>) -> Result<(), Failure> {
    let mut needed = writer.placeholders_of_table();
    needed.retain(|name| writer.fixed_names().all(|fixed| fixed != column_of(name)));
    let mut buffer = Vec::new();
    let mut has_begun = false;
    let mut blank_bytes = 0;
    while let Some(line) = input.next_line(&mut buffer)? {
        let length = line.len() + 1;
        let line = line.trim_ascii();
        blank_bytes = if line.is_empty() {
            blank_bytes + length
        } else {
            0
        };
        if blank_bytes > MAX_BLANK_BYTES {
            let message = format!(
                "{}: more than {} MiB of blank lines in a row",
                input.place(),
                MAX_BLANK_BYTES >> 20
            );
            return Err(Failure::usage("each-jsonl", message)
                .hint("check the program that writes the file"));
        }
        if line.is_empty() {
            continue;
        }
        let marked = |span| excerpt::of(input.line, line, span);
        let at = |problem: String| {
            Failure::usage("each-jsonl", format!("{}{problem}", input.place()))
                .excerpt(marked(0..line.len()))
        };
        let row: Value = line.parse().map_err(|error: serde_json::Error| {
            let text = error.to_string();
            let column = error.column();
            let problem = text
                .split(" at line ")
                .next()
                .unwrap_or_default()
                .to_owned();
            at(format!(":{column}: not JSON: {problem}"))
                .excerpt(marked(column.saturating_sub(1)..column))
                .hint(r#"write an object a line, e.g. `{"lr": 0.1, "seed": 3}`"#)
        })?;
        let Some(keys) = row.as_object() else {
            return Err(at(format!(": {} instead of an object", kind(&row)))
                .hint(r#"write an object a line, e.g. `{"lr": 0.1, "seed": 3}`"#));
        };
        if !has_begun {
            writer.begin(keys.keys().cloned().collect())?;
            has_begun = true;
        }
        let has = |name: &str| {
            name.strip_prefix("row.")
                .is_some_and(|key| keys.contains_key(key))
                || keys.contains_key(name)
        };
        if let Some(missing) = needed.iter().find(|name| !has(name)) {
            let key = missing.strip_prefix("row.").unwrap_or(missing);
            return Err(at(format!(
                ": there is no `{key}`, which `{{{missing}}}` needs"
            ))
            .hint("give it in each line; `null` stands for an empty string"));
        }
        writer.add(line, &|| input.place())?;
    }
    Ok(())
}

/// The keys of the first object; `None` if there is none.
pub(super) fn columns(input: &mut Input) -> Option<Vec<String>> {
    let mut buffer = Vec::new();
    loop {
        let line = input.next_line(&mut buffer).ok()??.trim_ascii();
        if !line.is_empty() {
            return Some(columns_of_row(line));
        }
    }
}

fn kind(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "a boolean",
        Value::Number(_) => "a number",
        Value::String(_) => "a string",
        Value::Array(_) => "a list",
        Value::Object(_) => "an object",
    }
}
