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
    io::{BufRead, BufReader, Read},
    path::Path,
};

use client::row::Row;
use proto::{
    ranges::MAX_ARRAY_TASKS,
    template,
    v1::{Blob, IndexRange, JobSpec, Rows, TaskArray},
};

use self::source::Source;
use super::{
    chunks::{CHUNK_BYTES, Chunks},
    overwrites::Overwrites,
    placeholders,
};
use crate::{
    failure::Failure,
    local::{sheet::Origin, text},
};

/// Chunks of one job: 1 GiB.
const MAX_CHUNKS: usize = proto::limits::BLOBS_OF_A_JOB;
/// The number of rows that are kept for the preview of `--plan`.
const PREVIEW_ROWS: usize = 3;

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
    let option = source.option();
    let mut writer = Writer::new(option, spec, chunks);
    let ReadSummary { columns, mut notes } = match source {
        Source::Lines(file) => lines::read(&mut Input::open(option, file)?, spec, &mut writer)?,
        Source::Csv(file, form) => {
            let (origin, content) = open(option, file)?;
            csv::read(origin, content, *form, spec, &mut writer)?
        }
        Source::Jsonl(file) => jsonl::read(&mut Input::open(option, file)?, spec, &mut writer)?,
        Source::Sweep { axes, zip } => crossed::read(axes, *zip, spec, &mut writer)?,
        Source::Former(_) => return Ok(Table::default()),
    };
    notes.extend(remark(spec, &columns));
    notes.extend(writer.overwrites.warning());
    // A table may have thousands of columns, and a job has room for few names.
    let used: BTreeSet<&str> = placeholders::used(spec).collect();
    let names = names_of(&columns)
        .into_iter()
        .filter(|name| used.contains(name.as_str()))
        .collect();
    Ok(Table {
        notes,
        ..writer.end(names)?
    })
}

/// The result of a row reader.
#[derive(Default)]
struct ReadSummary {
    /// The names of the rows' values.
    columns: Vec<String>,
    /// Notes for the submitter.
    notes: Vec<String>,
}

/// Joins rows to chunks.
struct Writer<'a> {
    /// The option's name, for messages.
    option: &'static str,
    /// The sources of the job's inputs that depend on the row.
    sources: Vec<&'a str>,
    /// The placeholders that a column of the same name doesn't fill.
    built_in: &'static [&'static str],
    chunks: &'a mut Chunks,
    chunk: Vec<u8>,
    rows: u32,
    total: u64,
    blob: Blob,
    rows_in_chunk: Vec<u32>,
    first: Vec<String>,
    overwrites: Overwrites,
}

impl<'a> Writer<'a> {
    fn new(option: &'static str, spec: &'a JobSpec, chunks: &'a mut Chunks) -> Self {
        let built_in = placeholders::built_in(spec);
        let has_column = |source: &&str| {
            template::placeholders(source)
                .iter()
                .any(|name| !built_in.contains(name))
        };
        let sources = spec
            .inputs
            .iter()
            .map(|input| input.source.as_str())
            .filter(has_column)
            .collect();
        let chunk = Vec::with_capacity(CHUNK_BYTES);
        let blob = Blob::default();
        let rows_in_chunk = Vec::new();
        let first = Vec::new();
        Self {
            option,
            sources,
            built_in,
            chunks,
            chunk,
            rows: 0,
            total: 0,
            blob,
            rows_in_chunk,
            first,
            overwrites: Overwrites::new(spec),
        }
    }

    /// Adds a row, which is JSON without a newline. `place` names it in a message.
    fn add(&mut self, row: &str, place: impl FnOnce() -> String) -> Result<(), Failure> {
        if row.len() >= CHUNK_BYTES {
            return Err(too_long(self.option, &place()));
        }
        if !self.sources.is_empty()
            && let Err(problem) = check_sources(&self.sources, self.built_in, row)
        {
            return Err(Failure::usage(self.option, format!("{}: {problem}", place()))
                .hint("fill in the value, or submit such rows as a job of their own, without this input"));
        }
        if self.chunk.len() + row.len() + 1 > CHUNK_BYTES {
            self.flush()?;
        }
        if self.first.len() < PREVIEW_ROWS {
            self.first.push(row.to_owned());
        }
        self.chunk.extend_from_slice(row.as_bytes());
        self.chunk.push(b'\n');
        self.overwrites.add(self.total, row);
        self.rows += 1;
        self.total += 1;
        if self.total > MAX_ARRAY_TASKS {
            return Err(
                Failure::usage(self.option, format!("more than {MAX_ARRAY_TASKS} rows"))
                    .hint("split them into several jobs"),
            );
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
            return Err(
                Failure::usage(self.option, "the array is empty: there is no row")
                    .hint("give at least one"),
            );
        }
        self.flush()?;
        let rows = Rows {
            blob: Some(self.blob),
            rows_in_chunk: self.rows_in_chunk,
            placeholders,
        };
        let ranges = vec![IndexRange {
            first: 0,
            last: self.total - 1,
            step: 1,
        }];
        Ok(Table {
            array: TaskArray {
                ranges,
                rows: Some(rows),
            },
            first: self.first,
            notes: Vec::new(),
        })
    }
}

