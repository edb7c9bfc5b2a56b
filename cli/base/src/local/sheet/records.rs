//! The records of delimited text (RFC 4180), with their lines. Blanks around a field count only within its quotes.

use std::{
    cell::Cell,
    collections::VecDeque,
    io::{self, Read},
    rc::Rc,
};

use csv::{ErrorKind, ReaderBuilder, StringRecord};

use crate::failure::{Failure, excerpt};

/// A sentinel row appended to the file. After an unclosed quote it becomes part of the last field instead.
const END: &str = "\n\0end\n";
const END_ROW: &str = "\0end";
const READ_AHEAD_BYTES: usize = 64 << 10;
/// The bytes after which a row is given up: its limit of 256 KiB, and what is read ahead.
pub const ROW_BYTES: u64 = 512 << 10;

/// A file's name, and the option that names it.
#[derive(Debug, Clone)]
pub struct Origin {
    /// The option without its dashes.
    pub option: &'static str,
    /// The file's name in messages.
    pub name: String,
}

impl Origin {
    /// An error at a line.
    pub fn wrong(&self, line: u64, problem: &str) -> Failure {
        Failure::usage(self.option, format!("{}:{line}: {problem}", self.name))
    }

    /// The error for a row above the limit.
    pub fn long_row(&self, line: u64) -> Failure {
        self.wrong(line, "a row has more than 256 KiB")
            .hint("check for an unclosed quote; stage large data with `--in`, and put only its name in the row")
    }

    /// An error in reading.
    pub fn unreadable(&self, error: &io::Error) -> Failure {
        Failure::file(
            &format!("read --{}", self.option),
            self.name.as_ref(),
            error,
        )
        .of_option(self.option)
    }

    /// An error for text in another encoding. `place` is a line, and may say more.
    pub fn not_utf8(&self, place: &str) -> Failure {
        Failure::usage(self.option, format!("{}:{place}: it is not UTF-8 text", self.name))
            .hint("save it as UTF-8: in Excel as `CSV UTF-8`, elsewhere with `iconv -f latin1 -t utf8 OLD > NEW`")
    }
}

/// The rows of a file.
pub struct Records {
    origin: Origin,
    reader: csv::Reader<FieldTrimmer>,
    delimiter: u8,
    /// The lines of the file in front of the content.
    lines_before: u64,
    /// The bytes read since the current row began.
    row_bytes: Rc<Cell<u64>>,
}

impl Records {
    pub fn new(origin: Origin, content: Box<dyn Read>, delimiter: u8, lines_before: u64) -> Self {
        let row_bytes = Rc::new(Cell::new(0));
        let content = Box::new(content.chain(END.as_bytes()));
        let ready = VecDeque::new();
        let blanks = Vec::new();
        let fields = FieldTrimmer {
            content,
            delimiter,
            at: FieldPosition::Start,
            ready,
            blanks,
            row_bytes: Rc::clone(&row_bytes),
        };
        let mut builder = ReaderBuilder::new();
        builder
            .has_headers(false)
            .flexible(true)
            .delimiter(delimiter)
            .buffer_capacity(READ_AHEAD_BYTES);
        Self {
            origin,
            reader: builder.from_reader(fields),
            delimiter,
            lines_before,
            row_bytes,
        }
    }

    /// Reads the next record, and returns the line on which it begins; `None` at the end of the file.
    pub fn next(&mut self, record: &mut StringRecord) -> Result<Option<u64>, Failure> {
        self.row_bytes.set(0);
        if !self
            .reader
            .read_record(record)
            .map_err(|error| self.failure(error))?
        {
            return Ok(None);
        }
        let last = record.iter().next_back().unwrap_or_default();
        if last == END_ROW && record.len() == 1 {
            return Ok(None);
        }
        if last.ends_with(END) {
            // The unclosed field contains all newlines up to here.
            let line = self.next_line() - newlines(record);
            return Err(self
                .origin
                .wrong(line, "a quote is opened here and never closed")
                .excerpt(marked(self.delimiter, line, record, record.len() - 1))
                .hint("close it; a quote within a quoted field is written twice, `\"\"`"));
        }
        Ok(Some(self.next_line() - 1 - newlines(record)))
    }

