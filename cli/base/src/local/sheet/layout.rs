//! Finds a table's delimiter and header in the beginning of a file.
//!
//! The columns that the caller wants are the best evidence: the header is the line that names them. Without any, the shape
//! of the lines decides.

use std::{cmp::Reverse, io::Cursor};

use csv::StringRecord;

use super::records::{Origin, Records};
use crate::failure::Failure;

/// The delimiters that are recognized, the most likely first.
const DELIMITERS: [u8; 4] = *b",\t;|";
/// The records in which the header is looked for.
const HEADER_SEARCH_RECORDS: usize = 500;

/// The place and the form of a table.
#[derive(Debug, Clone, Copy)]
pub struct Layout {
    pub delimiter: u8,
    /// The header's line, from 1.
    pub line: u64,
    /// Whether the table is a section of the file, which ends where the next one begins.
    pub is_section: bool,
    /// Whether lines above the header were left out that are neither comments nor other sections.
    pub has_title: bool,
}

/// A record, and the line on which it begins.
type Line = (u64, StringRecord);

/// The layout of the table in `head`. With `is_at_top`, its header is the first line.
pub fn find(
    origin: &Origin,
    head: &[u8],
    delimiter: Option<u8>,
    is_at_top: bool,
    wanted: &[&str],
) -> Result<Layout, Failure> {
    // Excel writes the delimiter into a line of its own.
    let declared = match head.strip_prefix(b"\"").unwrap_or(head) {
        [b's', b'e', b'p', b'=', delimiter, b'"' | b'\n', ..] if !is_at_top => Some(*delimiter),
        _ => None,
    };
    let delimiters = delimiter
        .or(declared)
        .map_or(DELIMITERS.to_vec(), |delimiter| vec![delimiter]);
    let mut ranked = Vec::new();
    for delimiter in delimiters {
        let mut lines = lines(origin, head, delimiter);
        lines.retain(|(line, _)| *line > 1 || declared.is_none());
        let sections = if is_at_top {
            Vec::new()
        } else {
            sections(&lines, wanted)
        };
        let lines = sections.first().map_or(&lines[..], |section| &section[1..]);
        let at = if is_at_top { 0 } else { header(lines, wanted) };
        let Some((line, names)) = lines.get(at) else {
            continue;
        };
        let has_title = lines[..at].iter().any(|(_, record)| !is_comment(record));
        let layout = match sections[..] {
            [one, other, ..] => Err(origin
                .wrong(
                    other[0].0,
                    &format!(
                        "both {} and {} could be the table",
                        &one[0].1[0], &other[0].1[0]
                    ),
                )
                .hint(format!(
                    "choose one with `--header-row {}` or `--header-row {}`",
                    one[1].0, other[1].0
                ))),
            _ => Ok(Layout {
                delimiter,
                line: *line,
                is_section: !sections.is_empty(),
                has_title,
            }),
        };
        let fitting = lines[at + 1..]
            .iter()
            .filter(|(_, record)| record.len() == names.len())
            .count();
        let is_even = names.len() > 1 && 2 * fitting >= lines.len() - at - 1;
        ranked.push((
            Reverse((named(names, wanted), is_even, names.len())),
            layout,
        ));
    }
    let first = Layout {
        delimiter: delimiter.unwrap_or(b','),
        line: 1,
        is_section: false,
        has_title: false,
    };
    ranked
        .into_iter()
        .min_by_key(|(rank, _)| *rank)
        .map_or(Ok(first), |(_, layout)| layout)
}

/// The first records that aren't empty, as far as they can be read.
fn lines(origin: &Origin, head: &[u8], delimiter: u8) -> Vec<Line> {
    let text = String::from_utf8_lossy(head).into_owned();
    let mut records = Records::new(origin.clone(), Box::new(Cursor::new(text)), delimiter, 0);
    let next = || {
        let mut record = StringRecord::new();
        records
            .next(&mut record)
            .ok()
            .flatten()
            .map(|line| (line, record))
    };
    std::iter::from_fn(next)
        .filter(|(_, record)| filled(record) > 0)
        .take(HEADER_SEARCH_RECORDS)
        .collect()
}

