//! The records of a table from its header on, out of text or a workbook.

use std::{
    collections::BTreeMap,
    io::{self, BufRead, BufReader, Read},
};

use csv::StringRecord;

use super::{
    FormatOptions,
    layout::{self, Layout},
    records::{Origin, ROW_BYTES, Records},
    workbook::{self, Rows},
};
use crate::{failure::Failure, local::text};

pub enum Source {
    Text(Records),
    Workbook(Rows),
}

impl Source {
    /// Finds the table in a file. Its header is the next record.
    pub fn open(
        origin: &Origin,
        content: Box<dyn Read>,
        form: FormatOptions,
        wanted: &[&str],
        notes: &mut BTreeMap<&'static str, String>,
    ) -> Result<(Self, Layout), Failure> {
        let unreadable = |error| origin.unreadable(&error);
        let find = |head: &[u8], delimiter| {
            layout::find(origin, head, delimiter, form.header_row.is_some(), wanted)
        };
        let above = form.header_row.map_or(0, |row| row - 1);
        let (head, content) = text::decode(content)
            .and_then(text::peek)
            .map_err(unreadable)?;
        if text::is_workbook(&head) {
            let (mut rows, note) = workbook::read(origin, content, wanted)?;
            notes.extend(note.map(|note| ("sheets", note)));
            let layout = find(&rows.head(above), Some(b','))?;
            if rows.start_at_header(above + layout.line) {
                let place = format!("{}:{}", origin.name, above + layout.line + 1);
                notes.insert(
                    "merged",
                    format!("{place}: a merged cell of the header reaches into this row, which is read as data"),
                );
            }
            return Ok((Self::Workbook(rows), layout));
        }
        let (head, content) = skip_lines(content, above)
            .and_then(text::peek)
            .map_err(unreadable)?;
        let layout = find(&head, form.delimiter)?;
        let content = skip_lines(content, layout.line - 1).map_err(unreadable)?;
        Ok((
            Self::Text(Records::new(
                origin.clone(),
                content,
                layout.delimiter,
                above + layout.line - 1,
            )),
            layout,
        ))
    }

    /// Reads the next record, and returns its line or its row in the sheet; `None` after the last.
    pub fn next(
        &mut self,
        origin: &Origin,
        record: &mut StringRecord,
    ) -> Result<Option<u64>, Failure> {
        match self {
            Self::Text(records) => records.next(record),
            Self::Workbook(rows) => match rows.next(record, ROW_BYTES as usize) {
                Some(row) if record.as_slice().len() > ROW_BYTES as usize => {
                    Err(origin.long_row(row))
                }
                row => Ok(row),
            },
        }
    }
}

fn skip_lines(content: Box<dyn Read>, count: u64) -> io::Result<Box<dyn Read>> {
    let mut content = BufReader::new(content);
    for _ in 0..count {
        if content
            .by_ref()
            .take(text::HEAD_BYTES as u64 + 1)
            .skip_until(b'\n')?
            > text::HEAD_BYTES
        {
            return Err(io::Error::other(
                "a line above the header has more than 256 KiB",
            ));
        }
    }
    Ok(Box::new(content))
}
