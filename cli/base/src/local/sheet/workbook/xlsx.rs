//! Excel's `.xlsx`. Calamine reads the values, and a pass over the XML finds hidden rows and formulas without a result.

use std::{collections::BTreeMap, io::Cursor};

use calamine::{DataRef, Dimensions, Reader, Xlsx};
use quick_xml::events::{BytesStart, Event};

use super::{
    OnSheet, Parsed, UNREADABLE,
    cells::{Cells, Doubt},
    package::{Package, attribute},
    visible,
};

pub fn read(
    mut workbook: Xlsx<Cursor<&[u8]>>,
    package: &mut Package<'_>,
    on_sheet: OnSheet<'_>,
) -> Parsed<()> {
    let mut ids = Vec::new();
    let mut paths = BTreeMap::new();
    let mut recalculates = false;
    for part in ["workbook.xml", "workbook.xml.rels"] {
        package.visit(part, |event| {
            let Event::Start(element) = event else {
                return Ok(());
            };
            match element.local_name().as_ref() {
                "sheet" => ids.extend(attribute(&element, "name").zip(attribute(&element, "id"))),
                "Relationship" => {
                    paths.extend(attribute(&element, "Id").zip(attribute(&element, "Target")))
                }
                "calcPr" => recalculates = is_set(&element, "fullCalcOnLoad"),
                _ => {}
            }
            Ok(())
        })?;
    }
    for (position, name) in visible(workbook.sheets_metadata()) {
        let id = ids
            .iter()
            .find(|(known, _)| *known == name)
            .or(ids.get(position));
        let path = id.and_then(|(_, id)| paths.remove(id)).ok_or(UNREADABLE)?;
        let mut cells = Cells::default();
        let outline = outline(package, &path, &mut cells)?;
        if outline.has_merges {
            cells.merges = workbook.merge_cells_by_sheet_name(&name)?;
        }
        let mut formulas = outline.formulas.into_iter();
        let mut has_results = false;
        let mut reader = workbook.worksheet_cells_reader(&name)?;
        while let Some((cell, style)) = reader.next_cell_with_style_id()? {
            let at = cell.get_position();
            let value = cell.get_value();
            if formulas.next() == Some(true) {
                let doubt = doubt(value, recalculates);
                has_results |= doubt.is_none();
                cells.doubts.extend(doubt.map(|doubt| (at, doubt)));
            }
            let format = reader
                .styles()
                .get(style)
                .and_then(|style| style.number_format.as_ref());
            match format.and_then(|format| zero_padded(value, &format.format_code)) {
                Some(text) => cells.add(Dimensions::new(at, at), &text)?,
                None => cells.add_value(at, value)?,
            }
        }
        if !has_results {
            cells
                .doubts
                .values_mut()
                .for_each(|doubt| *doubt = Doubt::Uncalculated);
        }
        on_sheet(&name, cells);
    }
    Ok(())
}

#[derive(Default)]
struct Outline {
    /// For each cell in the order of the file, whether it has a formula.
    formulas: Vec<bool>,
    has_merges: bool,
}

/// Also adds the hidden rows to `cells`.
fn outline(package: &mut Package<'_>, path: &str, cells: &mut Cells) -> Parsed<Outline> {
    let mut outline = Outline::default();
    let mut row = 0_u32;
    let mut is_past_cells = false;
    package.visit(path, |event| {
        is_past_cells |=
            matches!(&event, Event::End(end) if end.local_name().as_ref() == "sheetData");
        let Event::Start(element) = event else {
            return Ok(());
        };
        match element.local_name().as_ref() {
            "mergeCell" => outline.has_merges = true,
            _ if is_past_cells => {}
            "row" => {
                row = attribute(&element, "r")
                    .and_then(|number| number.parse().ok())
                    .unwrap_or(row.saturating_add(1));
                cells
                    .hidden
                    .extend(is_set(&element, "hidden").then_some(row.saturating_sub(1)..row));
            }
            "c" => outline.formulas.push(false),
            "f" => outline
                .formulas
                .last_mut()
                .into_iter()
                .for_each(|last| *last = true),
            _ => {}
        }
        Ok(())
    })?;
    Ok(outline)
}

/// Libraries don't calculate. They store no result, or store 0 and ask Excel to recalculate when it opens the file.
fn doubt(result: &DataRef<'_>, recalculates: bool) -> Option<Doubt> {
    match result {
        DataRef::Empty => Some(Doubt::Uncalculated),
        DataRef::Float(0.0) if recalculates => Some(Doubt::Placeholder),
        DataRef::DateTime(time) if recalculates && time.as_f64() == 0.0 => Some(Doubt::Placeholder),
        _ => None,
    }
}

/// `007` for 7 in the format `000`.
fn zero_padded(value: &DataRef<'_>, format: &str) -> Option<String> {
    let DataRef::Float(number @ 0.0..1e15) = value else {
        return None;
    };
    let pads = (2..=255).contains(&format.len())
        && format.bytes().all(|byte| byte == b'0')
        && number.fract() == 0.0;
    pads.then(|| format!("{number:00$}", format.len()))
}

fn is_set(element: &BytesStart<'_>, name: &str) -> bool {
    matches!(attribute(element, name).as_deref(), Some("1" | "true"))
}
