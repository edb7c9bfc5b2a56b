//! Regular expressions for lines of logs, which need not be UTF-8.

use std::{str::FromStr, sync::Arc};

use regex_automata::{meta::Regex, util::syntax};

use super::Malformed;

/// A pattern whose matching takes time in proportion to the line. Classes and case folding are those of ASCII.
#[derive(Debug, Clone)]
pub struct Pattern(Arc<Regex>);

impl Pattern {
    /// Whether the pattern matches anywhere in a line, given without its newline.
    pub fn matches(&self, line: &[u8]) -> bool {
        self.0.is_match(line.strip_suffix(b"\r").unwrap_or(line))
    }
}

impl FromStr for Pattern {
    type Err = Malformed;

    fn from_str(text: &str) -> Result<Self, Malformed> {
        let bytes = syntax::Config::new().unicode(false).utf8(false);
        let built = Regex::builder()
            .syntax(bytes)
            .configure(Regex::config().utf8_empty(false))
            .build(text);
        built.map(|regex| Self(Arc::new(regex))).map_err(|error| {
            let problem = error
                .syntax_error()
                .map_or("too large".to_owned(), ToString::to_string);
            let problem = problem
                .lines()
                .last()
                .unwrap_or_default()
                .trim_start_matches("error: ");
            Malformed::new(format!(
                "{problem}; write a regular expression, with `\\` before a literal `(`, `[` or `*`"
            ))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_any_bytes_and_wrong_ones_are_refused() {
        let table: [(&str, &[u8], bool); 6] = [
            ("(?i)error|warn", b"\xff ERROR", true),
            (r"\bloss \d+$", b"loss 12\r", true),
            ("größe", "die größe".as_bytes(), true),
            (r"^\w+$", "größe".as_bytes(), false),
            ("a.b", b"a\xffb", true),
            ("^b", b"ab", false),
        ];
        for (pattern, line, expected) in table {
            assert_eq!(
                pattern.parse::<Pattern>().unwrap().matches(line),
                expected,
                "{pattern}"
            );
        }
        assert!(
            "(".parse::<Pattern>()
                .unwrap_err()
                .to_string()
                .starts_with("unclosed group;")
        );
    }
}
