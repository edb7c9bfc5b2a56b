//! The filter patterns of CloudWatch Logs for unstructured text.

use regex_automata::{meta::Regex, util::syntax};

use crate::error::{ApiResult, ensure, invalid};

const FIELD: &str = "filterPattern";

/// `%REGEX%`, or terms: `required`, `"a phrase"`, `-excluded` and `?alternative`.
#[derive(Default)]
pub struct Pattern {
    regex: Option<Regex>,
    required: Vec<String>,
    excluded: Vec<String>,
    alternatives: Vec<String>,
}

impl Pattern {
    pub fn parse(text: &str) -> ApiResult<Self> {
        let mut pattern = Self::default();
        let mut rest = text.trim();
        ensure(
            text.chars().count() <= 1_024,
            FIELD,
            "must have at most 1024 characters",
        )?;
        ensure(
            !rest.starts_with(['{', '[']),
            FIELD,
            "can't select by JSON or by columns; use terms or %REGEX%",
        )?;
        if let Some(regex) = rest
            .strip_prefix('%')
            .and_then(|rest| rest.strip_suffix('%'))
        {
            let regex = Regex::builder()
                .syntax(syntax::Config::new().unicode(false).utf8(false))
                .build(regex);
            pattern.regex =
                Some(regex.map_err(|_| invalid(FIELD, "has an invalid regular expression"))?);
            return Ok(pattern);
        }
        while !rest.is_empty() {
            let (terms, text) = match rest.split_at_checked(1) {
                Some(("-", text)) => (&mut pattern.excluded, text),
                Some(("?", text)) => (&mut pattern.alternatives, text),
                _ => (&mut pattern.required, rest),
            };
            let (term, after) = split_term(text.trim_start())
                .ok_or_else(|| invalid(FIELD, "lacks a closing quote"))?;
            terms.extend(Some(term).filter(|term| !term.trim().is_empty()));
            rest = after.trim_start();
        }
        // AWS ignores alternatives beside other terms.
        if !(pattern.required.is_empty() && pattern.excluded.is_empty()) {
            pattern.alternatives.clear();
        }
        Ok(pattern)
    }

    pub fn matches(&self, line: &str) -> bool {
        let has = |term: &String| line.contains(term.as_str());
        self.regex.as_ref().is_none_or(|regex| regex.is_match(line))
            && self.required.iter().all(has)
            && !self.excluded.iter().any(has)
            && (self.alternatives.is_empty() || self.alternatives.iter().any(has))
    }
}

/// Splits a word or a quoted phrase off the text.
fn split_term(text: &str) -> Option<(String, &str)> {
    let Some(quoted) = text.strip_prefix('"') else {
        let (word, rest) = text.split_once(char::is_whitespace).unwrap_or((text, ""));
        return Some((word.to_owned(), rest));
    };
    let mut phrase = String::new();
    let mut characters = quoted.chars();
    loop {
        match characters.next()? {
            '"' => return Some((phrase, characters.as_str())),
            '\\' => phrase.push(characters.next()?),
            character => phrase.push(character),
        }
    }
}
