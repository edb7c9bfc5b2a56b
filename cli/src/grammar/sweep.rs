//! `NAME=VALUES` of a sweep: `0..9`, `0..1:0.1`, `a,b,c`, or a JSON list.

use serde_json::Value;

use super::Malformed;

/// Digits behind the point of a range.
const MAX_DECIMALS: usize = 9;
/// The names of the built-in placeholders, which a sweep can't use.
const TAKEN: [&str; 3] = ["index", "job", "attempt"];

/// A parameter of a sweep, and its values.
#[derive(Debug, Clone, PartialEq)]
pub struct Axis {
    /// The name of its placeholder.
    pub name: String,
    /// The values; at least one.
    pub values: Values,
}

/// The values of a name. Those of a range are made when they are asked for: it may have a hundred million.
#[derive(Debug, Clone, PartialEq)]
pub enum Values {
    /// An explicit list.
    List(Vec<Value>),
    /// `first`, `first + step`, ..., in units of the last decimal.
    Range {
        /// The first value.
        first: i64,
        /// The increment, above zero.
        step: i64,
        /// The number of values; at least one.
        count: u64,
        /// Digits behind the point.
        decimals: usize,
    },
}

impl Values {
    /// The number of values.
    pub fn count(&self) -> u64 {
        match self {
            Self::List(values) => values.len() as u64,
            Self::Range { count, .. } => *count,
        }
    }

    /// The value at a position, as JSON.
    pub fn json(&self, position: u64) -> String {
        match self {
            Self::List(values) => values[position as usize].to_string(),
            Self::Range { first, step, decimals, .. } => decimal(first + step * position as i64, *decimals),
        }
    }
}

/// The value of `--sweep`.
pub fn axis(text: &str) -> Result<Axis, Malformed> {
    let (name, values) = text.split_once('=').ok_or_else(|| {
        Malformed::new("not `NAME=VALUES`; write e.g. `lr=0.1,0.01`, `seed=0..9` or `seed=0..100:10`")
    })?;
    check_name(name)?;
    Ok(Axis { name: name.to_owned(), values: values_of(values)? })
}

/// Checks that a name is a valid placeholder, and not a built-in one.
pub fn check_name(name: &str) -> Result<(), Malformed> {
    if proto::template::placeholders(&format!("{{{name}}}")) != [name] {
        let rule = "a name can contain letters, digits, `_` and `.`, and must begin with a letter";
        return Err(Malformed::new(format!("`{name}` is not a valid placeholder name; {rule}")));
    }
    if TAKEN.contains(&name) {
        return Err(Malformed::new(format!("`{{{name}}}` is a built-in placeholder; choose another name")));
    }
    Ok(())
}

/// Parses the text after `NAME=`.
pub fn values_of(text: &str) -> Result<Values, Malformed> {
    if text.starts_with('[') {
        let list: Value = text
            .parse()
            .map_err(|error| Malformed::new(format!("not a JSON list such as `[0.1, \"auto\"]`: {error}")))?;
        let Value::Array(list) = list else { return Err(Malformed::new("not a JSON list")) };
        return listed(list);
    }
    if let Some(range) = range(text) {
        return range;
    }
    let values = text.split(',').map(|word| {
        if word.is_empty() {
            return Err(Malformed::new("a value is empty; an empty string is written `[\"\"]`, as a JSON list"));
        }
        if range(word).is_some() {
            return Err(Malformed::new(format!("`{word}` is a range; give it alone, or list its values")));
        }
        Ok(word_value(word))
    });
    values.collect::<Result<Vec<Value>, Malformed>>().and_then(listed)
}

/// Values that were written as a list, each with its type.
pub fn listed(values: Vec<Value>) -> Result<Values, Malformed> {
    if values.is_empty() {
        return Err(Malformed::new("there is no value; give at least one"));
    }
    Ok(Values::List(values))
}

/// A word becomes a number only if JSON prints that number identically, so that no digit is lost.
fn word_value(word: &str) -> Value {
    let number = word.parse::<Value>().ok().filter(|value| value.is_number() && format!("{value}") == word);
    number.unwrap_or_else(|| Value::String(word.to_owned()))
}

