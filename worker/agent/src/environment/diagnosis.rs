//! The kind of a build's failure. The exit codes of uv, pip, micromamba and pixi don't tell, so this reads their messages.

/// The signs of a failed connection, a broken transfer, or a server that is down or overloaded.
const NETWORK: &[&str] = &[
    // uv and pixi
    "Request failed after",
    "error sending request",
    "error decoding response body",
    "HTTP status server error",
    "Too Many Requests",
    // pip
    "after connection broken by",
    "Max retries exceeded",
    "HTTP error 5",
    "incomplete-download",
    // micromamba
    "Download error (",
    "Transfer finalized, status: 5",
    "Transfer finalized, status: 429",
];

/// The signs of a wrong name or version, from uv, pip, micromamba and pixi.
const NO_SOLUTION: &[&str] = &[
    "No solution found when resolving",
    "No matching distribution found",
    "Could not solve for environment specs",
    "Cannot solve the request",
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Diagnosis {
    /// The same command may succeed in a moment.
    Network,
    /// No packages satisfy the job's requirements, which is rarely the worker's fault.
    NoSolution,
    Unknown,
}

impl Diagnosis {
    pub fn of(output: &[u8]) -> Self {
        // The tools wrap their messages, and draw lines in the margin.
        let output = String::from_utf8_lossy(output);
        let words: Vec<&str> = output
            .split_whitespace()
            .filter(|word| word.is_ascii())
            .collect();
        let text = words.join(" ");
        let has_any = |signs: &[&str]| signs.iter().any(|sign| text.contains(sign));

        // pip also finds no distribution when it can't reach the index.
        if has_any(NETWORK) {
            Self::Network
        } else if has_any(NO_SOLUTION) {
            Self::NoSolution
        } else {
            Self::Unknown
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_recorded_messages_of_each_tool_are_recognized() {
        for case in include_str!("diagnosis.txt").split("\n== ").skip(1) {
            let (title, output) = case.split_once('\n').expect("a case has a title");
            let found = Diagnosis::of(output.as_bytes());
            assert!(
                title.ends_with(&format!(": {found:?}")),
                "{title}, not {found:?}"
            );
        }
    }
}
