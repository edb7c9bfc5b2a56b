//! The line formats of listings: `%.18i %j` of `squeue` and `sinfo`, `jobid,state%20` of `sacct`.

use std::iter::repeat_n;

use cli_base::{failure::Failure, view::output};

/// A column of a listing.
pub trait Field: Copy {
    /// Whether users choose its text, which may then contain a delimiter. Times and ids keep theirs, as in Slurm.
    fn is_free_text(self) -> bool;
}

/// The text with `_` in place of anything that a parser could take for this delimiter or for a part of it.
pub fn without_delimiter(text: &str, delimiter: &str) -> String {
    let mark = if delimiter.contains('_') {
        "\u{fffd}"
    } else {
        "_"
    };
    if !delimiter.is_empty() && delimiter.chars().all(char::is_alphanumeric) {
        return text.replace(delimiter, mark);
    }
    // Parsers that split at blanks split at any white space.
    let blank = delimiter.contains(char::is_whitespace);
    let splits = |letter: char| !letter.is_alphanumeric() && delimiter.contains(letter);
    text.replace(
        |letter: char| splits(letter) || (blank && letter.is_whitespace()),
        mark,
    )
}

/// The fields of `sacct --parsable2`, joined by the delimiter.
pub fn delimited<T: Field>(
    cells: &[Cell<T>],
    delimiter: &str,
    value: impl Fn(T) -> String,
) -> String {
    let field = |cell: &Cell<T>| match value(cell.column) {
        text if cell.column.is_free_text() => without_delimiter(&text, delimiter),
        text => text,
    };
    cells.iter().map(field).collect::<Vec<_>>().join(delimiter)
}

/// A cell of a line: its column, width and alignment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Cell<T> {
    /// The column whose value is shown.
    pub column: T,
    /// The width in characters; 0: unlimited.
    pub width: usize,
    /// Whether the text is right-aligned.
    pub right: bool,
}

impl<T> Cell<T> {
    /// Pads or truncates the text to the width; with `mark`, truncated text ends in `+`.
    pub fn write(&self, text: &str, mark: bool) -> String {
        // Names are chosen by other users, and may hold control characters.
        let text = cli_base::terminal::one_line(text);
        let length = text.chars().count();
        if self.width == 0 {
            return text.into_owned();
        }
        if length > self.width {
            let kept = text.chars().take(self.width - usize::from(mark));
            return kept.chain(mark.then_some('+')).collect();
        }
        let padding = repeat_n(' ', self.width - length);
        if self.right {
            padding.chain(text.chars()).collect()
        } else {
            text.chars().chain(padding).collect()
        }
    }
}

/// A format with letters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Letters<T>(Vec<(Cell<T>, String)>, String);

/// The largest width of a cell.
const MAX_WIDTH: usize = 4096;

impl<T: Field> Letters<T> {
    /// Reads `text %.WIDTHLETTER text`.
    pub fn parse(format: &str, column: impl Fn(char) -> Option<T>) -> Result<Self, Failure> {
        let mut parts = format.split('%');
        let before = parts.next().unwrap_or_default().to_owned();
        let cell = |part: &str| {
            let rest = part.strip_prefix('.');
            let right = rest.is_some();
            let rest = rest.unwrap_or(part);
            let digits = rest.bytes().take_while(u8::is_ascii_digit).count();
            let letter = rest[digits..].chars().next();
            let found = letter
                .and_then(|letter| Some((column(letter)?, &rest[digits + letter.len_utf8()..])));
            let (column, text) = found.ok_or_else(|| {
                Failure::usage("", format!("Invalid job format specification: %{part}"))
            })?;
            let width = rest[..digits].parse().unwrap_or(0).min(MAX_WIDTH);
            Ok((
                Cell {
                    column,
                    width,
                    right,
                },
                text.to_owned(),
            ))
        };
        Ok(Self(
            parts.map(cell).collect::<Result<_, Failure>>()?,
            before,
        ))
    }

    /// The columns, in order.
    pub fn columns(&self) -> impl Iterator<Item = T> {
        self.0.iter().map(|(cell, _)| cell.column)
    }

