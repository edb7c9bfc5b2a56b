//! The names of output files: `slurm-%A_%a.out`, `%4j`, `%%` (`sbatch(1)`, "filename pattern").

/// A piece of such a name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Piece {
    /// Literal text.
    Text(String),
    /// A letter's value, padded with zeros to this many digits.
    Value(char, usize),
}

/// Letters that stand for something.
const LETTERS: &str = "AaJjNnstux";
/// The widest zero padding, as in Slurm.
const MAX_WIDTH: usize = 10;

/// Splits a pattern into pieces. A backslash anywhere turns off all substitution.
pub fn pieces(name: &str) -> Vec<Piece> {
    if name.contains('\\') {
        return vec![Piece::Text(name.replace('\\', ""))];
    }

    let mut pieces = Vec::new();
    let mut rest = name;
    while let Some((before, after)) = rest.split_once('%') {
        let (piece, unread) = after_percent(after);
        push(&mut pieces, Piece::Text(before.to_owned()));
        push(&mut pieces, piece);
        rest = unread;
    }

    push(&mut pieces, Piece::Text(rest.to_owned()));
    pieces
}

/// The meaning of a `%` in front of this text, and the text that is still to be read.
fn after_percent(text: &str) -> (Piece, &str) {
    let digits = text.bytes().take_while(u8::is_ascii_digit).count();
    let width: usize = text[..digits].parse().unwrap_or(0);

    match text[digits..].chars().next() {
        Some(letter) if LETTERS.contains(letter) => (
            Piece::Value(letter, width.min(MAX_WIDTH)),
            &text[digits + 1..],
        ),
        // Slurm drops the sign of a width that belongs to no letter.
        _ if digits > 0 => (Piece::Text(String::new()), text),
        Some('%') => (Piece::Text("%".to_owned()), &text[1..]),
        _ => (Piece::Text("%".to_owned()), text),
    }
}

/// Adds a piece, and joins texts that follow each other.
fn push(pieces: &mut Vec<Piece>, piece: Piece) {
    match (pieces.last_mut(), piece) {
        (_, Piece::Text(text)) if text.is_empty() => {}
        (Some(Piece::Text(last)), Piece::Text(text)) => last.push_str(&text),
        (_, piece) => pieces.push(piece),
    }
}

/// The name, with what `value` says for each letter.
pub fn expand(name: &str, value: impl Fn(char) -> String) -> String {
    let piece = |piece| match piece {
        Piece::Text(text) => text,
        // The width of `%J`, which is `JOB.STEP`, applies to the job.
        Piece::Value('J', width) => {
            let id = value('J');
            let step_length = id.find('.').map_or(0, |dot| id.len() - dot);
            let width = width + step_length;
            format!("{id:0>width$}")
        }
        // Zeros go in front of numbers alone.
        Piece::Value(letter, width) => match value(letter) {
            number if number.bytes().all(|byte| byte.is_ascii_digit()) => {
                format!("{number:0>width$}")
            }
            other => other,
        },
    };
    pieces(name).into_iter().map(piece).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_those_that_slurm_gives() {
        // Each case has a pattern, and the file that Slurm made for element 1 of the array 23.
        let value = |letter| {
            let values = [
                ('x', "arr"),
                ('A', "23"),
                ('a', "1"),
                ('j', "25"),
                ('u', "root"),
                ('t', "0"),
                ('n', "0"),
            ];
            let others = [('N', "vm"), ('J', "25"), ('s', "batch")];
            let found = values
                .into_iter()
                .chain(others)
                .find(|(one, _)| *one == letter);
            found.map(|(_, value)| value.to_owned()).unwrap_or_default()
        };
        for (pattern, file) in [
            (
                "%x-%A_%a-%j-%u-%t-%n-%N-%4a-%b-%J-%s-%%.out",
                "arr-23_1-25-root-0-0-vm-0001-%b-25-batch-%.out",
            ),
            ("slurm-%A_%a.out", "slurm-23_1.out"),
            ("%", "%"),
            ("100%x", "100arr"),
            ("%5x%03a", "arr001"),
            ("\\%a", "%a"),
            ("%5z%3%j", "5z325"),
            ("%4J", "0025"),
            ("plain", "plain"),
        ] {
            assert_eq!(expand(pattern, value), file, "{pattern}");
        }
    }
}
