//! The content of a sheet. A value that the file has once is in memory once, however many cells show it.

use std::{
    collections::{BTreeMap, HashMap},
    ops::Range,
};

use calamine::{Data, DataRef, Dimensions};

use super::Parsed;
use crate::local::sheet::layout;

/// Cells of the rectangle that a sheet's values span.
const MAX_CELLS: u64 = 20_000_000;
/// Bytes of the values of a sheet, counted for each cell that shows them.
pub const MAX_TEXT_BYTES: u64 = 256 << 20;

/// A row and a column, from 0.
pub type Position = (u32, u32);

/// A reason why a cell's stored value may not be what a spreadsheet program shows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Doubt {
    /// A formula without a result.
    Uncalculated,
    /// A formula whose result may be the placeholder of the library that wrote it.
    Placeholder,
}

/// A rectangle of cells with one value.
pub struct Block {
    pub area: Dimensions,
    /// The place of its value in the sheet's texts.
    pub text: Range<u32>,
}

#[derive(Default)]
pub struct Cells {
    /// The cells that have a value or a doubt.
    pub blocks: Vec<Block>,
    pub merges: Vec<Dimensions>,
    /// The rows that are hidden or filtered out, in ascending order.
    pub hidden: Vec<Range<u32>>,
    pub doubts: BTreeMap<Position, Doubt>,
    texts: String,
    /// The places in `texts` of the workbook's shared strings, by their address.
    shared: HashMap<*const str, Range<u32>>,
    size: Size,
}

impl Cells {
    /// Gives all cells of an area a value.
    pub fn add(&mut self, area: Dimensions, text: &str) -> Parsed<()> {
        let text = self.keep(text);
        self.add_block(Block { area, text })
    }

    pub fn add_value(&mut self, at: Position, value: &DataRef<'_>) -> Parsed<()> {
        let area = Dimensions::new(at, at);
        let DataRef::SharedString(string) = *value else {
            return self.add(area, &text(&value.clone().into()));
        };
        let address = std::ptr::from_ref(string);
        let text = self
            .shared
            .get(&address)
            .cloned()
            .unwrap_or_else(|| self.keep(string));
        self.shared.insert(address, text.clone());
        self.add_block(Block { area, text })
    }

    pub fn text(&self, block: &Block) -> &str {
        &self.texts[block.text.start as usize..block.text.end as usize]
    }

    /// Whether any cell could be the header of this column.
    pub fn names(&self, column: &str) -> bool {
        self.blocks
            .iter()
            .any(|block| layout::is_named(self.text(block), column))
    }

    fn keep(&mut self, text: &str) -> Range<u32> {
        let start = self.texts.len() as u32;
        self.texts.push_str(text.trim());
        start..self.texts.len() as u32
    }

    fn add_block(&mut self, block: Block) -> Parsed<()> {
        if !block.text.is_empty() || self.doubts.contains_key(&block.area.start) {
            let count = count(block.area);
            self.size
                .add(count, count.saturating_mul(block.text.len() as u64))?;
            self.blocks.push(block);
        }
        Ok(())
    }
}

/// A total of cells and their bytes, within the limits.
#[derive(Default)]
pub struct Size {
    cells: u64,
    bytes: u64,
}

impl Size {
    pub fn add(&mut self, cells: u64, bytes: u64) -> Parsed<()> {
        (self.cells, self.bytes) = (
            self.cells.saturating_add(cells),
            self.bytes.saturating_add(bytes),
        );
        if self.cells > MAX_CELLS {
            return Err(format!("it spans more than {MAX_CELLS} cells").into());
        }
        if self.bytes > MAX_TEXT_BYTES {
            return Err(format!(
                "its cells hold more than {} MiB of text",
                MAX_TEXT_BYTES >> 20
            )
            .into());
        }
        Ok(())
    }
}

/// The number of cells in an area.
pub fn count(Dimensions { start, end }: Dimensions) -> u64 {
    (u64::from(end.0.saturating_sub(start.0)) + 1)
        .saturating_mul(u64::from(end.1.saturating_sub(start.1)) + 1)
}

/// A cell's value, regardless of its display format.
pub fn text(value: &Data) -> String {
    match value {
        // Excel shows 15 digits, which hides the rounding errors of formulas.
        Data::Float(number) => format!("{number:.14e}")
            .parse()
            .unwrap_or(*number)
            .to_string(),
        Data::Bool(value) => value.to_string().to_ascii_uppercase(),
        Data::DateTime(time) if time.is_duration() || time.as_f64() < 1.0 => {
            clock(time.as_f64() * 86_400.0)
        }
        Data::DateTime(time) => match time.to_ymd_hms_milli() {
            (year, month, day, 0, 0, 0, _) => format!("{year}-{month:02}-{day:02}"),
            (year, month, day, hour, minute, second, _) => {
                format!("{year}-{month:02}-{day:02} {hour:02}:{minute:02}:{second:02}")
            }
        },
        Data::DateTimeIso(time) => time.trim_end_matches("T00:00:00").replace('T', " "),
        Data::DurationIso(time) => time.parse().map_or_else(
            |_| time.clone(),
            |time: jiff::SignedDuration| clock(time.as_secs_f64()),
        ),
        other => other.to_string(),
    }
}

fn clock(seconds: f64) -> String {
    let sign = if seconds <= -0.5 { "-" } else { "" };
    let seconds = seconds.abs().round() as u64;
    format!(
        "{sign}{:02}:{:02}:{:02}",
        seconds / 3600,
        seconds / 60 % 60,
        seconds % 60
    )
}
