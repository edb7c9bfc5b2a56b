//! Translates templates between today's syntax and that of rules 2, in which `{{` and `}}` stand for single braces
//! everywhere.

use super::{Piece, halved_pieces, literal, pieces};

/// A piece of a template, with adjacent literals joined.
#[derive(PartialEq)]
enum Part<'a> {
    Text(String),
    Placeholder(&'a str),
}

/// Whether `text` means the same in both syntaxes.
pub fn is_unambiguous(text: &str) -> bool {
    !(text.contains("{{") || text.contains("}}"))
        || parts(pieces(text)) == parts(halved_pieces(text))
}

/// The template in the syntax of rules 2 that means what `text` means today.
pub fn to_halving(text: &str) -> String {
    if is_unambiguous(text) {
        return text.to_owned();
    }
    write(&parts(pieces(text)), |text| {
        text.replace('{', "{{").replace('}', "}}")
    })
}

/// The template that means today what `text` meant under rules 2. `None` if there is none: today's syntax can't put
/// braces directly around a placeholder, as `{{{index}}}` did.
pub fn from_halving(text: &str) -> Option<String> {
    if is_unambiguous(text) {
        return Some(text.to_owned());
    }
    let meant = parts(halved_pieces(text));
    let written = write(&meant, |text| literal(text).into_owned());
    let is_faithful = parts(pieces(&written)) == meant;
    is_faithful.then_some(written)
}

fn parts(pieces: Vec<Piece<'_>>) -> Vec<Part<'_>> {
    let mut parts = Vec::new();
    for piece in pieces {
        match (piece, parts.last_mut()) {
            (Piece::Literal(""), _) => {}
            (Piece::Literal(more), Some(Part::Text(text))) => text.push_str(more),
            (Piece::Literal(text), _) => parts.push(Part::Text(text.to_owned())),
            (Piece::Placeholder(name), _) => parts.push(Part::Placeholder(name)),
        }
    }
    parts
}

fn write(parts: &[Part<'_>], escape: impl Fn(&str) -> String) -> String {
    let written = |part: &Part<'_>| match part {
        Part::Text(text) => escape(text),
        Part::Placeholder(name) => format!("{{{name}}}"),
    };
    parts.iter().map(written).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::template::{expand, expand_halving};

    #[test]
    fn old_templates_are_rewritten_where_they_differ() {
        for (old, new) in [
            ("BEGIN {{print 1}}", Some("BEGIN {print 1}")),
            ("{{\"a\":{index}}}", Some("{\"a\":{index}}")),
            ("{{index}} ${X} {}", Some("{{index}} ${X} {}")),
            ("{{{index}}}", None),
        ] {
            assert_eq!(from_halving(old).as_deref(), new, "{old}");
        }
    }

    #[test]
    fn every_short_template_keeps_its_meaning_in_both_directions() {
        let value = |_: &str| Some("7".to_owned());
        let mut texts = vec![String::new()];
        for _ in 0..7 {
            texts = texts
                .iter()
                .flat_map(|text| ['{', '}', 'a', '$'].map(|next| format!("{text}{next}")))
                .collect();
            for text in &texts {
                assert_eq!(
                    expand_halving(&to_halving(text), value),
                    expand(text, value),
                    "{text}"
                );
                match from_halving(text) {
                    Some(new) => {
                        assert_eq!(expand(&new, value), expand_halving(text, value), "{text}")
                    }
                    None => assert!(text.contains("{{{a"), "{text}"),
                }
            }
        }
    }
}
