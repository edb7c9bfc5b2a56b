//! `--each-csv`: RFC 4180 with a header. Every value is text, as the file has it.

use std::{
    cell::Cell,
    collections::BTreeMap,
    io::{self, BufRead, Chain, Read},
    rc::Rc,
};

use csv::{ErrorKind, ReaderBuilder, StringRecord};
use proto::v1::JobSpec;

use super::{Found, Input, Writer, names_of, not_utf8, remark};
use crate::{
    excerpt,
    failure::Failure,
    submission::{chunks::CHUNK_BYTES, placeholders},
};

/// A sentinel row appended to the file. After an unclosed quote it becomes part of the last field instead.
const END: &str = "\n\0end\n";
const END_ROW: &str = "\0end";
const READ_AHEAD_BYTES: usize = 64 << 10;

pub(super) fn read(input: Input, spec: &JobSpec, writer: &mut Writer<'_>) -> Result<Found, Failure> {
    let mut file = Records::new(input)?;
    let mut record = StringRecord::new();
    if !file.next(&mut record)? {
        return Err(Failure::usage("each-csv", format!("`{}` is empty", file.name))
            .hint("the first line has the names of the columns, e.g. `sample,fastq`"));
    }
    let header = Header::new(&file, &record)?;
    let named = || header.columns.iter().flatten().map(String::as_str);
    let names: Vec<String> = named().flat_map(names_of).collect();
    placeholders::check(spec, &names).map_err(|failure| header.separated_otherwise(&file.name, failure))?;
    let notes = remark(spec, named());
    let mut row = Vec::new();
    while file.next(&mut record)? {
        if record.len() != header.columns.len() {
            return Err(header.wrong_length(&file, &record));
        }
        writer.add(header.object(&record, &mut row), || file.place(&record))?;
    }
    Ok((names, notes))
}

struct Header {
    /// The columns' names. An unnamed column, such as the index that pandas writes, is `None` and left out.
    columns: Vec<Option<String>>,
}

impl Header {
    /// The record as a JSON object of texts, written into `buffer`. A field whose column has no name is left out.
    fn object<'b>(&self, record: &StringRecord, buffer: &'b mut Vec<u8>) -> &'b str {
        buffer.clear();
        let members = self.columns.iter().zip(record).filter_map(|(name, field)| Some((name.as_ref()?, field)));
        let mut json = serde_json::Serializer::new(&mut *buffer);
        serde::Serializer::collect_map(&mut json, members).expect("texts can be written to memory");
        str::from_utf8(buffer).expect("JSON is UTF-8")
    }

    fn new(file: &Records, record: &StringRecord) -> Result<Self, Failure> {
        let mut seen = BTreeMap::new();
        let mut columns = Vec::with_capacity(record.len());
        for (position, name) in record.iter().map(str::trim).enumerate() {
            if let Some(first) = seen.insert(name.to_owned(), position + 1).filter(|_| !name.is_empty()) {
                let problem = format!("columns {first} and {} have the same name, `{name}`", position + 1);
                return Err(file
                    .wrong(record, &problem)
                    .excerpt(marked(file.line_of(record), record, position))
                    .hint("rename one of them"));
            }
            columns.push((!name.is_empty()).then(|| name.to_owned()));
        }
        if columns.iter().all(Option::is_none) {
            return Err(file
                .wrong(record, "no column has a name")
                .hint("the first line has them, e.g. `sample,fastq`"));
        }
        Ok(Self { columns })
    }

    fn wrong_length(&self, file: &Records, record: &StringRecord) -> Failure {
        let (fields, columns) = (record.len(), self.columns.len());
        let of = |count: usize| if count == 1 { "1 field".to_owned() } else { format!("{count} fields") };
        let wrong = file.wrong(record, &format!("{}, but the header has {columns}", of(fields)));
        let wrong = wrong.excerpt(marked(file.line_of(record), record, columns));
        let lines = newlines(record);
        if lines > 0 {
            let last = file.line_of(record) + lines;
            return wrong.hint(format!("the row goes on to line {last}: a quote may be missing in between"));
        }
        if fields > columns {
            return wrong.hint("put double quotes around a field that contains commas");
        }
        let missing = self.columns[fields..].iter().flatten().next();
        let missing = missing.map_or("the last column".to_owned(), |column| format!("`{column}`"));
        wrong.hint(format!("the field for {missing} is missing; an empty field still needs its comma"))
    }

    /// Adds a hint to the failure if the table has one column whose name suggests another separator than a comma.
    fn separated_otherwise(&self, name: &str, failure: Failure) -> Failure {
        let [Some(only)] = self.columns.as_slice() else { return failure };
        match only.chars().find(|letter| matches!(letter, ';' | '\t' | '|')) {
            None => failure,
            Some(separator) => failure.hint(format!(
                "the columns of `{name}` are separated by {separator:?}; save it with commas between them"
            )),
        }
    }
}

