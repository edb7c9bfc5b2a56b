//! `NAME=VALUES` of a sweep: `0..9`, `0..1:0.1`, `a,b,c`, or a JSON list.

mod range;

use serde_json::{Value, value::RawValue};

use self::range::Range;
use super::Malformed;

/// The names of the built-in placeholders, which a sweep can't use.
const RESERVED_NAMES: [&str; 4] = ["index", "job", "attempt", proto::task_id::PLACEHOLDER];

/// A parameter of a sweep, and its values.
#[derive(Debug, Clone, PartialEq)]
pub struct Axis {
    /// The name of its placeholder.
    pub name: String,
    /// The values; at least one.
    pub values: Values,
}

impl Axis {
    /// A warning of a value that is a range in another notation: `0-3` as in `--array`, `0:3` or `{0..3}`.
    pub fn warning(&self) -> Option<String> {
        let Values::List(values) = &self.values else {
            return None;
        };
        // Several such values, as in `18-25,26-35`, are labels.
        let mut texts = values.iter().filter(|value| value.starts_with('"'));
        let value = texts
            .next()
            .filter(|_| texts.next().is_none())?
            .trim_matches('"');
        let bare = value.trim_matches(['{', '}']);
        let (first, rest) = ["..", "-", ":"]
            .into_iter()
            .find_map(|mark| bare.split_once(mark))?;
        let range = format!("{first}..{rest}");
        Range::parse(&range)?.ok().map(|_| {
            format!(
                "`{0}={value}` is one value; for a range, write `{0}={range}`",
                self.name
            )
        })
    }
}

/// The values of a name. Those of a range are made when they are asked for: it may have a hundred million.
#[derive(Debug, Clone, PartialEq)]
pub enum Values {
    /// An explicit list, each value as JSON.
    List(Vec<String>),
    /// A range of numbers.
    Range(Range),
}

impl Values {
    /// The number of values.
    pub fn count(&self) -> u64 {
        match self {
            Self::List(values) => values.len() as u64,
            Self::Range(range) => range.count,
        }
    }

    /// The value at a position, as JSON.
    pub fn json(&self, position: u64) -> String {
        match self {
            Self::List(values) => values[position as usize].clone(),
            Self::Range(range) => range.json(position),
        }
    }
}

/// The value of `--sweep`.
pub fn axis(text: &str) -> Result<Axis, Malformed> {
    let (name, values) = text.split_once('=').ok_or_else(|| {
        Malformed::new(
            "not `NAME=VALUES`; write e.g. `lr=0.1,0.01`, `seed=0..9` or `seed=0..100:10`",
        )
    })?;
    check_name(name)?;
    Ok(Axis {
        name: name.to_owned(),
        values: values_of(values)?,
    })
}

/// Checks that a name is a valid placeholder, and not a built-in one.
pub fn check_name(name: &str) -> Result<(), Malformed> {
    if proto::template::placeholders(&format!("{{{name}}}")) != [name] {
        let rule = "a name can contain letters, digits, `_` and `.`, and must begin with a letter";
        return Err(Malformed::new(format!(
            "`{name}` is not a valid placeholder name; {rule}"
        )));
    }
    if RESERVED_NAMES.contains(&name) {
        return Err(Malformed::new(format!(
            "`{{{name}}}` is a built-in placeholder; choose another name"
        )));
    }
    Ok(())
}

/// Parses the text after `NAME=`.
pub fn values_of(text: &str) -> Result<Values, Malformed> {
    if text.starts_with('[') {
        let list: Vec<&RawValue> = serde_json::from_str(text).map_err(|error| {
            Malformed::new(format!(
                "not a JSON list such as `[0.1, \"auto\"]`: {error}"
            ))
        })?;
        return listed(
            list.into_iter()
                .map(|value| client::row::compact(value.get()))
                .collect(),
        );
    }
    if let Some(range) = Range::parse(text) {
        return range.map(Values::Range);
    }
    let values = text.split(',').map(|word| {
        if word.is_empty() {
            return Err(Malformed::new(
                "a value is empty; an empty string is written `[\"\"]`, as a JSON list",
            ));
        }
        if Range::parse(word).is_some() {
            return Err(Malformed::new(format!(
                "`{word}` is a range; give it alone, or list its values"
            )));
        }
        Ok(word_value(word).to_string())
    });
    values
        .collect::<Result<Vec<String>, Malformed>>()
        .and_then(listed)
}

/// Values that were written as a list, each as JSON.
pub fn listed(values: Vec<String>) -> Result<Values, Malformed> {
    if values.is_empty() {
        return Err(Malformed::new("there is no value; give at least one"));
    }
    Ok(Values::List(values))
}

/// A word becomes a number only if JSON prints that number identically, so that no digit is lost.
fn word_value(word: &str) -> Value {
    let number = word
        .parse::<Value>()
        .ok()
        .filter(|value| value.is_number() && format!("{value}") == word);
    number.unwrap_or_else(|| Value::String(word.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_in_another_notation_gets_a_warning() {
        let warning = |values: &str| axis(&format!("x={values}")).unwrap().warning();
        for values in ["0-3", "0:3", "{0..3}", "0-3,7"] {
            assert!(warning(values).unwrap().ends_with("`x=0..3`"), "{values}");
        }
        for values in [
            "0..3",
            "1e-3",
            "-3",
            "2024-03",
            "2024-03-01",
            "a-b",
            "18-25,26-35",
        ] {
            assert_eq!(warning(values), None, "{values}");
        }
    }

    #[test]
    fn an_axis_has_a_valid_name_and_any_number_of_values() {
        for text in ["x", "=1", "index=1", "a b=1", "1st=1"] {
            assert!(axis(text).is_err(), "{text}");
        }
        assert_eq!(axis("x=a=b").unwrap().values.json(0), r#""a=b""#);
        assert_eq!(
            axis("x=0..99999999999").unwrap().values.count(),
            100_000_000_000
        );
    }
}