/// The sections that may be the table, if the file begins with a section, as Illumina's sample sheets do.
fn sections<'l>(lines: &'l [Line], wanted: &[&str]) -> Vec<&'l [Line]> {
    if lines
        .first()
        .and_then(|(_, record)| section_name(record))
        .is_none()
    {
        return Vec::new();
    }
    let sections = lines.chunk_by(|_, (_, next)| section_name(next).is_none());
    let is_data = |name: &str| name.to_ascii_lowercase().ends_with("data");
    let mut tables: Vec<&[Line]> = sections
        .filter(|lines| lines.len() > 1 && section_name(&lines[0].1).is_some_and(is_data))
        .collect();
    let most = tables.iter().map(|lines| named(&lines[1].1, wanted)).max();
    tables.retain(|lines| Some(named(&lines[1].1, wanted)) == most);
    tables
}

/// The position of the header.
fn header(lines: &[Line], wanted: &[&str]) -> usize {
    // A comment may mention the columns, and yet a header may begin with `#`, as in `#SampleID`.
    let rank = |(at, (_, record)): (usize, &Line)| {
        (named(record, wanted), !is_comment(record), Reverse(at))
    };
    if let Some((1.., _, Reverse(at))) = lines.iter().enumerate().map(rank).max() {
        return at;
    }
    let first = lines
        .iter()
        .position(|(_, record)| !is_comment(record))
        .unwrap_or_default();
    let is_marked_header = |at: &usize| {
        let record = &lines[*at].1;
        record.len() == lines[first].1.len()
            && filled(record) == record.len()
            && !record[0].starts_with("# ")
    };
    if let Some(at) = first.checked_sub(1).filter(is_marked_header) {
        return at;
    }
    // A title is narrower than the table, and a header has a name, not a number, in each of its cells.
    let is_number = |field: &str| field.parse::<f64>().is_ok();
    let width = lines
        .iter()
        .map(|(_, record)| filled(record))
        .max()
        .unwrap_or_default();
    let widest = lines
        .iter()
        .position(|(_, record)| filled(record) == width && !is_comment(record))
        .unwrap_or(first);
    let is_title = |(_, record): &Line| {
        is_comment(record) || (!record[0].is_empty() && filled(record) < width.min(3))
    };
    let is_header = widest + 1 < lines.len() && !lines[widest].1.iter().any(is_number);
    if is_header && lines[..widest].iter().all(is_title) {
        widest
    } else {
        first
    }
}

/// The number of wanted columns that a record names.
fn named(record: &StringRecord, wanted: &[&str]) -> usize {
    wanted
        .iter()
        .filter(|name| record.iter().any(|field| is_named(field, name)))
        .count()
}

/// Whether a header's cell stands for a wanted column.
pub fn is_named(field: &str, name: &str) -> bool {
    field
        .trim_start_matches('#')
        .trim()
        .eq_ignore_ascii_case(name)
}

/// The number of fields that aren't empty.
pub fn filled(record: &StringRecord) -> usize {
    record.iter().filter(|field| !field.is_empty()).count()
}

pub fn is_comment(record: &StringRecord) -> bool {
    record
        .get(0)
        .is_some_and(|field| field.starts_with('#') && !is_error(field))
}

/// Whether a value is what a spreadsheet shows for a formula that failed.
pub fn is_error(field: &str) -> bool {
    matches!(
        field,
        "#N/A"
            | "#REF!"
            | "#DIV/0!"
            | "#VALUE!"
            | "#NAME?"
            | "#NUM!"
            | "#NULL!"
            | "#SPILL!"
            | "#CALC!"
    )
}

/// `Data` for the record `[Data],,`.
pub fn section_name(record: &StringRecord) -> Option<&str> {
    record
        .get(0)?
        .strip_prefix('[')?
        .strip_suffix(']')
        .filter(|_| filled(record) == 1)
}
