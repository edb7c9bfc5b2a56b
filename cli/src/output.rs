//! Results on stdout, in the format that was asked for.

use std::io::{self, IsTerminal, Write};

use serde::Serialize;
use serde_json::Value;

use crate::{colour, failure::Failure, globals::Format, table::Table, terminal, view::Row};

/// The writer of results in the chosen format.
#[derive(Debug, Clone, Copy)]
pub struct Formatter {
    format: Option<Format>,
    /// Whether the wide column `COST` comes second in every table.
    pub cost: bool,
}

impl Formatter {
    /// A formatter for the requested format; a table by default.
    pub fn new(format: Option<Format>) -> Self {
        Self { format, cost: false }
    }

    /// The format that was asked for, if any.
    pub fn asked(self) -> Option<Format> {
        self.format
    }

    /// The format to write.
    pub fn format(self) -> Format {
        self.format.unwrap_or(Format::Table)
    }

    /// Whether stdout is a terminal.
    pub fn on_terminal(self) -> bool {
        io::stdout().is_terminal()
    }

    /// The columns that output has to fit; none for `-o wide`, files and pipes, where nothing is cut.
    pub fn width(self) -> Option<usize> {
        terminal::size().filter(|_| self.format() == Format::Table).map(|size| size.columns)
    }

    /// Writes one object: `screen` for the table formats, serialized for programs.
    pub fn one<T: Serialize>(self, thing: &T, id: &str, screen: impl FnOnce() -> String) -> Result<(), Failure> {
        match self.format() {
            Format::Table | Format::Wide => line(&printable(&screen())),
            Format::Json | Format::Jsonl => line(&json(thing)?),
            Format::Csv => csv_of(&serde_json::to_value(thing).map_err(|error| Failure::local(error.to_string()))?),
            Format::Id => line(&terminal::one_line(id)),
        }
    }

    /// Writes one row: an object in JSON, a list of one in other formats.
    pub fn row<T: Row>(self, row: &T, screen: impl FnOnce() -> String) -> Result<(), Failure> {
        match self.format() {
            Format::Csv => self.rows(std::slice::from_ref(row)),
            _ => self.one(row, &row.id(), screen),
        }
    }

    /// Writes objects that the command line named: in JSON a single one is an object, not a list of one.
    pub fn named<T: Row>(self, rows: &[T]) -> Result<(), Failure> {
        match (self.format(), rows) {
            (Format::Json, [only]) => line(&json(only)?),
            _ => self.rows(rows),
        }
    }

    /// Writes objects that a verb has changed: as [`Self::named`], but only if a format was asked for.
    pub fn changed<T: Row>(self, rows: &[T]) -> Result<(), Failure> {
        if self.asked().is_some() { self.named(rows) } else { Ok(()) }
    }

    /// Writes a list.
    pub fn rows<T: Row>(self, rows: &[T]) -> Result<(), Failure> {
        match self.format() {
            Format::Json => line(&json(&rows)?),
            Format::Table | Format::Wide => line(&self.table(rows).text(self.width(), colour::on_stdout())),
            Format::Jsonl | Format::Csv | Format::Id => Part::new(self).add(rows),
        }
    }

    /// The rows with the columns that were asked for.
    pub fn table<T: Row>(self, rows: &[T]) -> Table {
        let mut columns = T::TABLE.to_vec();
        for &(header, cell) in T::WIDE {
            if self.cost && header == "COST" {
                columns.insert(1, (header, cell));
            } else if self.format() == Format::Wide {
                match columns.iter().position(|(usual, _)| *usual == header) {
                    Some(at) => columns[at] = (header, cell),
                    None => columns.push((header, cell)),
                }
            }
        }
        Table::new(rows, &columns)
    }
}

/// A list that comes page by page. In JSON it is an array, which [`Part::end`] closes.
pub struct Part {
    output: Formatter,
    begun: bool,
    /// The widths of the table's columns so far.
    widths: Vec<usize>,
}

