//! Usage errors as a one-line message and a one-line hint.

use std::error::Error;

use clap::error::{ContextKind, ContextValue, ErrorKind};

/// Verbs that are never suggested for a typo, because they can't be undone.
pub const DESTRUCTIVE_VERBS: [&str; 6] = ["reset", "delete", "kill", "lose", "remove", "rm"];

/// The message, and the hint (which may be empty).
pub fn of(error: &clap::Error) -> (String, String) {
    let text = without_secret(error);
    let first = text.lines().next().unwrap_or_default();
    let mut message = first
        .strip_prefix("error: ")
        .unwrap_or(first)
        .trim_end()
        .to_owned();
    // clap lists the missing arguments on separate, indented lines.
    if error.kind() == ErrorKind::MissingRequiredArgument {
        let missing: Vec<&str> = text
            .lines()
            .skip(1)
            .take_while(|line| line.starts_with("  "))
            .map(str::trim)
            .collect();
        message = format!("missing {}", missing.join(", "));
    }
    let suggestion = [
        ContextKind::SuggestedArg,
        ContextKind::SuggestedSubcommand,
        ContextKind::SuggestedValue,
    ]
    .into_iter()
    .find_map(|kind| error.get(kind).and_then(harmless));
    let valid = match error.get(ContextKind::ValidValue) {
        Some(ContextValue::Strings(values)) if !values.is_empty() => {
            Some(format!("expected one of: {}", values.join(", ")))
        }
        _ => None,
    };
    let hint = match suggestion.as_deref() {
        Some("--timeout") => {
            "did you mean `--timeout`? It limits only this command; `--time` limits tasks"
                .to_owned()
        }
        Some("--output") if message.contains("--out'") => {
            "`--out` is an option of `submit` and `run`; `--output` sets the format".to_owned()
        }
        Some(word) => format!("did you mean `{word}`?"),
        None => valid.unwrap_or_default(),
    };
    (message, hint)
}

/// clap's message. An invalid `--webhook` is usually the secret URL itself, and is left out.
fn without_secret(error: &clap::Error) -> String {
    match (error.get(ContextKind::InvalidArg), error.source()) {
        (Some(ContextValue::String(option)), Some(cause)) if option.starts_with("--webhook ") => {
            format!("invalid value for '{option}': {cause}")
        }
        _ => error.to_string(),
    }
}

/// The nearest word, the last of those that clap found, unless it removes something.
fn harmless(value: &ContextValue) -> Option<String> {
    let words = match value {
        ContextValue::String(word) => std::slice::from_ref(word),
        ContextValue::Strings(words) => words,
        _ => return None,
    };
    words
        .last()
        .filter(|word| !DESTRUCTIVE_VERBS.contains(&word.as_str()))
        .cloned()
}
