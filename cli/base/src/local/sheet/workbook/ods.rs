//! OpenDocument's `.ods`. Calamine would copy each repeated cell, and reports neither merged cells nor hidden rows.

use std::{collections::BTreeSet, mem::take};

use calamine::{Data, Dimensions};
use quick_xml::{
    escape::unescape,
    events::{BytesStart, Event},
};

use super::{
    OnSheet, Parsed,
    cells::{self, Cells, Doubt, Position},
    package::{Package, attribute},
};

/// Bytes of one cell's text.
const MAX_CELL_BYTES: usize = 1 << 20;

pub fn read(package: &mut Package<'_>, on_sheet: OnSheet<'_>) -> Parsed<()> {
    let mut parser = Parser::default();
    package.visit("content.xml", |event| {
        match event {
            Event::Start(_) if parser.skipped_depth > 0 => parser.skipped_depth += 1,
            Event::End(_) if parser.skipped_depth > 0 => parser.skipped_depth -= 1,
            _ if parser.skipped_depth > 0 => {}
            Event::Start(element) => parser.start(&element)?,
            Event::End(element) => parser.end(element.local_name().as_ref(), on_sheet)?,
            Event::Text(text) if parser.is_in_paragraph => parser.shown += &text.xml10_content(),
            Event::GeneralRef(name) if parser.is_in_paragraph => {
                parser.shown += &unescape(&format!("&{};", name.xml10_content()))?;
            }
            _ => {}
        }
        if parser.shown.len() > MAX_CELL_BYTES {
            return Err(format!("a cell has more than {} MiB", MAX_CELL_BYTES >> 20).into());
        }
        Ok(())
    })
}

#[derive(Default)]
struct Parser {
    /// The name of the style or the sheet that is being read.
    name: String,
    hidden_styles: BTreeSet<String>,
    /// The open elements of a hidden sheet, a comment or a drawing.
    skipped_depth: usize,
    cells: Cells,
    at: Position,
    /// The number of rows and columns that the current row and cell stand for.
    repeats: (u32, u32),
    /// The current cell's value, if an attribute has it.
    value: Option<Data>,
    has_formula: bool,
    /// The current cell's paragraphs, each with a line end.
    shown: String,
    is_in_paragraph: bool,
}

impl Parser {
    fn start(&mut self, element: &BytesStart<'_>) -> Parsed<()> {
        let get = |name| attribute(element, name);
        let count = |name| match get(name) {
            Some(text) => text
                .parse()
                .map(|count: u32| count.max(1))
                .map_err(|_| format!("its `{name}` is out of range")),
            None => Ok(1),
        };
        match element.local_name().as_ref() {
            _ if element.name().0.starts_with("draw:") => self.skipped_depth = 1,
            "annotation" | "tracked-changes" | "dde-links" => self.skipped_depth = 1,
            "table"
                if get("style-name").is_some_and(|style| self.hidden_styles.contains(&style)) =>
            {
                self.skipped_depth = 1
            }
            "table" | "style" => (self.name, self.at) = (get("name").unwrap_or_default(), (0, 0)),
            "table-properties" if get("display").as_deref() == Some("false") => {
                self.hidden_styles.insert(take(&mut self.name));
            }
            "table-row" => {
                self.repeats.0 = count("number-rows-repeated")?;
                if get("visibility").is_some_and(|visibility| visibility != "visible") {
                    self.cells
                        .hidden
                        .push(self.at.0..self.at.0.saturating_add(self.repeats.0));
                }
            }
            "table-cell" | "covered-table-cell" => {
                self.repeats.1 = count("number-columns-repeated")?;
                let rows = count("number-rows-spanned")?;
                let columns = count("number-columns-spanned")?;
                if (rows, columns) != (1, 1) {
                    self.cells
                        .merges
                        .push(self.area((rows.max(self.repeats.0), columns.max(self.repeats.1))));
                }
                (self.value, self.has_formula) = (value(element), get("formula").is_some());
                self.shown.clear();
            }
            "p" => self.is_in_paragraph = true,
            "s" => self.shown += &" ".repeat((count("c")? as usize).min(MAX_CELL_BYTES + 1)),
            "tab" => self.shown.push('\t'),
            "line-break" => self.shown.push('\n'),
            _ => {}
        }
        Ok(())
    }

    fn end(&mut self, name: &str, on_sheet: OnSheet<'_>) -> Parsed<()> {
        match name {
            "table" => on_sheet(&self.name, take(&mut self.cells)),
            "table-row" => self.at = (self.at.0.saturating_add(self.repeats.0), 0),
            "table-cell" | "covered-table-cell" => {
                if self.has_formula && self.value.is_none() && self.shown.is_empty() {
                    self.cells.doubts.insert(self.at, Doubt::Uncalculated);
                }
                let value = self.value.as_ref().map(cells::text).unwrap_or_default();
                let shown = self.shown.trim();
                // An error has an empty value or 0, and an id such as `007` has the value 7.
                let is_error = self.has_formula && value == "0" && shown.starts_with('#');
                let is_as_shown =
                    value.is_empty() || is_error || shown.trim_start_matches('0') == value;
                self.cells.add(
                    self.area(self.repeats),
                    if is_as_shown { shown } else { &value },
                )?;
                self.at.1 = self.at.1.saturating_add(self.repeats.1);
            }
            "p" => {
                self.is_in_paragraph = false;
                self.shown.push('\n');
            }
            _ => {}
        }
        Ok(())
    }

    /// The area of this size that begins at the current cell.
    fn area(&self, (rows, columns): (u32, u32)) -> Dimensions {
        let last = |first: u32, count: u32| first.saturating_add(count.saturating_sub(1));
        Dimensions::new(self.at, (last(self.at.0, rows), last(self.at.1, columns)))
    }
}

fn value(cell: &BytesStart<'_>) -> Option<Data> {
    let get = |name| attribute(cell, name);
    get("boolean-value")
        .map(|value| Data::Bool(value.eq_ignore_ascii_case("true")))
        .or_else(|| get("date-value").map(Data::DateTimeIso))
        .or_else(|| get("time-value").map(Data::DurationIso))
        .or_else(|| get("string-value").map(Data::String))
        .or_else(|| get("value")?.parse().ok().map(Data::Float))
}
