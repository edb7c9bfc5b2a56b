//! Excel's older `.xls`. Calamine expands all sheets when it opens one, so a pass over the records ([MS-XLS] 2.3)
//! measures them first. It also finds hidden rows and formulas without a result.

use std::io::{Cursor, Read};

use calamine::{Dimensions, Reader, Xls};

use super::{
    OnSheet, Parsed, UNREADABLE,
    cells::{self, Cells, Doubt, Size},
    visible,
};

/// Cells that all sheets of an `.xls` file span together.
const MAX_XLS_CELLS: u64 = 8_000_000;

const BOF: u32 = 0x809;
const EOF: u32 = 0x0a;
const BOUND_SHEET: u32 = 0x85;
const SST: u32 = 0xfc;
const CONTINUE: u32 = 0x3c;
const FILE_PASS: u32 = 0x2f;
const ROW: u32 = 0x208;
const LABEL_SST: u32 = 0xfd;
const FORMULA: u32 = 0x06;
const MUL_RK: u32 = 0xbd;
/// The records that begin with a cell's row and column: those above, Number, Label, RString, BoolErr and RK.
const VALUES: [u32; 8] = [LABEL_SST, FORMULA, MUL_RK, 0x203, 0x204, 0xd6, 0x205, 0x27e];

pub fn read(bytes: &[u8], on_sheet: OnSheet<'_>) -> Parsed<()> {
    let mut outlines = outlines(&stream(bytes).map_err(|_| UNREADABLE)?)?;
    let mut workbook = Xls::new(Cursor::new(bytes)).map_err(|_| UNREADABLE)?;
    for (position, name) in visible(workbook.sheets_metadata()) {
        let mut cells = std::mem::take(outlines.get_mut(position).ok_or(UNREADABLE)?);
        cells.merges = workbook.merge_cells_by_sheet_name(&name)?;
        let range = workbook.worksheet_range(&name)?;
        let (top, left) = range.start().unwrap_or_default();
        for (row, column, value) in range.used_cells() {
            let at = (top + row as u32, left + column as u32);
            cells.add(Dimensions::new(at, at), &cells::text(value))?;
        }
        on_sheet(&name, cells);
    }
    Ok(())
}

fn stream(bytes: &[u8]) -> std::io::Result<Vec<u8>> {
    let mut file = cfb::CompoundFile::open(Cursor::new(bytes))?;
    let mut stream = Vec::new();
    file.open_stream("Workbook")
        .or_else(|_| file.open_stream("Book"))?
        .read_to_end(&mut stream)?;
    Ok(stream)
}

/// The hidden rows and doubts of each sheet, if the workbook is within the limits.
fn outlines(stream: &[u8]) -> Parsed<Vec<Cells>> {
    if records(stream).any(|(kind, _)| kind == FILE_PASS) {
        return Err(UNREADABLE.into());
    }
    let strings = string_sizes(stream);
    let mut outlines = Vec::new();
    let mut size = Size::default();
    let mut spanned = 0;
    for (_, sheet) in records(stream).filter(|(kind, _)| *kind == BOUND_SHEET) {
        let mut cells = Cells::default();
        let mut end = (0, 0);
        let mut has_results = false;
        for (kind, data) in records(
            stream
                .get(number(sheet, 0, 4) as usize..)
                .ok_or(UNREADABLE)?,
        ) {
            let row = number(data, 0, 2);
            let column = number(data, 2, 2);
            size.add(1, data.len() as u64)?;
            match kind {
                ROW if number(data, 12, 1) & 0x20 != 0 => cells.hidden.push(row..row + 1),
                LABEL_SST => size.add(
                    0,
                    strings
                        .get(number(data, 6, 4) as usize)
                        .copied()
                        .unwrap_or_default(),
                )?,
                // Libraries store an empty string or 0.
                FORMULA
                    if matches!(
                        data.get(6..14),
                        Some([3, .., 0xff, 0xff] | [0, 0, 0, 0, 0, 0, 0, 0])
                    ) =>
                {
                    cells.doubts.insert((row, column), Doubt::Placeholder);
                }
                FORMULA => has_results = true,
                _ => {}
            }
            if VALUES.contains(&kind) {
                let more = if kind == MUL_RK {
                    data.len().saturating_sub(12) as u32 / 6
                } else {
                    0
                };
                end = (row.max(end.0), (column + more).max(end.1));
            }
        }
        spanned += cells::count(Dimensions::new((0, 0), end));
        if spanned > MAX_XLS_CELLS {
            return Err(format!("its sheets span more than {MAX_XLS_CELLS} cells").into());
        }
        cells.doubts.retain(|_, _| !has_results);
        outlines.push(cells);
    }
    Ok(outlines)
}

/// The most bytes that each shared string takes in UTF-8.
fn string_sizes(stream: &[u8]) -> Vec<u64> {
    let table = records(stream).skip_while(|(kind, _)| *kind != SST);
    let mut pieces = table
        .take_while(|(kind, _)| matches!(*kind, SST | CONTINUE))
        .map(|(_, data)| data);
    let mut rest = pieces
        .next()
        .and_then(|first| first.get(8..))
        .unwrap_or_default();
    let next = || {
        if rest.is_empty() {
            rest = pieces.next()?;
        }
        let length = number(rest, 0, 2);
        let flags = number(rest, 2, 1) as usize;
        // The flags announce a count of formatting runs in 2 bytes, and a size of phonetic data in 4.
        let runs = (flags & 8) / 4;
        let phonetic = flags & 4;
        let mut trailer =
            4 * number(rest, 3, runs) as usize + number(rest, 3 + runs, phonetic) as usize;
        let mut letters = length as usize;
        let mut width = 1 + (flags & 1);
        rest = rest.get(3 + runs + phonetic..)?;
        while letters * width > rest.len() {
            letters -= rest.len() / width;
            (width, rest) = pieces
                .next()?
                .split_first()
                .map(|(flags, rest)| (1 + usize::from(flags & 1), rest))?;
        }
        rest = &rest[letters * width..];
        while trailer > rest.len() {
            (trailer, rest) = (trailer - rest.len(), pieces.next()?);
        }
        rest = &rest[trailer..];
        Some(3 * u64::from(length))
    };
    std::iter::from_fn(next).collect()
}

/// The kinds and contents of the records of the substream that begins here, with those of its charts.
fn records(mut rest: &[u8]) -> impl Iterator<Item = (u32, &[u8])> {
    let mut depth = 0;
    std::iter::from_fn(move || {
        let (kind, data);
        (kind, (data, rest)) = (
            number(rest, 0, 2),
            rest.get(4..)?
                .split_at_checked(number(rest, 2, 2) as usize)?,
        );
        depth += i32::from(kind == BOF) - i32::from(kind == EOF);
        (kind != EOF || depth > 0).then_some((kind, data))
    })
}

/// A little-endian number; 0 beyond the data.
fn number(data: &[u8], offset: usize, bytes: usize) -> u32 {
    data.get(offset..offset + bytes)
        .unwrap_or_default()
        .iter()
        .rfold(0, |sum, byte| sum << 8 | u32::from(*byte))
}
