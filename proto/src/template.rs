//! Placeholders: `{name}` in a command, its environment, inputs, outputs and name.
//!
//! `{name}` is a placeholder when name is `[A-Za-z_][A-Za-z0-9_.]*` and no `$` stands in front of it; `{{name}}` is the
//! text `{name}`; every other brace stays as it is written. `template/cases.tsv` has examples, by which the Python
//! client is tested too.

mod halving;

use std::borrow::Cow;

pub use self::halving::{from_halving, is_unambiguous, to_halving};

/// A piece of a template.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Piece<'a> {
    Literal(&'a str),
    Placeholder(&'a str),
}

/// Replaces each placeholder by what `value` says; `Err` names one that has no value.
pub fn expand(text: &str, value: impl FnMut(&str) -> Option<String>) -> Result<String, String> {
    join(text, pieces(text), value)
}

/// As [`expand`], by the rules of the log before version 3: there `{{` and `}}` stood for single braces anywhere.
pub fn expand_halving(
    text: &str,
    value: impl FnMut(&str) -> Option<String>,
) -> Result<String, String> {
    join(text, halved_pieces(text), value)
}

/// Replaces the placeholders that `value` knows. All else stays as it is written, doubled braces too, so that the result
/// is a template again.
pub fn fill(text: &str, mut value: impl FnMut(&str) -> Option<String>) -> String {
    let mut filled = String::with_capacity(text.len());
    let mut begin = 0;
    let mut from = 0;
    while let Some(brace) = next_brace(text, from) {
        if let Some(name) = doubled_at(text, brace) {
            from = brace + name.len() + 4;
            continue;
        }
        let Some(name) = placeholder_at(text, brace) else {
            from = brace + 1;
            continue;
        };
        from = brace + name.len() + 2;
        if let Some(value) = value(name) {
            filled.extend([&text[begin..brace], &value]);
            begin = from;
        }
    }
    filled + &text[begin..]
}

/// The names of all placeholders in `text`, in order, repeats included.
pub fn placeholders(text: &str) -> Vec<&str> {
    pieces(text)
        .into_iter()
        .filter_map(|piece| match piece {
            Piece::Placeholder(name) => Some(name),
            Piece::Literal(_) => None,
        })
        .collect()
}

/// Whether `text` expands to itself, whatever the values are.
pub fn is_fixed(text: &str) -> bool {
    pieces(text) == [Piece::Literal(text)]
}

/// Escapes `text`, so that the result expands to `text` itself.
pub fn literal(text: &str) -> Cow<'_, str> {
    let mut escaped = String::new();
    let mut begin = 0;
    let mut from = 0;
    while let Some(brace) = next_brace(text, from) {
        from = brace + 1;
        if let Some(name) = placeholder_at(text, brace) {
            from += name.len() + 1;
            escaped.extend([&text[begin..brace], "{", &text[brace..from], "}"]);
            begin = from;
        }
    }
    if begin == 0 {
        Cow::Borrowed(text)
    } else {
        Cow::Owned(escaped + &text[begin..])
    }
}

fn join(
    text: &str,
    pieces: Vec<Piece<'_>>,
    mut value: impl FnMut(&str) -> Option<String>,
) -> Result<String, String> {
    let mut expanded = String::with_capacity(text.len());
    for piece in pieces {
        match piece {
            Piece::Literal(literal) => expanded.push_str(literal),
            Piece::Placeholder(name) => {
                expanded.push_str(&value(name).ok_or_else(|| name.to_owned())?)
            }
        }
    }
    Ok(expanded)
}

fn pieces(text: &str) -> Vec<Piece<'_>> {
    let mut pieces = Vec::new();
    let mut begin = 0;
    let mut from = 0;
    while let Some(brace) = next_brace(text, from) {
        let (piece, end) = if let Some(name) = doubled_at(text, brace) {
            let end = brace + name.len() + 3;
            (Piece::Literal(&text[brace + 1..end]), end + 1)
        } else if let Some(name) = placeholder_at(text, brace) {
            (Piece::Placeholder(name), brace + name.len() + 2)
        } else {
            from = brace + 1;
            continue;
        };
        if begin < brace {
            pieces.push(Piece::Literal(&text[begin..brace]));
        }
        pieces.push(piece);
        (begin, from) = (end, end);
    }
    if begin < text.len() || pieces.is_empty() {
        pieces.push(Piece::Literal(&text[begin..]));
    }
    pieces
}

fn halved_pieces(text: &str) -> Vec<Piece<'_>> {
    let mut pieces = Vec::new();
    let mut rest = text;
    let mut literal_end = 0;
    while let Some(brace) = rest[literal_end..]
        .find(['{', '}'])
        .map(|found| found + literal_end)
    {
        let after = &rest[brace + 1..];
        let doubled = after.starts_with(&rest[brace..=brace]);
        if doubled {
            pieces.push(Piece::Literal(&rest[..=brace]));
            (rest, literal_end) = (&after[1..], 0);
        } else if let Some(name) = placeholder_at(rest, brace) {
            pieces.push(Piece::Literal(&rest[..brace]));
            pieces.push(Piece::Placeholder(name));
            (rest, literal_end) = (&after[name.len() + 1..], 0);
        } else {
            literal_end = brace + 1;
        }
    }
    pieces.push(Piece::Literal(rest));
    pieces
}

fn next_brace(text: &str, from: usize) -> Option<usize> {
    text[from..].find('{').map(|found| from + found)
}

/// The name in `{{name}}`, if that begins with this byte.
fn doubled_at(text: &str, brace: usize) -> Option<&str> {
    let name = text[brace + 1..].strip_prefix('{').and_then(name_in)?;
    text[brace + name.len() + 3..]
        .starts_with('}')
        .then_some(name)
}

/// The name of the placeholder that begins with this byte, if one does.
fn placeholder_at(text: &str, brace: usize) -> Option<&str> {
    let name = text[brace..].strip_prefix('{').and_then(name_in)?;
    (!text[..brace].ends_with('$')).then_some(name)
}

/// The valid name in front of a closing brace, if any. The scan stops at the end of the name, so that a text of many
/// opening braces takes linear time.
fn name_in(after_brace: &str) -> Option<&str> {
    let in_name = |byte: &u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'.');
    let length = after_brace.bytes().take_while(in_name).count();
    let name = &after_brace[..length];
    let begins = name.starts_with(|first: char| first.is_ascii_alphabetic() || first == '_');
    (begins && after_brace[length..].starts_with('}')).then_some(name)
}

#[cfg(test)]
mod tests;
