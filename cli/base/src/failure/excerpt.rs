//! A line of a file with a mark under the place of a mistake.

use std::ops::Range;

use unicode_width::UnicodeWidthStr;

/// The characters of a line that an excerpt shows.
const SHOWN_CHARACTERS: usize = 110;

/// The first line of `text` behind its number, and a line that marks the bytes of `span`. Any span will do.
pub fn of(number: u64, text: &str, span: Range<usize>) -> Vec<String> {
    let line = text.lines().next().unwrap_or_default();
    let [start, end] =
        [span.start, span.end].map(|at| line[..line.floor_char_boundary(at)].chars().count());
    let line = mask_webhook(line);
    // A long line is cut to the part around the error.
    let skipped = start.saturating_sub(SHOWN_CHARACTERS / 2)
        * usize::from(line.chars().count() > SHOWN_CHARACTERS);
    let shown = || {
        line.chars()
            .skip(skipped)
            .take(SHOWN_CHARACTERS)
            .map(|letter| if letter == '\t' { ' ' } else { letter })
    };
    let [start, end] = [start, end].map(|at| {
        shown()
            .take(at.saturating_sub(skipped))
            .collect::<String>()
            .width()
    });
    let margin = " ".repeat(number.to_string().len());
    vec![
        format!("  {number} | {}", shown().collect::<String>()),
        format!(
            "  {margin} | {}{}",
            " ".repeat(start),
            "^".repeat(end.saturating_sub(start).max(1))
        ),
    ]
}

/// Replaces each character of a webhook's URL, which is a secret, with `*`.
fn mask_webhook(line: &str) -> String {
    let start = line
        .find("webhook")
        .and_then(|key| Some(key + line[key..].find("://")? + "://".len()));
    let (before, rest) = line.split_at(start.unwrap_or(line.len()));
    let (url, after) = rest.split_at(rest.find([' ', '"', '\'']).unwrap_or(rest.len()));
    [before, &"*".repeat(url.chars().count()), after].concat()
}

/// An excerpt of a line of options: marks the word that `message` names, or else all behind the first word.
pub fn of_options(number: usize, line: &str, message: &str) -> Vec<String> {
    let named = message
        .split([' ', '`', '\'', ':'])
        .filter(|word| word.starts_with('-'));
    let found = named
        .filter_map(|word| {
            line.find(&format!(" {word}"))
                .map(|at| at + 1..at + 1 + word.len())
        })
        .next();
    of(
        number as u64,
        line,
        found.unwrap_or(line.find(' ').map_or(0, |at| at + 1)..line.len()),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_mark_stands_under_the_place() {
        assert_eq!(
            of(12, "日本,bad\nnext", 7..99),
            ["  12 | 日本,bad", "     |      ^^^"]
        );
        assert_eq!(of(1, "é", 1..1)[1], "    | ^");
        assert_eq!(
            of_options(2, "#X -a --mem=x", "--mem: no size")[1],
            "    |       ^^^^^"
        );
    }
}
