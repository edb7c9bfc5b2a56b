//! `--each-csv`: a table with a header. Every value is text, as the file has it.

use std::io::Read;

use cli_base::{
    failure::Failure,
    local::sheet::{FormatOptions, Origin, Sheet},
};
use csv::StringRecord;

use super::Writer;
use crate::overrides::column_of;

/// Adds the table's rows, and returns notes for the submitter.
pub(super) fn read(
    origin: Origin,
    content: Box<dyn Read>,
    form: FormatOptions,
    writer: &mut Writer<'_>,
) -> Result<Vec<String>, Failure> {
    let used = writer.placeholders_of_table().into_iter().map(column_of);
    let mut wanted: Vec<&str> = used.chain(writer.fixed_names()).collect();
    wanted.sort_unstable();
    wanted.dedup();

    let mut sheet = Sheet::open(origin.clone(), content, form, &wanted)?;
    writer.begin(named_columns(&sheet))?;

    let mut record = StringRecord::new();
    let mut row = Vec::new();
    while let Some(line) = sheet.next(&mut record)? {
        let place = || format!("{}:{line}", origin.name);
        writer.add(object(&sheet.columns, &record, &mut row), &place)?;
    }
    Ok(sheet.into_notes())
}

/// The names in the header; `None` if there is none.
pub(super) fn columns(
    origin: Origin,
    content: Box<dyn Read>,
    form: FormatOptions,
    wanted: &[&str],
) -> Option<Vec<String>> {
    let sheet = Sheet::open(origin, content, form, wanted).ok()?;
    Some(named_columns(&sheet))
}

fn named_columns(sheet: &Sheet) -> Vec<String> {
    sheet.columns.iter().flatten().cloned().collect()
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
