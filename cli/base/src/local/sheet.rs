//! Reads tables: CSV with any delimiter, or a workbook, with titles, comments and cleared rows.
//!
//! Rows are read one by one. Values are text, and stay as they are written.

mod layout;
mod records;
mod source;
mod workbook;

use std::{collections::BTreeMap, io::Read};

use csv::StringRecord;

pub use self::records::Origin;
use self::{source::Source, workbook::Doubt};
use crate::{failure::Failure, grammar::Malformed};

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
        _ => Err(Malformed::new(
            "expected `tab`, `comma`, `semicolon`, `space` or one ASCII character",
        )),
    }
}

/// An open table.
pub struct Sheet {
    /// The columns' names. An unnamed column, such as the index that pandas writes, is `None`.
    pub columns: Vec<Option<String>>,
    origin: Origin,
    source: Source,
    delimiter: u8,
    /// Whether the user named the delimiter, which accepts values that are ambiguous.
    is_delimiter_given: bool,
    header: StringRecord,
    is_section: bool,
    is_before_rows: bool,
    /// The positions of the columns that the caller uses, in ascending order.
    used: Vec<usize>,
    /// Notes for the user; the first of each kind.
    notes: BTreeMap<&'static str, String>,
}

impl Sheet {
    /// Opens a table. A column that differs from a `wanted` name only in case, or by a `#` in front, gets that name.
    pub fn open(
        origin: Origin,
        content: Box<dyn Read>,
        form: FormatOptions,
        wanted: &[&str],
    ) -> Result<Self, Failure> {
        let mut notes = BTreeMap::new();
        let (mut source, layout) = Source::open(&origin, content, form, wanted, &mut notes)?;
        let mut header = StringRecord::new();
        let Some(line) = source.next(&origin, &mut header)? else {
            let below = form
                .header_row
                .map(|row| format!(" from line {row} on"))
                .unwrap_or_default();
            return Err(Failure::usage(
                origin.option,
                format!("`{}` is empty{below}", origin.name),
            )
            .hint("the first line has the names of the columns, e.g. `sample,fastq`"));
        };
        if layout.has_title {
            let note = format!(
                "{}:{line} is read as the header, and the lines above it are skipped",
                origin.name
            );
            notes.insert("title", note);
        }
        let columns = columns(&origin, layout.delimiter, (line, &header), wanted)?;
        let is_wanted = |name: &String| wanted.is_empty() || wanted.contains(&name.as_str());
        let used = (0..columns.len())
            .filter(|at| columns[*at].as_ref().is_some_and(is_wanted))
            .collect();
        let is_section = layout.is_section || form.header_row.is_some();
        Ok(Self {
            columns,
            origin,
            source,
            delimiter: layout.delimiter,
            is_delimiter_given: form.delimiter.is_some(),
            header,
            is_section,
            is_before_rows: true,
            used,
            notes,
        })
    }

    /// Reads the next row, and returns the line on which it begins; `None` behind the last.
    pub fn next(&mut self, record: &mut StringRecord) -> Result<Option<u64>, Failure> {
        for _ in 0..MAX_SKIPPED {
            let Some(line) = self.source.next(&self.origin, record)? else {
                return Ok(None);
            };
            let width = self.columns.len();
            if self.is_section && width > 1 && layout::section_name(record).is_some() {
                return Ok(None);
            }
            if *record == self.header && width > 1 {
                self.note("header", line, "the header is repeated, and makes no row");
                continue;
            }
            let is_comment = layout::is_comment(record)
                && width > 1
                && (record.len() != width || layout::filled(record) == 1);
            match &self.source {
                Source::Text(_) => self.check_quotes(line, record)?,
                Source::Workbook(_) if is_comment => {}
                Source::Workbook(rows) => self.check_formulas(line, rows.doubts())?,
            }
            if layout::filled(record) > 0 && !is_comment {
                return self.check(line, record).map(|()| Some(line));
            }
        }
        Err(Failure::usage(
            self.origin.option,
            format!(
                "`{}` has over {MAX_SKIPPED} empty rows in a row",
                self.origin.name
            ),
        )
        .hint("check the program that writes the file"))
    }