impl Part {
    /// Begins a list, without writing anything yet.
    pub fn new(output: Formatter) -> Self {
        Self { output, begun: false, widths: Vec::new() }
    }

    /// Writes some more rows.
    pub fn add<T: Row>(&mut self, rows: &[T]) -> Result<(), Failure> {
        let mut out = io::BufWriter::with_capacity(64 << 10, io::stdout().lock());
        match self.output.format() {
            Format::Csv => {
                let mut writer = csv::Writer::from_writer(&mut out);
                if !self.begun {
                    writer.write_record(T::CSV.split(' ')).map_err(csv_failure)?;
                }
                for row in rows {
                    let value = serde_json::to_value(row).map_err(|error| Failure::local(error.to_string()))?;
                    writer.write_record(T::CSV.split(' ').map(|column| cell(&value, column))).map_err(csv_failure)?;
                }
                writer.flush()?;
            }
            Format::Id => {
                for row in rows {
                    writeln!(out, "{}", terminal::one_line(&row.id()))?;
                }
            }
            Format::Table | Format::Wide => {
                out.write_all(self.output.table(rows).continued(&mut self.widths).as_bytes())?;
            }
            Format::Json if rows.is_empty() => return Ok(()),
            Format::Json => {
                for row in rows {
                    let before = if std::mem::replace(&mut self.begun, true) { ',' } else { '[' };
                    write!(out, "{before}{}", json(row)?)?;
                }
            }
            Format::Jsonl => {
                for row in rows {
                    writeln!(out, "{}", json(row)?)?;
                }
            }
        }
        self.begun = true;
        out.flush().map_err(Failure::from)
    }

    /// Ends the list.
    pub fn end(self) -> Result<(), Failure> {
        match self.output.format() {
            Format::Json => line(if self.begun { "]" } else { "[]" }),
            _ => Ok(()),
        }
    }

    /// A list for `--watch`, which must be readable before its end.
    pub fn endless(output: Formatter) -> Result<Self, Failure> {
        if output.format() == Format::Json {
            return Err(Failure::usage("watch", "`-o json` is one document, and can't be read while it grows")
                .hint("use `-o jsonl`"));
        }
        Ok(Self::new(output))
    }
}

/// Writes a line to stdout.
pub fn line(text: &str) -> Result<(), Failure> {
    let mut out = io::stdout().lock();
    writeln!(out, "{text}")?;
    out.flush().map_err(Failure::from)
}

fn printable(screen: &str) -> String {
    let mut lines: Vec<_> = screen.lines().map(terminal::one_line).collect();
    if let Some(title) = lines.first_mut().filter(|_| colour::on_stdout()) {
        *title = colour::title(title).into();
    }
    lines.join("\n")
}

fn json<T: Serialize>(thing: &T) -> Result<String, Failure> {
    serde_json::to_string(thing).map_err(|error| Failure::local(format!("can't write JSON: {error}")))
}

/// Writes an object, or a list of objects, with a column for each field of the first.
fn csv_of(value: &Value) -> Result<(), Failure> {
    let rows = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
    let Some(first) = rows.first().and_then(Value::as_object) else { return line(&value.to_string()) };
    let mut writer = csv::Writer::from_writer(io::stdout().lock());
    writer.write_record(first.keys()).map_err(csv_failure)?;
    for row in rows {
        writer.write_record(first.keys().map(|column| cell(row, column))).map_err(csv_failure)?;
    }
    Ok(writer.flush()?)
}

fn csv_failure(error: csv::Error) -> Failure {
    match error.into_kind() {
        csv::ErrorKind::Io(error) => error.into(),
        other => Failure::local(format!("can't write CSV: {other:?}")),
    }
}

/// The value at a path such as `tasks.running`; empty for null.
fn cell(value: &Value, path: &str) -> String {
    let found = path.split('.').try_fold(value, |value, key| value.get(key));
    match found {
        None | Some(Value::Null) => String::new(),
        Some(Value::String(text)) => text.clone(),
        Some(other) => other.to_string(),
    }
}
