//! The rows of a sweep: one JSON value a line, in chunks that no row spans.
//!
//! Rows are read, checked and written one by one, so that a million of them need no more memory than one.

mod crossed;
mod csv;
mod jsonl;
mod lines;
pub mod source;

use std::{
    collections::BTreeSet,
    fs::File,
    io::{self, BufRead, Read},
    path::Path,
};

use proto::{
    ranges::MAX_ARRAY_TASKS,
    v1::{Blob, IndexRange, JobSpec, Rows, TaskArray},
};

use self::source::Source;
use super::{
    chunks::{CHUNK_BYTES, Chunks},
    placeholders,
};
use crate::failure::Failure;

/// Chunks of one job: 1 GiB.
const MAX_CHUNKS: usize = proto::limits::BLOBS_OF_A_JOB;
/// The number of rows that are kept for the preview of `--plan`.
const FIRST: usize = 3;

/// The result of reading a job's rows.
#[derive(Debug, Default)]
pub struct Table {
    /// The array, which refers to the chunks that hold the rows.
    pub array: TaskArray,
    /// The first rows, as JSON.
    pub first: Vec<String>,
    /// Notes for the submitter.
    pub notes: Vec<String>,
}

/// Reads all rows. Each row must have a value for every placeholder of `spec` that is not built in.
pub fn read(source: &Source, spec: &JobSpec, chunks: &mut Chunks) -> Result<Table, Failure> {
    let mut writer = Writer::new(source.option(), chunks);
    let (names, notes) = match source {
        Source::Lines(file) => lines::read(&mut Input::open("each-line", file)?, spec, &mut writer)?,
        Source::Csv(file) => csv::read(Input::open("each-csv", file)?, spec, &mut writer)?,
        Source::Jsonl(file) => jsonl::read(&mut Input::open("each-jsonl", file)?, spec, &mut writer)?,
        Source::Sweep { axes, zip } => crossed::read(axes, *zip, spec, &mut writer)?,
        Source::Former(_) => return Ok(Table::default()),
    };
    // A table may have thousands of columns, and a job has room for few names.
    let used: BTreeSet<&str> = placeholders::used(spec).collect();
    let names = names.into_iter().filter(|name| used.contains(name.as_str())).collect();
    Ok(Table { notes, ..writer.end(names)? })
}

/// The result of a row reader: the placeholders that the rows define, and notes for the submitter.
type Found = (Vec<String>, Vec<String>);

/// Joins rows to chunks.
struct Writer<'a> {
    /// The option's name, for messages.
    option: &'static str,
    chunks: &'a mut Chunks,
    chunk: Vec<u8>,
    rows: u32,
    total: u64,
    blob: Blob,
    rows_in_chunk: Vec<u32>,
    first: Vec<String>,
}

impl<'a> Writer<'a> {
    fn new(option: &'static str, chunks: &'a mut Chunks) -> Self {
        let chunk = Vec::with_capacity(CHUNK_BYTES);
        let (blob, rows_in_chunk, first) = (Blob::default(), Vec::new(), Vec::new());
        Self { option, chunks, chunk, rows: 0, total: 0, blob, rows_in_chunk, first }
    }

    /// Adds a row, which is JSON without a newline. `place` names it in a message.
    fn add(&mut self, row: &str, place: impl FnOnce() -> String) -> Result<(), Failure> {
        if row.len() >= CHUNK_BYTES {
            return Err(too_long(self.option, &place()));
        }
        if self.chunk.len() + row.len() + 1 > CHUNK_BYTES {
            self.flush()?;
        }
        if self.first.len() < FIRST {
            self.first.push(row.to_owned());
        }
        self.chunk.extend_from_slice(row.as_bytes());
        self.chunk.push(b'\n');
        self.rows += 1;
        self.total += 1;
        if self.total > MAX_ARRAY_TASKS {
            return Err(Failure::usage(self.option, format!("more than {MAX_ARRAY_TASKS} rows"))
                .hint("split them into several jobs"));
        }
        Ok(())
    }

    fn flush(&mut self) -> Result<(), Failure> {
        if self.rows_in_chunk.len() == MAX_CHUNKS {
            return Err(Failure::usage(self.option, "the rows have more than 1 GiB")
                .hint("split them into several jobs, or leave out what no task needs"));
        }
        self.blob.chunk_hashes.push(self.chunks.add(&self.chunk)?);
        self.blob.size += self.chunk.len() as u64;
        self.rows_in_chunk.push(std::mem::take(&mut self.rows));
        self.chunk.clear();
        Ok(())
    }

    fn end(mut self, placeholders: Vec<String>) -> Result<Table, Failure> {
        if self.total == 0 {
            return Err(Failure::usage(self.option, "the array is empty: there is no row").hint("give at least one"));
        }
        self.flush()?;
        let rows = Rows { blob: Some(self.blob), rows_in_chunk: self.rows_in_chunk, placeholders };
        let ranges = vec![IndexRange { first: 0, last: self.total - 1, step: 1 }];
        Ok(Table { array: TaskArray { ranges, rows: Some(rows) }, first: self.first, notes: Vec::new() })
    }
}

