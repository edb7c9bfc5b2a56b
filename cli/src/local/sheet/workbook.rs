//! Excel workbooks, converted to the CSV that Excel would save, with a line for each row.

use std::{
    collections::BTreeMap,
    io::{Cursor, Read},
};

use calamine::{Data, Reader, SheetVisible, Sheets};

use super::{layout, records::Origin};
use crate::failure::Failure;

/// Bytes of a workbook's file.
const FILE_BYTES: usize = 64 << 20;
/// Cells of the rectangle that a sheet's values span.
const MAX_CELLS: u64 = 20_000_000;

/// The cells that aren't empty, by row and column.
type Cells = BTreeMap<(u32, u32), String>;
type Workbook<'b> = Sheets<Cursor<&'b [u8]>>;

/// The first visible sheet that names the most of the wanted columns, and a note if there are others.
pub fn to_csv(origin: &Origin, content: impl Read, wanted: &[&str]) -> Result<(Vec<u8>, Option<String>), Failure> {
    let refuse = |problem: String| {
        Failure::usage(origin.option, format!("`{}`: {problem}", origin.name)).hint("save the sheet as `CSV UTF-8`")
    };
    let mut bytes = Vec::new();
    content.take(FILE_BYTES as u64 + 1).read_to_end(&mut bytes).map_err(|error| origin.unreadable(&error))?;
    if bytes.len() > FILE_BYTES {
        return Err(refuse(format!("a workbook has at most {} MiB", FILE_BYTES >> 20)));
    }
    let mut workbook = calamine::open_workbook_auto_from_rs(Cursor::new(&bytes[..])).map_err(|_| {
        refuse("it is not a workbook that can be read; it may be damaged or have a password".to_owned())
    })?;
    let visible = workbook.sheets_metadata().iter().filter(|sheet| sheet.visible == SheetVisible::Visible);
    let is_table = |sheet: &&calamine::Sheet| sheet.typ == calamine::SheetType::WorkSheet;
    let names: Vec<String> = visible.filter(is_table).map(|sheet| sheet.name.clone()).collect();
    let (mut best, mut count) = (None::<(usize, String, Cells)>, 0);
    for name in names {
        let cells = cells(&mut workbook, &name).map_err(|problem| refuse(format!("sheet `{name}`: {problem}")))?;
        let named = wanted.iter().filter(|wanted| cells.values().any(|cell| layout::is_named(cell, wanted))).count();
        count += usize::from(!cells.is_empty());
        if !cells.is_empty() && best.as_ref().is_none_or(|(most, ..)| named > *most) {
            best = Some((named, name, cells));
        }
    }
    let (_, name, cells) = best.unwrap_or_default();
    let note = (count > 1).then(|| format!("`{}` has {count} sheets; only `{name}` is read", origin.name));
    Ok((csv(&cells).map_err(|problem| refuse(format!("sheet `{name}`: {problem}")))?, note))
}

fn cells(workbook: &mut Workbook<'_>, name: &str) -> Result<Cells, String> {
    let mut cells = Cells::new();
    // A range takes memory for every cell between the corners, so the usual format is read cell by cell.
    if let Sheets::Xlsx(workbook) = workbook {
        let mut reader = workbook.worksheet_cells_reader(name).map_err(|error| error.to_string())?;
        while let Some(cell) = reader.next_cell().map_err(|error| error.to_string())? {
            cells.extend(text(&cell.get_value().clone().into()).map(|text| (cell.get_position(), text)));
            if cells.len() as u64 > MAX_CELLS {
                return Err(too_many_cells());
            }
        }
        return Ok(cells);
    }
    let range = workbook.worksheet_range(name).map_err(|error| error.to_string())?;
    let (top, left) = range.start().unwrap_or_default();
    for (row, column, value) in range.used_cells() {
        cells.extend(text(value).map(|text| ((top + row as u32, left + column as u32), text)));
    }
    Ok(cells)
}

fn too_many_cells() -> String {
    format!("it spans more than {MAX_CELLS} cells")
}

/// A cell's value, regardless of its display format; `None` if it is empty.
fn text(value: &Data) -> Option<String> {
    let text = match value {
        // Excel shows 15 digits, which hides the rounding errors of formulas.
        Data::Float(number) => format!("{number:.14e}").parse().unwrap_or(*number).to_string(),
        Data::Bool(value) => value.to_string().to_ascii_uppercase(),
        Data::DateTime(time) if time.is_duration() || time.as_f64() < 1.0 => {
            let seconds = (time.as_f64() * 86_400.0).round() as u64;
            format!("{:02}:{:02}:{:02}", seconds / 3600, seconds / 60 % 60, seconds % 60)
        }
        Data::DateTime(time) => match time.to_ymd_hms_milli() {
            (year, month, day, 0, 0, 0, _) => format!("{year}-{month:02}-{day:02}"),
            (year, month, day, hour, minute, second, _) => {
                format!("{year}-{month:02}-{day:02} {hour:02}:{minute:02}:{second:02}")
            }
        },
        other => other.to_string().trim().to_owned(),
    };
    (!text.is_empty()).then_some(text)
}

fn csv(cells: &Cells) -> Result<Vec<u8>, String> {
    let rows = cells.last_key_value().map_or(0, |((row, _), _)| u64::from(*row) + 1);
    let left = cells.keys().map(|(_, column)| *column).min().unwrap_or_default();
    let right = cells.keys().map(|(_, column)| *column).max().unwrap_or_default();
    if rows * (u64::from(right - left) + 1) > MAX_CELLS {
        return Err(too_many_cells());
    }
    let mut writer = csv::Writer::from_writer(Vec::new());
    for row in 0..rows as u32 {
        let fields = (left..=right).map(|column| cells.get(&(row, column)).map_or("", String::as_str));
        writer.write_record(fields).map_err(|error| error.to_string())?;
    }
    writer.into_inner().map_err(|error| error.to_string())
}