/// The rows of a file.
struct Records {
    name: String,
    reader: csv::Reader<Box<dyn Read>>,
    begun: Rc<Cell<u64>>,
    /// Whether lines end as those of DOS do: then the newline behind a row is read with the next one.
    dos: bool,
}

impl Records {
    fn new(mut input: Input) -> Result<Self, Failure> {
        let begin =
            input.content.fill_buf().map_err(|error| Failure::file("read --each-csv", input.name.as_ref(), &error))?;
        let dos = begin.iter().position(|byte| *byte == b'\n').is_some_and(|end| begin[..end].ends_with(b"\r"));
        let begun = Rc::new(Cell::new(0));
        let content = Bounded { content: input.content.chain(END.as_bytes()), read: 0, begun: Rc::clone(&begun) };
        let mut builder = ReaderBuilder::new();
        builder.has_headers(false).flexible(true).buffer_capacity(READ_AHEAD_BYTES);
        Ok(Self { name: input.name, reader: builder.from_reader(Box::new(content)), begun, dos })
    }

    /// Reads the next record; returns false at the end of the file.
    fn next(&mut self, record: &mut StringRecord) -> Result<bool, Failure> {
        self.begun.set(self.reader.position().byte());
        if !self.reader.read_record(record).map_err(|error| self.failure(error))? {
            return Ok(false);
        }
        let last = record.iter().next_back().unwrap_or_default();
        let (is_end, is_open) = (last == END_ROW, last.ends_with(END));
        if is_end && record.len() == 1 {
            return Ok(false);
        }
        if is_open {
            // The unclosed field contains all newlines up to here.
            let line = self.reader.position().line() - newlines(record);
            let problem = format!("{}:{line}: a quote is opened here and never closed", self.name);
            return Err(Failure::usage("each-csv", problem)
                .excerpt(marked(line, record, record.len() - 1))
                .hint("close it; a quote within a quoted field is written twice, `\"\"`"));
        }
        Ok(true)
    }

    fn failure(&self, error: csv::Error) -> Failure {
        let none = StringRecord::new();
        match error.into_kind() {
            ErrorKind::Utf8 { err, .. } => {
                let place = format!("{}, column {}", self.place(&none), err.field() + 1);
                not_utf8("each-csv", &place, "it is not UTF-8 text")
            }
            ErrorKind::Io(error) if error.kind() == io::ErrorKind::InvalidData => self
                .wrong(&none, "a row has more than 256 KiB")
                .hint("check for an unclosed quote; stage large data with `--in`, and put only its name in the row"),
            ErrorKind::Io(error) => Failure::file("read --each-csv", self.name.as_ref(), &error),
            other => self.wrong(&none, &format!("{other:?}")),
        }
    }

    /// The line on which the last row that was read begins.
    fn line_of(&self, record: &StringRecord) -> u64 {
        let behind = self.reader.position().line() - newlines(record);
        if self.dos { behind } else { behind.saturating_sub(1).max(1) }
    }

    fn wrong(&self, record: &StringRecord, problem: &str) -> Failure {
        Failure::usage("each-csv", format!("{}: {problem}", self.place(record)))
    }

    fn place(&self, record: &StringRecord) -> String {
        format!("{}:{}", self.name, self.line_of(record))
    }
}

/// A row with a mark under the field at `position`, or behind its end. The row is put together from its fields, since stdin
/// can't be read twice.
fn marked(line: u64, record: &StringRecord, position: usize) -> Vec<String> {
    let quoted = |field: &str| match field.contains([',', '"', '\n']) {
        true => format!("\"{}\"", field.replace('"', "\"\"")),
        false => field.to_owned(),
    };
    let fields: Vec<String> = record.iter().map(quoted).collect();
    let start = fields.iter().take(position).map(|field| field.len() + 1).sum();
    excerpt::of(line, &fields.join(","), start..start + fields.get(position).map_or(0, String::len))
}

fn newlines(record: &StringRecord) -> u64 {
    record.iter().map(|field| field.matches('\n').count() as u64).sum()
}

/// A reader that limits the size of a row: an unclosed quote would otherwise swallow the rest of the file.
struct Bounded {
    content: Chain<Box<dyn BufRead>, &'static [u8]>,
    read: u64,
    /// The offset at which the current row begins.
    begun: Rc<Cell<u64>>,
}

impl Read for Bounded {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.read.saturating_sub(self.begun.get()) > (2 * CHUNK_BYTES) as u64 {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let length = self.content.read(buffer)?;
        self.read += length as u64;
        Ok(length)
    }
}
