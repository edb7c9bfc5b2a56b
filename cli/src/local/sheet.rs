//! Reads tables: CSV with any delimiter, or a workbook, with titles, comments and cleared rows.
//!
//! Rows are read one by one. Values are text, and stay as they are written.

mod layout;
mod records;
mod workbook;

use std::{
    collections::BTreeMap,
    io::{BufRead, BufReader, Cursor, Read},
};

use csv::StringRecord;

pub use self::records::Origin;
use self::records::Records;
use crate::{failure::Failure, grammar::Malformed, local::text};

/// Consecutive rows without values: more than a spreadsheet has.
const MAX_SKIPPED: u32 = 2 << 20;
/// The last line that a header may be on.
pub const MAX_HEADER_ROW: u64 = 10_000;

/// The user's options for a table's format. Unset ones are detected.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct FormatOptions {
    /// The character between fields.
    pub delimiter: Option<u8>,
    /// The header's line, from 1.
    pub header_row: Option<u64>,
}

/// The value of `--delimiter`.
pub fn delimiter(text: &str) -> Result<u8, Malformed> {
    match (text, text.as_bytes()) {
        ("tab" | "\\t", _) => Ok(b'\t'),
        ("comma", _) => Ok(b','),
        ("semicolon", _) => Ok(b';'),
        ("space", _) => Ok(b' '),
        (_, [byte]) if !b"\"\r\n".contains(byte) => Ok(*byte),
        _ => Err(Malformed::new("expected `tab`, `comma`, `semicolon`, `space` or one ASCII character")),
    }
}

/// An open table.
pub struct Sheet {
    /// The columns' names. An unnamed column, such as the index that pandas writes, is `None`.
    pub columns: Vec<Option<String>>,
    origin: Origin,
    records: Records,
    header: StringRecord,
    is_section: bool,
    is_before_rows: bool,
    /// The columns in which `0,5` may be a number that is written with a decimal comma.
    doubtful: Vec<usize>,
    /// Notes for the user; the first of each kind.
    notes: BTreeMap<&'static str, String>,
}

impl Sheet {
    /// Opens a table. A column that differs from a `wanted` name only in case, or by a `#` in front, gets that name.
    pub fn open(
        origin: Origin,
        content: Box<dyn Read>,
        mut form: FormatOptions,
        wanted: &[&str],
    ) -> Result<Self, Failure> {
        let unreadable = |error| origin.unreadable(&error);
        let (head, mut content) = text::peek(content).map_err(unreadable)?;
        let mut notes = BTreeMap::new();
        if text::is_workbook(&head) {
            let (csv, note) = workbook::to_csv(&origin, content, wanted)?;
            (content, form.delimiter) = (Box::new(Cursor::new(csv)), Some(b','));
            notes.extend(note.map(|note| ("sheets", note)));
        }
        let above = form.header_row.map_or(0, |row| row - 1);
        let content = text::decode(content).and_then(|content| skip_lines(content, above));
        let (head, content) = content.and_then(text::peek).map_err(unreadable)?;
        let layout = layout::find(&origin, &head, form.delimiter, form.header_row.is_some(), wanted)?;
        let content = skip_lines(content, layout.line - 1).map_err(unreadable)?;
        let mut records = Records::new(origin.clone(), content, layout.delimiter, above + layout.line - 1);
        let mut header = StringRecord::new();
        let Some(line) = records.next(&mut header)? else {
            let below = form.header_row.map(|row| format!(" from line {row} on")).unwrap_or_default();
            return Err(Failure::usage(origin.option, format!("`{}` is empty{below}", origin.name))
                .hint("the first line has the names of the columns, e.g. `sample,fastq`"));
        };
        if layout.has_title {
            let note = format!("{}:{line} is read as the header, and the lines above it are skipped", origin.name);
            notes.insert("title", note);
        }
        let columns = columns(&origin, &records, (line, &header), wanted)?;
        let is_wanted = |name: &String| wanted.is_empty() || wanted.contains(&name.as_str());
        let may_differ = form.delimiter.is_none() && layout.delimiter == b';';
        let doubtful =
            (0..columns.len()).filter(|at| may_differ && columns[*at].as_ref().is_some_and(is_wanted)).collect();
        let is_section = layout.is_section || form.header_row.is_some();
        Ok(Self { columns, origin, records, header, is_section, is_before_rows: true, doubtful, notes })
    }

    /// Reads the next row, and returns the line on which it begins; `None` behind the last.
    pub fn next(&mut self, record: &mut StringRecord) -> Result<Option<u64>, Failure> {
        for _ in 0..MAX_SKIPPED {
            let Some(line) = self.records.next(record)? else { return Ok(None) };
            let width = self.columns.len();
            if self.is_section && width > 1 && layout::section_name(record).is_some() {
                return Ok(None);
            }
            if *record == self.header && width > 1 {
                self.note("header", line, "the header is repeated, and makes no row");
                continue;
            }
            let is_comment =
                layout::is_comment(record) && width > 1 && (record.len() != width || layout::filled(record) == 1);
            if layout::filled(record) > 0 && !is_comment {
                return self.check(line, record).map(|()| Some(line));
            }
        }
        Err(Failure::usage(
            self.origin.option,
            format!("`{}` has over {MAX_SKIPPED} empty rows in a row", self.origin.name),
        )
        .hint("check the program that writes the file"))
    }