/// Refuses a row that leaves the source of an input empty, or cuts it down to a prefix with everything below it.
fn check_sources(sources: &[&str], built_in: &[&str], row: &str) -> Result<(), String> {
    let row = Row::parse(row).unwrap_or_default();
    for source in sources {
        let mut empty = None;
        let filled = template::fill(source, |name| {
            let value = row.get(name).filter(|_| !built_in.contains(&name))?;
            if value.is_empty() {
                empty = Some(name.to_owned());
            }
            Some(value.to_owned())
        });
        if let Some(name) =
            empty.filter(|_| filled.is_empty() || (filled.ends_with('/') && !source.ends_with('/')))
        {
            return Err(format!(
                "`{{{name}}}` is empty, so the input `{source}` names no file"
            ));
        }
    }
    Ok(())
}

/// Opens a file of the submitter's, or stdin.
fn open(option: &'static str, file: &Path) -> Result<(Origin, Box<dyn Read>), Failure> {
    if file.is_dir() {
        return Err(Failure::usage(option, format!("`{}` is a directory", file.display()))
            .hint("name a file; for a task per file in it: `ls DIR | millgrid submit --each-line - ...`"));
    }
    let origin = Origin {
        option,
        name: text::name(file),
    };
    let content = text::open(file).map_err(|error| origin.unreadable(&error))?;
    Ok((origin, content))
}

/// A file that is read line by line.
struct Input {
    origin: Origin,
    content: BufReader<Box<dyn Read>>,
    /// The number of the last line that was read, from 1.
    line: u64,
}

impl Input {
    fn open(option: &'static str, file: &Path) -> Result<Self, Failure> {
        let (origin, content) = open(option, file)?;
        let content = text::decode(content).map_err(|error| origin.unreadable(&error))?;
        Ok(Self {
            origin,
            content: BufReader::with_capacity(CHUNK_BYTES, content),
            line: 0,
        })
    }

    /// The next line without its end; `None` behind the last.
    fn next_line<'b>(&mut self, buffer: &'b mut Vec<u8>) -> Result<Option<&'b str>, Failure> {
        buffer.clear();
        self.line += 1;
        let mut bounded = self.content.by_ref().take(CHUNK_BYTES as u64 + 2);
        let length = bounded
            .read_until(b'\n', buffer)
            .map_err(|error| self.origin.unreadable(&error))?;
        if length == 0 {
            return Ok(None);
        }
        let buffer: &'b [u8] = buffer;
        let line = buffer
            .strip_suffix(b"\n")
            .map_or(buffer, |line| line.strip_suffix(b"\r").unwrap_or(line));
        if line.len() > CHUNK_BYTES {
            return Err(too_long(self.origin.option, &self.place()));
        }
        match std::str::from_utf8(line) {
            Ok(line) => Ok(Some(line)),
            Err(error) => {
                let column = String::from_utf8_lossy(&line[..error.valid_up_to()])
                    .chars()
                    .count()
                    + 1;
                Err(self.origin.not_utf8(&format!("{}:{column}", self.line)))
            }
        }
    }

    /// `FILE:LINE`.
    fn place(&self) -> String {
        format!("{}:{}", self.origin.name, self.line)
    }
}

fn too_long(option: &str, place: &str) -> Failure {
    Failure::usage(option, format!("{place} has more than 256 KiB"))
        .hint("stage large inputs with `--in`, and give their names")
}

/// The placeholders of columns. A column whose name is not valid in braces has none.
fn names_of(columns: &[String]) -> Vec<String> {
    let can_stand =
        |name: &String| template::placeholders(&format!("{{{name}}}")) == [name.as_str()];
    columns
        .iter()
        .flat_map(|column| [format!("row.{column}"), column.clone()])
        .filter(can_stand)
        .collect()
}

/// Warns of columns that the job names in braces, where those braces mean something else.
fn remark(spec: &JobSpec, columns: &[String]) -> Vec<String> {
    let is_written = |form: String| placeholders::texts(spec).any(|(_, text)| text.contains(&form));
    let is_used = |name: &str| placeholders::used(spec).any(|used| used == name);
    let note = |column: &String| {
        if placeholders::built_in(spec).contains(&column.as_str()) {
            return (is_used(column) && !is_used(&format!("row.{column}"))).then(|| {
                format!(
                    "`{{{column}}}` is the built-in placeholder; write `{{row.{column}}}` for the column of this name"
                )
            });
        }
        let is_unusable = !column.is_empty() && names_of(std::slice::from_ref(column)).is_empty();
        (is_unusable && (is_written(format!("{{{column}}}")) || is_written(format!("{{row.{column}}}")))).then(|| {
            format!(
                "`{{{column}}}` stays as it is written: names in braces have English letters, digits, `_` and `.`; rename \
                 the column, or read it from MILLGRID_ENTRY"
            )
        })
    };
    columns.iter().filter_map(note).collect()
}

#[cfg(test)]
mod tests;
