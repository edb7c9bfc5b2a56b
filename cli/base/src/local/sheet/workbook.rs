//! Workbooks of Excel and LibreOffice.

mod cells;
mod ods;
mod package;
mod rows;
mod xls;
mod xlsx;

use std::io::{Cursor, Read};

use calamine::{Reader, SheetType, SheetVisible, Xlsb, Xlsx};

use self::{cells::Cells, package::Package};
pub use self::{cells::Doubt, rows::Rows};
use super::records::Origin;
use crate::failure::Failure;

/// Bytes of a workbook's file.
const FILE_BYTES: usize = 64 << 20;
const UNREADABLE: &str =
    "it is not a workbook that can be read; it may be damaged or have a password";

/// The errors of four formats, which all get the same advice.
type Parsed<T> = Result<T, Box<dyn std::error::Error>>;
/// Receives the name and the cells of each visible sheet.
type OnSheet<'a> = &'a mut dyn FnMut(&str, Cells);

/// The first visible sheet that names the most of the wanted columns, and a note if there are others.
pub fn read(
    origin: &Origin,
    content: impl Read,
    wanted: &[&str],
) -> Result<(Rows, Option<String>), Failure> {
    let refuse = |problem: String| {
        Failure::usage(origin.option, format!("`{}`: {problem}", origin.name))
            .hint("save the sheet as `CSV UTF-8`")
    };
    let mut bytes = Vec::new();
    content
        .take(FILE_BYTES as u64 + 1)
        .read_to_end(&mut bytes)
        .map_err(|error| origin.unreadable(&error))?;
    if bytes.len() > FILE_BYTES {
        return Err(refuse(format!(
            "a workbook has at most {} MiB",
            FILE_BYTES >> 20
        )));
    }
    let mut best = None::<(usize, String, Cells)>;
    let mut count = 0;
    let mut choose = |name: &str, cells: Cells| {
        let named = wanted.iter().filter(|wanted| cells.names(wanted)).count();
        count += usize::from(!cells.blocks.is_empty());
        if !cells.blocks.is_empty() && best.as_ref().is_none_or(|(most, ..)| named > *most) {
            best = Some((named, name.to_owned(), cells));
        }
    };
    sheets(&bytes, &mut choose).map_err(|problem| refuse(problem.to_string()))?;
    let (_, name, cells) = best.unwrap_or_default();
    let note = (count > 1).then(|| {
        format!(
            "`{}` has {count} sheets; only `{name}` is read",
            origin.name
        )
    });
    Ok((
        Rows::new(cells).map_err(|problem| refuse(format!("sheet `{name}`: {problem}")))?,
        note,
    ))
}

fn sheets(bytes: &[u8], on_sheet: OnSheet<'_>) -> Parsed<()> {
    if !bytes.starts_with(b"PK") {
        return xls::read(bytes, on_sheet);
    }
    let mut package = Package::open(bytes)?;
    if let Ok(workbook) = Xlsx::new(Cursor::new(bytes)) {
        return xlsx::read(workbook, &mut package, on_sheet);
    }
    let Ok(mut workbook) = Xlsb::new(Cursor::new(bytes)) else {
        return ods::read(&mut package, on_sheet);
    };
    for (_, name) in visible(workbook.sheets_metadata()) {
        let mut cells = Cells::default();
        cells.merges = workbook.merge_cells_by_sheet_name(&name)?;
        let mut reader = workbook.worksheet_cells_reader(&name)?;
        while let Some(cell) = reader.next_cell()? {
            cells.add_value(cell.get_position(), cell.get_value())?;
        }
        on_sheet(&name, cells);
    }
    Ok(())
}

/// The positions and names of the worksheets that a user sees.
fn visible(sheets: &[calamine::Sheet]) -> Vec<(usize, String)> {
    let is_shown = |sheet: &calamine::Sheet| {
        sheet.visible == SheetVisible::Visible && sheet.typ == SheetType::WorkSheet
    };
    sheets
        .iter()
        .enumerate()
        .filter(|(_, sheet)| is_shown(sheet))
        .map(|(at, sheet)| (at, sheet.name.clone()))
        .collect()
}
