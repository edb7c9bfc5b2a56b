//! `--each-line`: empty lines count, and so do blanks.

use proto::v1::JobSpec;
use serde_json::Value;

use super::{Input, ReadSummary, Writer};
use crate::{failure::Failure, submission::placeholders};

pub(super) fn read(
    input: &mut Input,
    spec: &JobSpec,
    writer: &mut Writer<'_>,
) -> Result<ReadSummary, Failure> {
    let columns = vec!["line".to_owned()];
    placeholders::check(spec, &columns)?;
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
        writer.add(&Value::String(line.to_owned()).to_string(), || {
            input.place()
        })?;
    }
    Ok(ReadSummary {
        columns,
        notes: note.into_iter().collect(),
    })
}
