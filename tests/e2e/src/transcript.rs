//! Console blocks of a Markdown file: commands behind `$ `, and what they print.

/// The line before a block that shows real output, with IDs and times that differ in every run.
const SAMPLE: &str = "<!-- sample -->";

/// A fenced block that is marked `console`.
#[derive(Debug, PartialEq, Eq)]
pub struct Block {
    /// The line of its fence in the file, from 1.
    pub line: usize,
    /// The block's commands, in order.
    pub steps: Vec<ConsoleStep>,
    /// Whether the block follows the line `<!-- sample -->`.
    pub is_sample: bool,
}

impl Block {
    /// Whether a step has printed what the block shows.
    pub fn accepts(&self, step: &ConsoleStep, output: &str) -> bool {
        let expected: Vec<&str> = step.expected.iter().map(String::as_str).collect();
        let found: Vec<&str> = output.lines().collect();
        if self.is_sample {
            resembles(&expected, &found)
        } else {
            matches(&expected, &found)
        }
    }
}

/// A command and what it prints.
#[derive(Debug, PartialEq, Eq)]
pub struct ConsoleStep {
    /// The command, without the prompt.
    pub command: String,
    /// Lines; `...` stands for any number of them, and inside a line for any text.
    pub expected: Vec<String>,
}

/// Every block of a text.
pub fn blocks(text: &str) -> Vec<Block> {
    let mut blocks = Vec::new();
    let mut open: Option<Block> = None;
    let mut previous = "";
    for (index, line) in text.lines().enumerate() {
        let is_sample = std::mem::replace(&mut previous, line) == SAMPLE;
        match &mut open {
            None if line == "```console" => {
                open = Some(Block {
                    line: index + 1,
                    steps: Vec::new(),
                    is_sample,
                })
            }
            None => {}
            Some(_) if line == "```" => blocks.extend(open.take()),
            Some(block) => match line.strip_prefix("$ ") {
                Some(command) => {
                    block.steps.push(ConsoleStep {
                        command: command.to_owned(),
                        expected: Vec::new(),
                    });
                }
                None => {
                    let step = block
                        .steps
                        .last_mut()
                        .expect("a block begins with a command");
                    step.expected.push(line.to_owned());
                }
            },
        }
    }
    assert!(open.is_none(), "a block has no end");
    blocks
}

/// Whether lines are as expected, with `...` as a wildcard.
pub fn matches(expected: &[&str], found: &[&str]) -> bool {
    match (expected.split_first(), found.split_first()) {
        (None, None) => true,
        (Some((&"...", rest)), _) => {
            (0..=found.len()).any(|skipped| matches(rest, &found[skipped..]))
        }
        (Some((first, rest)), Some((line, others))) => {
            line_matches(first, line) && matches(rest, others)
        }
        (None, Some(_)) | (Some(_), None) => false,
    }
}

/// Whether each expected line is among those found, apart from spacing and words with digits.
fn resembles(expected: &[&str], found: &[&str]) -> bool {
    let found: Vec<String> = found
        .iter()
        .map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "))
        .collect();
    expected
        .iter()
        .filter(|line| line.trim() != "...")
        .all(|line| {
            let words = line.split_whitespace().map(|word| {
                if word.contains(char::is_numeric) {
                    "..."
                } else {
                    word
                }
            });
            let pattern = words.collect::<Vec<_>>().join(" ");
            found.iter().any(|line| line_matches(&pattern, line))
        })
}

fn line_matches(expected: &str, found: &str) -> bool {
    let Some((before, after)) = expected.split_once("...") else {
        return expected.trim_end() == found.trim_end();
    };
    let Some(rest) = found.strip_prefix(before) else {
        return false;
    };
    (0..=rest.len())
        .filter(|at| rest.is_char_boundary(*at))
        .any(|at| line_matches(after, &rest[at..]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_are_found_with_their_commands() {
        let text = "a\n```console\n$ one\nx\n...\n$ two\n```\n```sh\n$ three\n```\n";
        let step = |command: &str, expected: &[&str]| ConsoleStep {
            command: command.to_owned(),
            expected: expected.iter().map(|&line| line.to_owned()).collect(),
        };
        assert_eq!(
            blocks(text),
            [Block {
                line: 2,
                steps: vec![step("one", &["x", "..."]), step("two", &[])],
                is_sample: false
            }]
        );
    }

    #[test]
    fn a_sample_may_differ_in_numbers_spacing_and_order_but_not_in_words() {
        let block =
            blocks("<!-- sample -->\n```console\n$ status\nc1  leader\nc2  follower\n```\n")
                .remove(0);
        assert!(block.accepts(&block.steps[0], "c1 follower\nc22 leader\n"));
        assert!(!block.accepts(&block.steps[0], "c1  leader\nc2  learner\n"));
    }

    #[test]
    fn dots_stand_for_lines_and_for_text() {
        assert!(matches(&[], &[]));
        assert!(matches(&["..."], &[]));
        assert!(matches(&["...", "b"], &["a", "a", "b"]));
        assert!(matches(&["job ... is done"], &["job 42 is done"]));
        assert!(!matches(&["job ... is done"], &["job 42 is lost"]));
        assert!(!matches(&["...", "b"], &["a"]));
        assert!(!matches(&["a"], &["a", "b"]));
    }
}
