//! Rows of CSV files and of lists as JSON.
//!
//! The command line is compiled without optimisation, and so is every generic function that it instantiates. What runs for each
//! byte of a million rows is therefore here, behind functions that are neither generic nor inlined.

#![deny(missing_docs)]

use std::io::Read;

use csv::StringRecord;

/// A reader of any source.
pub type Reader = csv::Reader<Box<dyn Read>>;

/// Reads the next record and returns its last field; `None` at the end.
#[inline(never)]
pub fn read<'r>(reader: &mut Reader, record: &'r mut StringRecord) -> csv::Result<Option<&'r str>> {
    Ok(reader.read_record(record)?.then(|| record.iter().next_back().unwrap_or_default()))
}

/// The record as a JSON object of texts, written into `buffer`. A field whose column has no name is left out.
#[inline(never)]
pub fn object<'b>(columns: &[Option<String>], record: &StringRecord, buffer: &'b mut Vec<u8>) -> &'b str {
    buffer.clear();
    let members = columns.iter().zip(record).filter_map(|(name, field)| Some((name.as_ref()?, field)));
    let mut json = serde_json::Serializer::new(&mut *buffer);
    serde::Serializer::collect_map(&mut json, members).expect("texts can be written to memory");
    str::from_utf8(buffer).expect("JSON is UTF-8")
}

/// Any value as JSON.
#[inline(never)]
pub fn json(value: &dyn erased_serde::Serialize) -> serde_json::Result<String> {
    serde_json::to_string(value)
}
