//! `--each-line`: empty lines count, and so do blanks.

use cli_base::failure::Failure;
use serde_json::Value;

use super::{Input, Writer};

/// The name of a line's one value.
pub(super) const COLUMN: &str = "line";

/// Adds the lines, and returns notes for the submitter.
pub(super) fn read(input: &mut Input, writer: &mut Writer<'_>) -> Result<Vec<String>, Failure> {
    writer.begin_lines()?;
    let mut buffer = Vec::new();
    let mut note = None;
    while let Some(line) = input.next_line(&mut buffer)? {
        let doubt = match line {
            "" => Some("is empty, and gets a task like any other"),
            _ if line.trim() != line => Some("begins or ends with white space, which is kept"),
            _ if line.starts_with('#') => Some("begins with `#`, and gets a task like any other"),
            _ => None,
        };
        note = note.or_else(|| doubt.map(|doubt| format!("{}: this line {doubt}", input.place())));
        writer.add(&Value::from(line).to_string(), &|| input.place())?;
    }
    Ok(note.into_iter().collect())
}