/// Parses a range; `None` if the text doesn't look like one.
fn range(text: &str) -> Option<Result<Values, Malformed>> {
    let (first, rest) = text.split_once("..")?;
    let first = number(first)?;
    let (last, step) = rest.split_once(':').map_or((rest, "1"), |(last, step)| (last, step));
    let malformed = || Malformed::new(format!("`{text}` is not a range; write `0..9`, `0..100:10` or `0..1:0.1`"));
    let (Some(last), Some(step)) = (number(last), number(step)) else { return Some(Err(malformed())) };
    let decimals = [first, last, step].iter().map(|(_, decimals)| *decimals).max().unwrap_or_default();
    let scaled = |(digits, own): (i64, usize)| digits.checked_mul(10i64.pow((decimals - own) as u32));
    let (Some(first), Some(last), Some(step)) = (scaled(first), scaled(last), scaled(step)) else {
        return Some(Err(Malformed::new(format!("`{text}` has too many digits"))));
    };
    if step <= 0 {
        return Some(Err(malformed()));
    }
    if last < first {
        let message = format!("the range `{text}` runs backwards; begin with the lower end");
        return Some(Err(Malformed::new(message)));
    }
    let count = last.abs_diff(first) / step as u64 + 1;
    Some(Ok(Values::Range { first, step, count, decimals }))
}

/// Digits without their point, and how many of them stood behind it.
fn number(text: &str) -> Option<(i64, usize)> {
    let digits = text.strip_prefix('-').unwrap_or(text);
    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    let plain = |part: &str| part.bytes().all(|byte| byte.is_ascii_digit());
    let malformed = whole.is_empty()
        || digits.ends_with('.')
        || !plain(whole)
        || !plain(fraction)
        || whole.len() > 15
        || fraction.len() > MAX_DECIMALS;
    let value = (!malformed).then(|| format!("{whole}{fraction}").parse::<i64>().ok()).flatten()?;
    Some((if text.starts_with('-') { -value } else { value }, fraction.len()))
}

/// Formats a fixed-point number without trailing zeros.
fn decimal(value: i64, decimals: usize) -> String {
    if decimals == 0 {
        return value.to_string();
    }
    let digits = format!("{:0width$}", value.unsigned_abs(), width = decimals + 1);
    let (whole, fraction) = digits.split_at(digits.len() - decimals);
    let text = format!("{}{whole}.{fraction}", if value < 0 { "-" } else { "" });
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_ranges_words_or_json() {
        for (text, expected) in [
            ("x=0..3", Some("0 1 2 3")),
            ("x=0..10:5", Some("0 5 10")),
            ("x=0..9:4", Some("0 4 8")),
            ("x=-1..1", Some("-1 0 1")),
            ("x=0..1:0.25", Some("0 0.25 0.5 0.75 1")),
            ("x=-0.1..0.1:0.1", Some("-0.1 0 0.1")),
            ("x=7", Some("7")),
            ("x=0.1,0.10,1e-3,auto,007", Some(r#"0.1 "0.10" "1e-3" "auto" "007""#)),
            ("x=a=b", Some(r#""a=b""#)),
            ("x=../a,../b", Some(r#""../a" "../b""#)),
            (r#"x=[1, "", {"a":2}, null]"#, Some(r#"1 "" {"a":2} null"#)),
            ("x", None),
            ("x=", None),
            ("x=a,,b", None),
            ("x=[]", None),
            ("x=[1", None),
            ("x=9..0", None),
            ("x=0..9:0", None),
            ("x=0..9:-1", None),
            ("x=0..x", None),
            ("x=0..9,12", None),
            ("=1", None),
            ("index=1", None),
            ("a b=1", None),
            ("1st=1", None),
        ] {
            let values = axis(text).ok().map(|axis| axis.values);
            let words =
                values.map(|values| (0..values.count()).map(|at| values.json(at)).collect::<Vec<_>>().join(" "));
            assert_eq!(words.as_deref(), expected, "{text}");
        }
        assert_eq!(axis("x=0..99999999999").unwrap().values.count(), 100_000_000_000);
    }
}
