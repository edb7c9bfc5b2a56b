//! The ranges of a sweep: `0..9`, `001..100`, `0..1:0.1`, `1e-4..3e-4:1e-4`. They are computed in whole numbers, so no value
//! has a rounding error.

use crate::grammar::Malformed;

/// `first`, `first + step`, ..., in units of ten to the power of `unit`.
#[derive(Debug, Clone, PartialEq)]
pub struct Range {
    /// The number of values; at least one.
    pub count: u64,
    first: i64,
    step: i64,
    unit: i32,
    notation: Notation,
}

/// The way in which a range's values are written, which is that of its bounds.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Notation {
    Decimal,
    /// Text of this width, with zeros in front.
    Padded(usize),
    /// With this exponent.
    Scientific(i32),
}

/// `digits` times ten to the power of `unit`.
#[derive(Clone, Copy)]
struct Number {
    digits: i64,
    unit: i32,
    /// The exponent that was written.
    exponent: Option<i32>,
}

impl Range {
    /// Parses a range; `None` if the text doesn't begin like one.
    pub fn parse(text: &str) -> Option<Result<Self, Malformed>> {
        let (first, rest) = text.split_once("..")?;
        let (last, step) = rest
            .split_once(':')
            .map_or((rest, None), |(last, step)| (last, Some(step)));
        number(first).map(|_| Self::of(text, [first, last], step))
    }

    fn of(text: &str, bounds: [&str; 2], step: Option<&str>) -> Result<Self, Malformed> {
        let malformed = || {
            Malformed::new(format!(
                "`{text}` is not a range; write `0..9`, `0..100:10` or `0..1:0.1`"
            ))
        };
        let [Some(first), Some(last), Some(stride)] =
            [bounds[0], bounds[1], step.unwrap_or("1")].map(number)
        else {
            return Err(malformed());
        };
        let numbers = [first, last, stride];
        let exponent = numbers.iter().find_map(|number| number.exponent);
        let unit = numbers
            .iter()
            .map(|number| number.unit)
            .min()
            .unwrap_or_default();
        let scaled = |number: Number| {
            number
                .digits
                .checked_mul(10i64.checked_pow((number.unit - unit) as u32)?)
        };
        let [Some(first), Some(last), Some(stride)] = numbers.map(scaled) else {
            return Err(Malformed::new(format!("`{text}` has too many digits")));
        };
        if stride <= 0 {
            return Err(malformed());
        }
        if last < first {
            return Err(Malformed::new(format!(
                "the range `{text}` runs backwards; begin with the lower end"
            )));
        }
        let count = last.abs_diff(first) / stride as u64 + 1;
        if step.is_none() && (exponent.is_some() || (count == 1 && last > first)) {
            return Err(Malformed::new(format!(
                "the range `{text}` needs a step, as in `0..1:0.1`"
            )));
        }
        let is_padded = |bound: &&str| bound.len() > 1 && bound.starts_with('0');
        let notation = match exponent {
            Some(exponent) => Notation::Scientific(exponent),
            None if unit == 0 && first >= 0 && bounds.iter().any(is_padded) => {
                Notation::Padded(bounds[0].len().max(bounds[1].len()))
            }
            None => Notation::Decimal,
        };
        Ok(Self {
            count,
            first,
            step: stride,
            unit,
            notation,
        })
    }

    /// The value at a position, as JSON.
    pub fn json(&self, position: u64) -> String {
        let value = i128::from(self.first) + i128::from(self.step) * i128::from(position);
        match self.notation {
            Notation::Padded(width) => format!("\"{value:0width$}\""),
            Notation::Scientific(exponent) if value != 0 => {
                format!(
                    "{}e{exponent}",
                    decimal(value, (exponent - self.unit) as usize)
                )
            }
            _ => decimal(value, self.unit.min(0).unsigned_abs() as usize),
        }
    }
}

fn number(text: &str) -> Option<Number> {
    let (mantissa, exponent) = match text.split_once(['e', 'E']) {
        Some((mantissa, exponent)) => (mantissa, Some(i32::from(exponent.parse::<i8>().ok()?))),
        None => (text, None),
    };
    let unsigned = mantissa.strip_prefix('-').unwrap_or(mantissa);
    let (whole, fraction) = unsigned.split_once('.').unwrap_or((unsigned, ""));
    let is_plain = |part: &str, most: usize| {
        part.len() <= most && part.bytes().all(|byte| byte.is_ascii_digit())
    };
    if whole.is_empty() || unsigned.ends_with('.') || !is_plain(whole, 15) || !is_plain(fraction, 9)
    {
        return None;
    }
    let digits = mantissa.replace('.', "").parse().ok()?;
    Some(Number {
        digits,
        unit: exponent.unwrap_or_default() - fraction.len() as i32,
        exponent,
    })
}

/// Formats a fixed-point number without trailing zeros.
fn decimal(value: i128, decimals: usize) -> String {
    if decimals == 0 {
        return value.to_string();
    }
    let digits = format!("{:0width$}", value.unsigned_abs(), width = decimals + 1);
    let (whole, fraction) = digits.split_at(digits.len() - decimals);
    let text = format!("{}{whole}.{fraction}", if value < 0 { "-" } else { "" });
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}
