//! The rows of a sheet, one at a time.

use std::ops::Range;

use calamine::Dimensions;
use csv::StringRecord;

use super::{
    Parsed,
    cells::{self, Cells, Doubt, Size},
};
use crate::local::text::HEAD_BYTES;

/// The columns of a sheet in Excel and LibreOffice.
const MAX_COLUMNS: u32 = 16_384;

/// A cursor over the rows of a sheet.
pub struct Rows {
    cells: Cells,
    /// The sheet's columns from the first to the last that has a value.
    columns: Range<u32>,
    height: u32,
    /// The number of rows that were read, which is also the last one's number in the spreadsheet.
    row: u32,
    /// The first block that begins below the rows that were read.
    next_block: usize,
    /// For each column, the block that the last row shows there.
    shown: Vec<Option<usize>>,
}

impl Rows {
    pub(super) fn new(mut cells: Cells) -> Parsed<Self> {
        cells.blocks.sort_by_key(|block| block.area.start);
        let areas = || cells.blocks.iter().map(|block| block.area);
        let left = areas().map(|area| area.start.1).min().unwrap_or_default();
        let end = areas().fold((0, 0), |end, area| {
            (area.end.0.max(end.0), area.end.1.max(end.1))
        });
        Size::default().add(cells::count(Dimensions::new((0, left), end)), 0)?;
        if end.1 >= MAX_COLUMNS {
            return Err(format!("it has more than {MAX_COLUMNS} columns").into());
        }
        let mut merged = Size::default();
        for merge in &mut cells.merges {
            merge.end = (
                merge.end.0.min(end.0).max(merge.start.0),
                merge.end.1.min(end.1).max(merge.start.1),
            );
            let first = cells
                .blocks
                .binary_search_by_key(&merge.start, |block| block.area.start);
            let count = cells::count(*merge);
            let bytes = first.map_or(0, |at| cells.blocks[at].text.len() as u64);
            merged.add(count, count.saturating_mul(bytes))?;
        }
        let columns = left..end.1 + 1;
        Ok(Self {
            cells,
            shown: vec![None; columns.len()],
            columns,
            height: end.0 + 1,
            row: 0,
            next_block: 0,
        })
    }

    /// The beginning of the sheet as CSV with one line for each row, in which the header can be found.
    pub fn head(&mut self, skipped_rows: u64) -> Vec<u8> {
        self.seek(skipped_rows);
        let mut head = String::new();
        while head.len() < HEAD_BYTES && self.advance() {
            for field in self.fields() {
                if !field.is_empty() && head.len() < HEAD_BYTES {
                    head += &format!("\"{}\"", field.replace('"', "\"\"").replace('\n', " "));
                }
                head.push(',');
            }
            head.pop();
            head.push('\n');
        }
        head.into_bytes()
    }

    /// Goes to the header, by its number from 1, and gives each merged cell below it to all the cells that it covers.
    /// Returns whether a merged cell reaches from the header into the rows.
    pub fn start_at_header(&mut self, header: u64) -> bool {
        let mut is_header_tall = false;
        for merge in std::mem::take(&mut self.cells.merges) {
            let Ok(at) = self
                .cells
                .blocks
                .binary_search_by_key(&merge.start, |block| block.area.start)
            else {
                continue;
            };
            // A comment or a section's name across the table must stay the only value in its row.
            let is_banner = merge.start == (merge.end.0, self.columns.start)
                && self
                    .cells
                    .text(&self.cells.blocks[at])
                    .starts_with(['#', '[']);
            if u64::from(merge.start.0) < header {
                is_header_tall |= u64::from(merge.end.0) >= header;
            } else if !is_banner {
                self.cells.blocks[at].area = merge;
            }
        }
        self.seek(header - 1);
        is_header_tall
    }

    /// Reads the next row, and returns its number. The record ends with the field that takes it past `max_bytes`.
    pub fn next(&mut self, record: &mut StringRecord, max_bytes: usize) -> Option<u64> {
        record.clear();
        self.advance().then(|| {
            for field in self.fields() {
                if record.as_slice().len() <= max_bytes {
                    record.push_field(field);
                }
            }
            self.row.into()
        })
    }

    /// Whether the last row is hidden or filtered out.
    pub fn is_hidden(&self) -> bool {
        let hidden = &self.cells.hidden;
        hidden
            .get(hidden.partition_point(|rows| rows.end < self.row))
            .is_some_and(|rows| rows.start < self.row)
    }

    /// The doubts about the last row, each with the position of its field.
    pub fn doubts(&self) -> Vec<(usize, Doubt)> {
        let doubt = |block: usize| {
            self.cells
                .doubts
                .get(&self.cells.blocks[block].area.start)
                .copied()
        };
        self.shown
            .iter()
            .enumerate()
            .filter_map(|(at, block)| Some((at, doubt((*block)?)?)))
            .collect()
    }

    fn fields(&self) -> impl Iterator<Item = &str> {
        self.shown
            .iter()
            .map(|block| block.map_or("", |block| self.cells.text(&self.cells.blocks[block])))
    }

    fn seek(&mut self, skipped_rows: u64) {
        (self.row, self.next_block) = (0, 0);
        self.shown.fill(None);
        while u64::from(self.row) < skipped_rows && self.advance() {}
    }

    fn advance(&mut self) -> bool {
        if self.row == self.height {
            return false;
        }
        let blocks = &self.cells.blocks;
        for shown in &mut self.shown {
            shown.take_if(|block| blocks[*block].area.end.0 < self.row);
        }
        while let Some(block) = blocks
            .get(self.next_block)
            .filter(|block| block.area.start.0 == self.row)
        {
            for column in block.area.start.1..=block.area.end.1 {
                // A merged cell hides the values that it covers.
                self.shown[(column - self.columns.start) as usize].get_or_insert(self.next_block);
            }
            self.next_block += 1;
        }
        self.row += 1;
        true
    }
}