    /// The notes for the user.
    pub fn into_notes(self) -> Vec<String> {
        self.notes.into_values().collect()
    }

    /// The part of a hint that names the options of `--each-csv`, which other tables don't have.
    fn option_hint(&self, words: &str) -> String {
        if self.origin.option == "each-csv" { format!("; {words}") } else { String::new() }
    }

    fn note(&mut self, kind: &'static str, line: u64, words: &str) {
        self.notes.entry(kind).or_insert_with(|| format!("{}:{line}: {words}", self.origin.name));
    }

    /// Refuses a row that doesn't fit the header, and remarks on one that may not be meant as data.
    fn check(&mut self, line: u64, record: &StringRecord) -> Result<(), Failure> {
        // A delimiter at the end of only the header, or of only the rows, shifts nothing.
        let width = self.columns.len();
        if record.iter().skip(width).any(|field| !field.is_empty())
            || self.columns.iter().skip(record.len()).any(Option::is_some)
        {
            return Err(self.wrong_length(line, record));
        }
        if let Some(at) = self.doubtful.iter().copied().find(|at| has_decimal_comma(&record[*at])) {
            return Err(self
                .origin
                .wrong(line, &format!("`{}` looks like a number with a decimal comma", &record[at]))
                .excerpt(self.records.marked(line, record, at))
                .hint(format!(
                    "save the table with decimal points{}",
                    self.option_hint("`--delimiter ';'` keeps the values as they are")
                )));
        }
        let is_unit =
            |field: &str| matches!(field, "" | "-") || (field.starts_with(['(', '[']) && field.ends_with([')', ']']));
        let has_units =
            record.iter().all(is_unit) || (record[0].is_empty() && !record.as_slice().contains(char::is_numeric));
        let is_first = std::mem::take(&mut self.is_before_rows);
        if layout::is_comment(record) {
            self.note(
                "comment",
                line,
                "a row that begins with `#` and fills the columns is read as data, not as a comment",
            );
        } else if ["total", "totals", "sum", "grand total"].iter().any(|word| record[0].eq_ignore_ascii_case(word)) {
            self.note("total", line, "this looks like a row of totals, and is read as data");
        } else if is_first && width > 1 && has_units {
            self.note("units", line, "this looks like a row of units, and is read as data");
        }
        if record.iter().any(|field| field.contains(['\u{a0}', '\u{200b}', '\u{202f}', '\u{feff}'])) {
            self.note("invisible", line, "a value has a no-break or zero-width space, which is kept");
        }
        Ok(())
    }

    fn wrong_length(&self, line: u64, record: &StringRecord) -> Failure {
        let (fields, columns) = (record.len(), self.columns.len());
        let count = if fields == 1 { "1 field".to_owned() } else { format!("{fields} fields") };
        let wrong = self.origin.wrong(line, &format!("{count}, but the header has {columns}"));
        let wrong = wrong.excerpt(self.records.marked(line, record, columns));
        let last = line + records::newlines(record);
        if last > line {
            return wrong.hint(format!("the row goes on to line {last}: a quote may be missing in between"));
        }
        wrong.hint(match self.columns.iter().skip(fields).flatten().next() {
            Some(missing) => format!("the field for `{missing}` is missing; an empty field still needs its delimiter"),
            None => {
                let options = self.option_hint("`--header-row` and `--delimiter` override what was detected");
                format!("put double quotes around a field that contains the delimiter{options}")
            }
        })
    }
}

fn skip_lines(content: Box<dyn Read>, count: u64) -> std::io::Result<Box<dyn Read>> {
    let mut content = BufReader::new(content);
    for _ in 0..count {
        content.by_ref().take(text::HEAD_BYTES as u64).skip_until(b'\n')?;
    }
    Ok(Box::new(content))
}

/// The names of a header's columns.
fn columns(
    origin: &Origin,
    records: &Records,
    (line, header): (u64, &StringRecord),
    wanted: &[&str],
) -> Result<Vec<Option<String>>, Failure> {
    let missing: Vec<&str> =
        wanted.iter().copied().filter(|name| !header.iter().any(|field| field.trim() == *name)).collect();
    let mut seen = BTreeMap::new();
    let mut columns = Vec::with_capacity(header.len());
    for (position, name) in header.iter().map(str::trim).enumerate() {
        let meant = missing.iter().find(|meant| layout::is_named(name, meant) && !wanted.contains(&name));
        let name = meant.copied().unwrap_or(name);
        if let Some(first) = seen.insert(name, position + 1).filter(|_| !name.is_empty()) {
            let problem = format!("columns {first} and {} have the same name, `{name}`", position + 1);
            return Err(origin
                .wrong(line, &problem)
                .excerpt(records.marked(line, header, position))
                .hint("rename one of them"));
        }
        columns.push((!name.is_empty()).then(|| name.to_owned()));
    }
    if columns.iter().all(Option::is_none) {
        return Err(origin.wrong(line, "no column has a name").hint("the first line has them, e.g. `sample,fastq`"));
    }
    Ok(columns)
}

/// `0,5`, `-1.234,5` or `1,5E-3`.
fn has_decimal_comma(field: &str) -> bool {
    let digits = field.replace(['.', ' ', '\u{a0}', '\u{202f}'], "");
    digits.contains(',') && digits.replacen(',', ".", 1).parse::<f64>().is_ok() && !digits.ends_with(',')
}

#[cfg(test)]
mod tests;