    fn next_line(&self) -> u64 {
        self.lines_before + self.reader.position().line()
    }

    fn failure(&self, error: csv::Error) -> Failure {
        let line = (self.next_line() - 1).max(1);
        match error.into_kind() {
            ErrorKind::Utf8 { err, .. } => self
                .origin
                .not_utf8(&format!("{line}, column {}", err.field() + 1)),
            ErrorKind::Io(error) if error.kind() == io::ErrorKind::FileTooLarge => {
                self.origin.long_row(line)
            }
            ErrorKind::Io(error) => self.origin.unreadable(&error),
            other => self.origin.wrong(line, &format!("{other:?}")),
        }
    }
}

/// A row with a mark under the field at `position`, or behind its end. The row is put together from its fields, since
/// stdin can't be read twice.
pub fn marked(delimiter: u8, line: u64, record: &StringRecord, position: usize) -> Vec<String> {
    let delimiter = char::from(delimiter);
    let quoted = |field: &str| match field.contains([delimiter, '"', '\n']) {
        true => format!("\"{}\"", field.replace('"', "\"\"")),
        false => field.to_owned(),
    };
    let fields: Vec<String> = record.iter().map(quoted).collect();
    let start = fields
        .iter()
        .take(position)
        .map(|field| field.len() + 1)
        .sum();
    let text = fields.join(&delimiter.to_string());
    excerpt::of(
        line,
        &text,
        start..start + fields.get(position).map_or(0, String::len),
    )
}

/// The line breaks within a record's fields.
pub fn newlines(record: &StringRecord) -> u64 {
    record
        .iter()
        .map(|field| field.matches('\n').count() as u64)
        .sum()
}

/// A position within a field.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FieldPosition {
    Start,
    Bare,
    Quoted,
    /// Behind a quote that either closes the field or is the first of two.
    Quote,
}

/// Drops the blanks around fields, which the `csv` crate would keep or trim within quotes too. It also limits the size of
/// a row: an unclosed quote would otherwise swallow the rest of the file.
struct FieldTrimmer {
    content: Box<dyn Read>,
    delimiter: u8,
    at: FieldPosition,
    ready: VecDeque<u8>,
    /// Blanks that are kept only if their field goes on.
    blanks: Vec<u8>,
    row_bytes: Rc<Cell<u64>>,
}

impl FieldTrimmer {
    fn push(&mut self, byte: u8) {
        self.at = match (self.at, byte) {
            (FieldPosition::Quoted, b'"') => FieldPosition::Quote,
            (FieldPosition::Quoted, _) | (FieldPosition::Start | FieldPosition::Quote, b'"') => {
                FieldPosition::Quoted
            }
            _ if byte == self.delimiter || byte == b'\n' => {
                self.blanks.clear();
                FieldPosition::Start
            }
            (FieldPosition::Start, b' ' | b'\t' | b'\r') => return,
            (_, b' ' | b'\t' | b'\r') => {
                self.blanks.push(byte);
                self.at = FieldPosition::Bare;
                return;
            }
            _ => FieldPosition::Bare,
        };
        self.ready.extend(self.blanks.drain(..));
        self.ready.push_back(byte);
    }
}

impl Read for FieldTrimmer {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.ready.is_empty() {
            if self.row_bytes.get() > ROW_BYTES {
                return Err(io::ErrorKind::FileTooLarge.into());
            }
            let length = self.content.read(buffer)?;
            if length == 0 {
                break;
            }
            self.row_bytes.set(self.row_bytes.get() + length as u64);
            buffer[..length].iter().for_each(|byte| self.push(*byte));
        }
        self.ready.read(buffer)
    }
}
