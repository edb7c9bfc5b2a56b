//! The line formats of listings: `%.18i %j` of `squeue` and `sinfo`, `jobid,state%20` of `sacct`.

use std::{
    io::{self, Write},
    iter::repeat_n,
};

use cli_base::{failure::Failure, terminal::one_line};

/// The largest width of a cell.
const MAX_WIDTH: usize = 4096;
/// The width of a field of `--Format` that has no colon.
const NAMED_WIDTH: usize = 20;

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
    let field = |cell: &Cell<T>| {
        let mut text = value(cell.column);
        if cell.column.is_free_text() {
            text = without_delimiter(&text, delimiter);
        }
        one_line(&text).into_owned()
    };
    cells.iter().map(field).collect::<Vec<_>>().join(delimiter)
}

/// Prints a line whose values are free of control characters. Those that remain are the caller's own delimiters.
pub fn print(line: &str) -> Result<(), Failure> {
    let mut stdout = io::stdout().lock();
    writeln!(stdout, "{line}")?;
    Ok(stdout.flush()?)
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
        let text = one_line(text);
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

/// The value of `--format` or `--Format`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Format<T> {
    prefix: String,
    /// Each cell, and the text that follows it.
    cells: Vec<(Cell<T>, String)>,
    /// The letters or names that are no field. Slurm reports them, and lists the rest.
    pub unknown: Vec<String>,
}

impl<T: Field> Format<T> {
    /// Reads `text %.WIDTHLETTER text`. An unknown field stays in the line as text.
    pub fn of_letters(text: &str, find: impl Fn(char) -> Option<T>) -> Self {
        let mut parts = text.split('%');
        let mut format = Self::empty(parts.next().unwrap_or_default());

        for part in parts.filter(|part| !part.is_empty()) {
            let (right, width, rest) = split_size(part);
            let mut rest = rest.chars();
            let letter = rest.next();

            match letter.and_then(&find) {
                Some(column) => {
                    let cell = Cell {
                        column,
                        width,
                        right,
                    };
                    format.cells.push((cell, rest.collect()));
                }
                None => {
                    format.unknown.push(letter.into_iter().collect());
                    format.append_text(&format!("%{part}"));
                }
            }
        }
        format
    }

    /// Reads `NAME:.WIDTHtext,NAME`.
    pub fn of_names(text: &str, find: impl Fn(&str) -> Option<T>) -> Self {
        let mut format = Self::empty("");

        for part in text.split(',').filter(|part| !part.is_empty()) {
            let (name, (right, width, suffix)) = match part.split_once(':') {
                Some((name, size)) => (name, split_size(size)),
                None => (part, (false, NAMED_WIDTH, "")),
            };

            match find(name.trim()) {
                Some(column) => {
                    let cell = Cell {
                        column,
                        width,
                        right,
                    };
                    format.cells.push((cell, suffix.to_owned()));
                }
                None => format.unknown.push(name.to_owned()),
            }
        }
        format
    }

    fn empty(prefix: &str) -> Self {
        Self {
            prefix: prefix.to_owned(),
            cells: Vec::new(),
            unknown: Vec::new(),
        }
    }

    fn append_text(&mut self, text: &str) {
        match self.cells.last_mut() {
            Some((_, suffix)) => suffix.push_str(text),
            None => self.prefix.push_str(text),
        }
    }

    /// The columns, in order.
    pub fn columns(&self) -> impl Iterator<Item = T> {
        self.cells.iter().map(|(cell, _)| cell.column)
    }

    /// Formats one line. The text between two cells is a delimiter, which no free text may contain.
    pub fn write(&self, value: impl Fn(T) -> String) -> String {
        let mut line = self.prefix.clone();

        for (position, (cell, suffix)) in self.cells.iter().enumerate() {
            let mut text = value(cell.column);
            if cell.column.is_free_text() {
                text = self.without_delimiters(text, position);
            }
            line += &cell.write(&text, false);
            line += suffix;
        }
        line
    }

    fn without_delimiters(&self, mut text: String, position: usize) -> String {
        let last = self.cells.len() - 1;

        for (_, delimiter) in &self.cells[..last] {
            // A blank in the last field shifts nothing.
            let delimiter = if position == last {
                delimiter.trim_matches(' ')
            } else {
                delimiter
            };
            text = without_delimiter(&text, delimiter);
        }
        text
    }
}

/// Splits `.WIDTHrest` into whether it has the dot, the width and the rest.
fn split_size(text: &str) -> (bool, usize, &str) {
    let is_right = text.starts_with('.');
    let text = text.strip_prefix('.').unwrap_or(text);
    let (digits, rest) = text.split_at(text.bytes().take_while(u8::is_ascii_digit).count());

    (is_right, digits.parse().unwrap_or(0).min(MAX_WIDTH), rest)
}

/// The letters that `%all` stands for, if they are fields.
pub fn all_letters() -> impl Iterator<Item = char> {
    ('a'..='z').chain('A'..='Z')
}

/// Applies the modifier of a field of `sacct`: `20` aligns to the right, and `-20` to the left.
pub fn resize<T>(cell: Cell<T>, modifier: &str) -> Option<Cell<T>> {
    let width: isize = modifier.parse().ok()?;
    Some(Cell {
        width: width.unsigned_abs().min(MAX_WIDTH),
        right: width > 0,
        ..cell
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Field for char {
        fn is_free_text(self) -> bool {
            self == 'N'
        }
    }

    #[test]
    fn letters_have_their_room() {
        let write = |text: &str| {
            let format =
                Format::of_letters(text, |letter| letter.is_alphabetic().then_some(letter));
            format.write(|letter| format!("{letter}23456"))
        };
        assert_eq!(
            write("%.8i|%8j|%3T|%.3T|%x"),
            "  i23456|j23456  |T23|T23|x23456"
        );
        assert_eq!(write("job %i, %t"), "job i23456, t23456");
        assert_eq!(write("%-5i|%5|%i%"), "%-5i|%5|i23456");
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
            ("%M\t%N", "0:05\ta|b_c:d__"),
            ("%N\x1f%M", "a|b c:d_\u{fffd}\x1f0:05"),
            ("%N_%M", "a|b c:d\u{fffd}\u{fffd}_0:05"),
        ] {
            assert_eq!(
                Format::of_letters(format, Some).write(value),
                expected,
                "{format}"
            );
        }
        assert_eq!(without_delimiter("a|", "||"), "a_");
        assert_eq!(without_delimiter("SaSEPb", "SEP"), "Sa_b");
    }

    #[test]
    fn names_have_a_width_and_a_suffix() {
        let format = Format::of_names("a:|,b:.3x,,c,d:2", |name| name.parse::<char>().ok());
        assert_eq!(format.write(String::from), format!("a|  bx{:20}d ", "c"));

        let format = Format::of_names("a:,nosuch", |name| name.parse::<char>().ok());
        assert_eq!(format.unknown, ["nosuch"]);
    }
}
