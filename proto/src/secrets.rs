//! References to secrets: a job holds the reference, and only its tasks see the value.

/// Secrets of one job.
pub const MOST: usize = 32;

/// The location of a secret's value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Source<'a> {
    /// `file:NAME`: a file in the directory for secrets that each worker has.
    File(&'a str),
    /// `ssm:/PATH`: a parameter of AWS Systems Manager.
    Parameter(&'a str),
}

impl<'a> Source<'a> {
    /// Parses a reference; `None` if it is malformed.
    pub fn parse(text: &'a str) -> Option<Self> {
        let letters = |text: &str, more: &[u8]| {
            text.bytes().all(|byte| {
                byte.is_ascii_alphanumeric() || b"_.-".contains(&byte) || more.contains(&byte)
            })
        };
        match text.split_once(':')? {
            ("file", name)
                if (1..=255).contains(&name.len())
                    && !name.starts_with('.')
                    && letters(name, b"") =>
            {
                Some(Self::File(name))
            }
            ("ssm", name)
                if (2..=1_011).contains(&name.len())
                    && name.starts_with('/')
                    && letters(name, b"/") =>
            {
                Some(Self::Parameter(name))
            }
            _ => None,
        }
    }
}

/// Whether a variable can have this name.
pub fn is_variable(name: &str) -> bool {
    let mut letters = name.bytes();
    let first = letters
        .next()
        .is_some_and(|letter| letter.is_ascii_alphabetic() || letter == b'_');
    first && letters.all(|letter| letter.is_ascii_alphanumeric() || letter == b'_')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_has_a_name_and_no_path() {
        assert_eq!(
            Source::parse("file:db-1.txt"),
            Some(Source::File("db-1.txt"))
        );
        assert_eq!(
            Source::parse("ssm:/lab/db"),
            Some(Source::Parameter("/lab/db"))
        );
        for wrong in [
            "", "file:", "file:a/b", "file:..", "file:.x", "file:a\n", "ssm:", "ssm:/", "ssm:lab",
            "ssm:/a b", "s3://x",
        ] {
            assert_eq!(Source::parse(wrong), None, "{wrong}");
        }
        assert!(is_variable("_A1"));
        assert!(!is_variable("1A"));
        assert!(!is_variable(""));
        assert!(!is_variable("A=B"));
    }
}