    /// The notes for the user.
    pub fn into_notes(self) -> Vec<String> {
        self.notes.into_values().collect()
    }

    /// The part of a hint that names the options of `--each-csv`, which other tables don't have.
    fn option_hint(&self, words: &str) -> String {
        if self.origin.option == "each-csv" {
            format!("; {words}")
        } else {
            String::new()
        }
    }

    fn note(&mut self, kind: &'static str, line: u64, words: &str) {
        self.notes
            .entry(kind)
            .or_insert_with(|| format!("{}:{line}: {words}", self.origin.name));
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
        let may_differ = self.delimiter == b';' && !self.is_delimiter_given;
        if let Some(at) = self
            .used
            .iter()
            .copied()
            .find(|at| may_differ && has_decimal_comma(&record[*at]))
        {
            return Err(self
                .origin
                .wrong(
                    line,
                    &format!("`{}` looks like a number with a decimal comma", &record[at]),
                )
                .excerpt(records::marked(self.delimiter, line, record, at))
                .hint(format!(
                    "save the table with decimal points{}",
                    self.option_hint("`--delimiter ';'` keeps the values as they are")
                )));
        }
        let is_unit = |field: &str| {
            matches!(field, "" | "-")
                || (field.starts_with(['(', '[']) && field.ends_with([')', ']']))
        };
        let has_units = record.iter().all(is_unit)
            || (record[0].is_empty() && !record.as_slice().contains(char::is_numeric));
        let is_first = std::mem::take(&mut self.is_before_rows);
        if layout::is_comment(record) {
            self.note(
                "comment",
                line,
                "a row that begins with `#` and fills the columns is read as data, not as a comment",
            );
        } else if ["total", "totals", "sum", "grand total"]
            .iter()
            .any(|word| record[0].eq_ignore_ascii_case(word))
        {
            self.note(
                "total",
                line,
                "this looks like a row of totals, and is read as data",
            );
        } else if is_first && width > 1 && has_units {
            self.note(
                "units",
                line,
                "this looks like a row of units, and is read as data",
            );
        }
        if record
            .iter()
            .any(|field| field.contains(['\u{a0}', '\u{200b}', '\u{202f}', '\u{feff}']))
        {
            self.note(
                "invisible",
                line,
                "a value has a no-break or zero-width space, which is kept",
            );
        }
        if record.as_slice().contains(['\0', '\x1b']) {
            self.note(
                "control",
                line,
                "a value has a NUL or a terminal's escape code, which is kept",
            );
        }
        if let Some(error) = self
            .used
            .iter()
            .map(|at| &record[*at])
            .find(|field| layout::is_error(field))
        {
            self.note(
                "error",
                line,
                &format!("`{error}` is a spreadsheet's error, and is passed on as text"),
            );
        }
        if matches!(&self.source, Source::Workbook(rows) if rows.is_hidden()) {
            let words = "this row is hidden or filtered out, and all such rows are read; to leave them out, copy the others to a new file";
            self.note("hidden", line, words);
        }
        Ok(())
    }

    /// Detects two stray quotes, which make one value of the rows between them. Many programs write tab-separated values
    /// without quoting, and hardly any value has tabs; commas in a value of several lines are common.
    fn check_quotes(&mut self, line: u64, record: &StringRecord) -> Result<(), Failure> {
        let Some(at) = record.iter().position(|field| field.contains('\n')) else {
            return Ok(());
        };
        let delimiter = char::from(self.delimiter).to_string();
        let text = Vec::from_iter(record).join(&delimiter);
        let are_rows = text
            .lines()
            .all(|row| row.is_empty() || row.split(&delimiter).count() == record.len());
        let has_tabs = self.delimiter == b'\t' && record[at].contains('\t');
        let problem = format!(
            "the quotes here and on line {} make one value of the lines between them",
            line + records::newlines(record)
        );
        if are_rows && has_tabs && !self.is_delimiter_given {
            let option = self.option_hint("`--delimiter tab` accepts the value as it is");
            return Err(self.origin.wrong(line, &problem).hint(format!(
                "remove them, or write a value `\"a` as `\"\"\"a\"`{option}"
            )));
        }
        if are_rows || has_tabs {
            self.note("quotes", line, &problem);
        }
        Ok(())
    }

