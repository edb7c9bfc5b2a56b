//! Takes secrets, account IDs and the caller's ARN out of a report, which is meant to be sent to strangers.

use regex_automata::meta::Regex;
use serde_json::Value;

/// Each pattern with its replacement. They apply in this order.
const PATTERNS: [(&str, &str); 6] = [
    // A presigned URL has its signature in the query.
    (r#"\?[^ "'`]+=[^ "'`]+"#, "?<secret>"),
    (r"mg1\.[A-Za-z0-9_.=-]+", "<secret>"),
    (r"(AKIA|ASIA)[A-Z0-9]{16}", "<secret>"),
    // Secret keys, session tokens and the lines of a PEM file.
    (r"[A-Za-z0-9+/=]{40,}", "<secret>"),
    (r"[A-Za-z0-9._+-]+@[A-Za-z0-9-]+\.[A-Za-z0-9.-]+", "<email>"),
    (r"(?-u:\b)[0-9]{12}(?-u:\b)", "<account>"),
];

/// Replaces what must not leave this machine.
pub struct Redactor {
    /// Texts that are known to identify the user, each with its replacement.
    known: Vec<(String, &'static str)>,
    patterns: Vec<(Regex, &'static str)>,
}

impl Redactor {
    /// A redactor that also knows the caller's ARN, the account's ID and the user's home directory.
    pub fn new(caller: &str, account: &str, home: &str) -> Self {
        let known = [(caller, "<caller>"), (account, "<account>"), (home, "~")]
            .into_iter()
            // A home of `/` is in every path.
            .filter(|(text, _)| text.len() > 1)
            .map(|(text, replacement)| (text.to_owned(), replacement))
            .collect();
        let patterns = PATTERNS
            .into_iter()
            .map(|(pattern, replacement)| {
                let regex = Regex::new(pattern).expect("the pattern is valid");
                (regex, replacement)
            })
            .collect();
        Self { known, patterns }
    }

    /// Redacts every string in a document.
    pub fn redact(&self, value: &mut Value) {
        match value {
            Value::String(text) => *text = self.text(text),
            Value::Array(items) => items.iter_mut().for_each(|item| self.redact(item)),
            Value::Object(fields) => fields.values_mut().for_each(|field| self.redact(field)),
            Value::Null | Value::Bool(_) | Value::Number(_) => {}
        }
    }

    fn text(&self, text: &str) -> String {
        let mut text = text.to_owned();
        for (known, replacement) in &self.known {
            text = text.replace(known.as_str(), replacement);
        }
        for (regex, replacement) in &self.patterns {
            text = replace_all(regex, &text, replacement);
        }
        text
    }
}

fn replace_all(regex: &Regex, text: &str, replacement: &str) -> String {
    let mut result = String::new();
    let mut copied = 0;
    for found in regex.find_iter(text) {
        result.push_str(&text[copied..found.start()]);
        result.push_str(replacement);
        copied = found.end();
    }
    result + &text[copied..]
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn redacted(text: &str) -> Value {
        let caller = "arn:aws:iam::111111111111:user/ann";
        let mut document = json!({ "lines": [text] });
        Redactor::new(caller, "111111111111", "/home/ann").redact(&mut document);
        document["lines"][0].clone()
    }

    #[test]
    fn identities_and_secrets_are_replaced() {
        let secret_key = "a/B+".repeat(10);
        for (text, expected) in [
            (
                "arn:aws:iam::111111111111:user/ann may not",
                "<caller> may not",
            ),
            (
                "lab-millgrid-111111111111-us-east-2",
                "lab-millgrid-<account>-us-east-2",
            ),
            ("222222222222.dkr.ecr", "<account>.dkr.ecr"),
            ("see /home/ann/.local", "see ~/.local"),
            ("Admin/ann@example.com", "Admin/<email>"),
            (
                "https://b/key?X-Amz-Signature=1&a=b ended",
                "https://b/key?<secret> ended",
            ),
            (
                "key ASIAABCDEFGHIJKLMNOP, mg1.Cg-to_",
                "key <secret>, <secret>",
            ),
            (secret_key.as_str(), "<secret>"),
        ] {
            assert_eq!(redacted(text), expected);
        }
    }

    #[test]
    fn what_explains_a_failure_stays() {
        let text = "i-0123456789012abcd: é is not authorized to perform ec2:CreateFleet in eu-north-1a. Why?";
        assert_eq!(redacted(text), text);
    }
}
