//! `K=V`: labels and the environment.

use proto::secrets;

use super::Malformed;

/// A variable of a task's environment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Variable {
    /// `K=V`: given, with placeholders.
    Given(String, String),
    /// `K`: the caller's own, taken as it is.
    Copied(String),
}

impl Variable {
    /// The variable's name.
    pub fn name(&self) -> &str {
        match self {
            Self::Given(name, _) | Self::Copied(name) => name,
        }
    }
}

/// The value of `--label`.
pub fn label(text: &str) -> Result<(String, String), Malformed> {
    match text.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.to_owned(), value.to_owned())),
        _ => Err(Malformed::new(
            "not a label; write `key=value`, e.g. `team=ml`",
        )),
    }
}

/// The value of `--secret`.
pub fn secret(text: &str) -> Result<(String, String), Malformed> {
    match text.split_once('=') {
        Some((name, source))
            if secrets::is_variable(name) && secrets::Source::parse(source).is_some() =>
        {
            Ok((name.to_owned(), source.to_owned()))
        }
        _ => Err(Malformed::new(
            "not a secret; write `NAME=ssm:/PATH`, or `NAME=file:NAME` for a file on the worker",
        )),
    }
}

/// The value of `--webhook`. An empty one turns off the webhook of a script, a job file or the environment.
pub fn webhook(text: &str) -> Result<String, Malformed> {
    if text.is_empty() || secrets::Source::parse(text).is_some() {
        return Ok(text.to_owned());
    }
    Err(Malformed::new(
        "a webhook's URL is a secret; store it in Systems Manager and write `ssm:/PATH`, \
         or in the coordinators' `secrets_dir` and write `file:NAME`",
    ))
}

/// The value of `--env`.
pub fn variable(text: &str) -> Result<Variable, Malformed> {
    let (name, value) = text
        .split_once('=')
        .map_or((text, None), |(name, value)| (name, Some(value)));
    if !secrets::is_variable(name) {
        return Err(Malformed::new(
            "not a variable; write `NAME=value`, or `NAME` to pass on its current value",
        ));
    }
    Ok(match value {
        Some(value) => Variable::Given(name.to_owned(), value.to_owned()),
        None => Variable::Copied(name.to_owned()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_and_variables_split_at_the_first_sign() {
        assert_eq!(label("a=b=c"), Ok(("a".to_owned(), "b=c".to_owned())));
        assert_eq!(label("a="), Ok(("a".to_owned(), String::new())));
        assert!(label("a").is_err());
        assert!(label("=b").is_err());
        assert_eq!(
            variable("K=V=W"),
            Ok(Variable::Given("K".to_owned(), "V=W".to_owned()))
        );
        assert_eq!(variable("K"), Ok(Variable::Copied("K".to_owned())));
        assert_eq!(
            secret("DB=ssm:/lab/db"),
            Ok(("DB".to_owned(), "ssm:/lab/db".to_owned()))
        );
        assert!(secret("DB").is_err());
        assert!(secret("DB=hunter2").is_err());
        assert!(secret("1=file:x").is_err());
    }
}