    /// Refuses a formula without a result in a column that is used, and remarks on any other doubt.
    fn check_formulas(&mut self, line: u64, doubts: Vec<(usize, Doubt)>) -> Result<(), Failure> {
        const HINT: &str = "open the workbook in Excel or LibreOffice, recalculate it and save it";
        for (at, doubt) in doubts {
            let Some(name) = &self.columns[at] else {
                continue;
            };
            if doubt == Doubt::Uncalculated && self.used.binary_search(&at).is_ok() {
                return Err(self
                    .origin
                    .wrong(
                        line,
                        &format!("the formula in column `{name}` was never calculated"),
                    )
                    .hint(HINT));
            }
            self.note(
                "formula",
                line,
                &format!("the formula in column `{name}` may never have been calculated; {HINT}"),
            );
        }
        Ok(())
    }

    fn wrong_length(&self, line: u64, record: &StringRecord) -> Failure {
        let fields = record.len();
        let columns = self.columns.len();
        let count = if fields == 1 {
            "1 field".to_owned()
        } else {
            format!("{fields} fields")
        };
        let wrong = self
            .origin
            .wrong(line, &format!("{count}, but the header has {columns}"));
        let wrong = wrong.excerpt(records::marked(self.delimiter, line, record, columns));
        let last = line + records::newlines(record);
        if last > line {
            return wrong.hint(format!(
                "the row goes on to line {last}: a quote may be missing in between"
            ));
        }
        wrong.hint(match self.columns.iter().skip(fields).flatten().next() {
            Some(missing) => format!(
                "the field for `{missing}` is missing; an empty field still needs its delimiter"
            ),
            None => {
                let options =
                    self.option_hint("`--header-row` and `--delimiter` override what was detected");
                format!("put double quotes around a field that contains the delimiter{options}")
            }
        })
    }
}

/// The names of a header's columns.
fn columns(
    origin: &Origin,
    delimiter: u8,
    (line, header): (u64, &StringRecord),
    wanted: &[&str],
) -> Result<Vec<Option<String>>, Failure> {
    let missing: Vec<&str> = wanted
        .iter()
        .copied()
        .filter(|name| !header.iter().any(|field| field.trim() == *name))
        .collect();
    let mut seen = BTreeMap::new();
    let mut columns = Vec::with_capacity(header.len());
    for (position, name) in header.iter().map(str::trim).enumerate() {
        let meant = missing
            .iter()
            .find(|meant| layout::is_named(name, meant) && !wanted.contains(&name));
        let name = meant.copied().unwrap_or(name);
        if let Some(first) = seen.insert(name, position + 1).filter(|_| !name.is_empty()) {
            let problem = format!(
                "columns {first} and {} have the same name, `{name}`",
                position + 1
            );
            return Err(origin
                .wrong(line, &problem)
                .excerpt(records::marked(delimiter, line, header, position))
                .hint("rename one of them"));
        }
        columns.push((!name.is_empty()).then(|| name.to_owned()));
    }
    if columns.iter().all(Option::is_none) {
        return Err(origin
            .wrong(line, "no column has a name")
            .hint("the first line has them, e.g. `sample,fastq`"));
    }
    Ok(columns)
}

/// `0,5`, `-1.234,5` or `1,5E-3`.
fn has_decimal_comma(field: &str) -> bool {
    let digits = field.replace(['.', ' ', '\u{a0}', '\u{202f}'], "");
    digits.contains(',')
        && digits.replacen(',', ".", 1).parse::<f64>().is_ok()
        && !digits.ends_with(',')
}

#[cfg(test)]
mod tests;