    /// One line.
    pub fn line(&self, value: impl Fn(T) -> String) -> Result<(), Failure> {
        output::line(&self.write(value))
    }

    /// Formats one line. The text between two cells is a delimiter, which no free text may contain.
    pub fn write(&self, value: impl Fn(T) -> String) -> String {
        let last = self.0.len().saturating_sub(1);
        let cells = self.0.iter().enumerate().map(|(at, (cell, after))| {
            let mut text = value(cell.column);
            if cell.column.is_free_text() {
                for (_, delimiter) in &self.0[..last] {
                    // A blank in the last field shifts nothing.
                    text = without_delimiter(
                        &text,
                        if at == last {
                            delimiter.trim()
                        } else {
                            delimiter
                        },
                    );
                }
            }
            cell.write(&text, false) + after
        });
        self.1.clone() + &cells.collect::<String>()
    }
}

/// The cells of a list such as `jobid,state%20,name%-8`; a colon does what `%` does.
pub fn list<T>(
    text: &str,
    find: impl Fn(&str) -> Option<(T, usize, bool)>,
) -> Result<Vec<Cell<T>>, Failure> {
    let cell = |part: &str| {
        let (name, width) = part
            .split_once(['%', ':'])
            .map_or((part, None), |(name, width)| (name, Some(width)));
        let invalid = || Failure::usage("", format!("Invalid field requested: \"{part}\""));
        let (column, usual, right) = find(name).ok_or_else(invalid)?;
        let left = width.is_some_and(|width| width.starts_with('-'));
        let right = right || width.is_some_and(|width| width.starts_with('.'));
        let width = width
            .map(|width| {
                width
                    .trim_start_matches(['-', '.'])
                    .parse::<usize>()
                    .map_err(|_| invalid())
            })
            .transpose()?;
        Ok(Cell {
            column,
            width: width.unwrap_or(usual).min(MAX_WIDTH),
            right: right && !left,
        })
    };
    text.split(',')
        .map(str::trim)
        .filter(|part| !part.is_empty())
        .map(cell)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn letters_have_their_room() {
        let write = |format: &str| {
            Letters::parse(format, Some)
                .unwrap()
                .write(|letter| format!("{letter}23456"))
        };
        assert_eq!(
            write("%.8i|%8j|%3T|%.3T|%x"),
            "  i23456|j23456  |T23|T23|x23456"
        );
        assert_eq!(write("job %i, %t"), "job i23456, t23456");
        assert!(Letters::parse("%5", Some).is_err());
        assert!(Letters::parse("%i", |_| None::<char>).is_err());
    }

    #[test]
    fn free_text_never_contains_a_delimiter() {
        let value = |letter| {
            if letter == 'N' {
                "a|b c:d_\n".to_owned()
            } else {
                "0:05".to_owned()
            }
        };
        for (format, expected) in [
            ("%N", "a|b c:d_\u{fffd}"),
            ("%M|%N", "0:05|a_b c:d_\u{fffd}"),
            ("%N:%M", "a|b c_d_\u{fffd}:0:05"),
            ("%N %M", "a|b_c:d__ 0:05"),
            ("%M %N", "0:05 a|b c:d_\u{fffd}"),
            ("%N_%M", "a|b c:d\u{fffd}\u{fffd}_0:05"),
        ] {
            assert_eq!(
                Letters::parse(format, Some).unwrap().write(value),
                expected,
                "{format}"
            );
        }
        assert_eq!(without_delimiter("a|", "||"), "a_");
        assert_eq!(without_delimiter("SaSEPb", "SEP"), "Sa_b");
    }

    #[test]
    fn lists_have_widths() {
        let find = |name: &str| (name == "state").then_some(('s', 10, true));
        let cells = list("state%20,state,state%-5", find).unwrap();
        let shapes: Vec<_> = cells.iter().map(|cell| (cell.width, cell.right)).collect();
        assert_eq!(shapes, [(20, true), (10, true), (5, false)]);
        assert_eq!(cells[2].write("CANCELLED", true), "CANC+");
        assert!(list("nosuch", find).is_err());
        assert!(list("state%x", find).is_err());
    }
}
