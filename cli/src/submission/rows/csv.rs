//! `--each-csv`: a table with a header. Every value is text, as the file has it.

use std::io::Read;

use csv::StringRecord;
use proto::v1::JobSpec;

use super::{ReadSummary, Writer};
use crate::{
    failure::Failure,
    local::sheet::{FormatOptions, Origin, Sheet},
    submission::placeholders,
};

pub(super) fn read(
    origin: Origin,
    content: Box<dyn Read>,
    form: FormatOptions,
    spec: &JobSpec,
    writer: &mut Writer<'_>,
) -> Result<ReadSummary, Failure> {
    let used = placeholders::used(spec).filter(|name| !placeholders::built_in(spec).contains(name));
    let mut wanted: Vec<&str> = used
        .map(|name| name.strip_prefix("row.").unwrap_or(name))
        .collect();
    wanted.sort_unstable();
    wanted.dedup();
    let mut sheet = Sheet::open(origin.clone(), content, form, &wanted)?;
    let columns: Vec<String> = sheet.columns.iter().flatten().cloned().collect();
    placeholders::check(spec, &super::names_of(&columns))?;
    let mut record = StringRecord::new();
    let mut row = Vec::new();
    while let Some(line) = sheet.next(&mut record)? {
        writer.add(object(&sheet.columns, &record, &mut row), || {
            format!("{}:{line}", origin.name)
        })?;
    }
    Ok(ReadSummary {
        columns,
        notes: sheet.into_notes(),
    })
}

/// The record as a JSON object of texts, written into `buffer`. A field whose column has no name is left out.
fn object<'b>(
    columns: &[Option<String>],
    record: &StringRecord,
    buffer: &'b mut Vec<u8>,
) -> &'b str {
    buffer.clear();
    let members = columns
        .iter()
        .zip(record)
        .filter_map(|(name, field)| Some((name.as_ref()?, field)));
    let mut json = serde_json::Serializer::new(&mut *buffer);
    serde::Serializer::collect_map(&mut json, members).expect("texts can be written to memory");
    str::from_utf8(buffer).expect("JSON is UTF-8")
}
