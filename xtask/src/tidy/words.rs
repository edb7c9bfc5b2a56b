//! Words that must not stand in some sources.

use super::{Source, Violation};

/// Marks the entry point of a test's child process. It is written in two halves, since this file is checked as well.
const HELPER_PROCESS: &str = concat!("#[ig", "nore = \"helper process\"]");

/// Notes to oneself and tests that don't run.
pub fn unfinished(sources: &[Source]) -> Vec<Violation> {
    // The words are written in two halves, since this file is checked as well.
    let words = [
        concat!("TO", "DO"),
        concat!("FIX", "ME"),
        concat!("X", "XX"),
        concat!("#[ig", "nore"),
    ];
    let mut broken = Vec::new();
    for source in sources {
        for (index, line) in source.text.lines().enumerate() {
            if line.contains(HELPER_PROCESS) {
                continue;
            }
            for word in words.into_iter().filter(|word| has_word(line, word)) {
                let place = format!("{}:{}", source.path, index + 1);
                broken.push(Violation {
                    place,
                    problem: format!("`{word}` is left"),
                });
            }
        }
    }
    broken
}

/// Whether the word stands alone there.
fn has_word(line: &str, word: &str) -> bool {
    let part_of_name = |c: char| c.is_alphanumeric() || c == '_';
    line.match_indices(word).any(|(at, _)| {
        let before = line[..at].chars().next_back();
        let after = line[at + word.len()..].chars().next();
        !before.is_some_and(part_of_name) && !after.is_some_and(part_of_name)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notes_to_oneself_are_found_as_whole_words() {
        let source = |text: &str| {
            vec![Source {
                path: "a.md".to_owned(),
                text: text.to_owned(),
            }]
        };
        assert_eq!(unfinished(&source(concat!("x\n// TO", "DO: y\n"))).len(), 1);
        assert_eq!(unfinished(&source(concat!("#[ig", "nore]\n"))).len(), 1);
        assert!(unfinished(&source("XXXL\n")).is_empty());
    }
}