/// A file of the submitter's, or stdin.
struct Input {
    option: &'static str,
    name: String,
    content: Box<dyn BufRead>,
    /// The number of the last line that was read, from 1.
    line: u64,
}

impl Input {
    fn open(option: &'static str, file: &Path) -> Result<Self, Failure> {
        let unreadable = |error: &io::Error| Failure::file(&format!("read --{option}"), file, error).of_option(option);
        let (name, content): (String, Box<dyn Read>) = if file == Path::new("-") {
            ("stdin".to_owned(), Box::new(io::stdin()))
        } else {
            let content = File::open(file).map_err(|error| unreadable(&error))?;
            if content.metadata().is_ok_and(|metadata| metadata.is_dir()) {
                return Err(Failure::usage(option, format!("`{}` is a directory", file.display()))
                    .hint("name a file; for a task per file in it: `ls DIR | millgrid submit --each-line - ...`"));
            }
            (file.display().to_string(), Box::new(content))
        };
        let mut content = io::BufReader::with_capacity(CHUNK_BYTES, content);
        let begin = content.fill_buf().map_err(|error| unreadable(&error))?;
        if begin.starts_with(b"\xff\xfe") || begin.starts_with(b"\xfe\xff") {
            return Err(not_utf8(option, &name, "it is UTF-16 text"));
        }
        // A UTF-8 byte order mark is no part of the first row.
        let mark = if begin.starts_with(b"\xef\xbb\xbf") { 3 } else { 0 };
        content.consume(mark);
        Ok(Self { option, name, content: Box::new(content), line: 0 })
    }

    /// The next line without its end; `None` behind the last.
    fn next_line<'b>(&mut self, buffer: &'b mut Vec<u8>) -> Result<Option<&'b str>, Failure> {
        buffer.clear();
        self.line += 1;
        let mut bounded = self.content.by_ref().take(CHUNK_BYTES as u64 + 2);
        let length = bounded.read_until(b'\n', buffer).map_err(|error| self.unreadable(&error))?;
        if length == 0 {
            return Ok(None);
        }
        let buffer: &'b [u8] = buffer;
        let line = buffer.strip_suffix(b"\n").map_or(buffer, |line| line.strip_suffix(b"\r").unwrap_or(line));
        if line.len() > CHUNK_BYTES {
            return Err(too_long(self.option, &self.place()));
        }
        match std::str::from_utf8(line) {
            Ok(line) => Ok(Some(line)),
            Err(error) => {
                let column = String::from_utf8_lossy(&line[..error.valid_up_to()]).chars().count() + 1;
                Err(not_utf8(self.option, &format!("{}:{column}", self.place()), "it is not UTF-8 text"))
            }
        }
    }

    /// `FILE:LINE`.
    fn place(&self) -> String {
        format!("{}:{}", self.name, self.line)
    }

    fn unreadable(&self, error: &io::Error) -> Failure {
        Failure::file(&format!("read --{}", self.option), Path::new(&self.name), error).of_option(self.option)
    }
}

fn too_long(option: &str, place: &str) -> Failure {
    Failure::usage(option, format!("{place} has more than 256 KiB"))
        .hint("stage large inputs with `--in`, and give their names")
}

fn not_utf8(option: &str, place: &str, what: &str) -> Failure {
    Failure::usage(option, format!("{place}: {what}"))
        .hint("save it as UTF-8: in Excel as `CSV UTF-8`, elsewhere with `iconv -f latin1 -t utf8 OLD > NEW`")
}

/// The placeholder names of a column; none if its name is not valid in braces.
fn names_of(column: &str) -> Vec<String> {
    let can_stand = |name: &String| proto::template::placeholders(&format!("{{{name}}}")) == [name.as_str()];
    [format!("row.{column}"), column.to_owned()].into_iter().filter(can_stand).collect()
}

/// Warns of columns that the job names in braces, but whose names are not valid placeholders.
fn remark<'c>(spec: &JobSpec, columns: impl Iterator<Item = &'c str>) -> Vec<String> {
    let unusable = columns.filter(|column| !column.is_empty() && names_of(column).is_empty());
    let meant = unusable.filter(|column| {
        let forms = [format!("{{{column}}}"), format!("{{row.{column}}}")];
        placeholders::texts(spec).any(|(_, text)| forms.iter().any(|form| text.contains(form.as_str())))
    });
    meant
        .map(|column| {
            format!(
                "`{{{column}}}` stays as it is written: names in braces have English letters, digits, `_` and `.`; rename \
                 the column, or read it from MILLGRID_ENTRY"
            )
        })
        .collect()
}

#[cfg(test)]
mod tests;
