//! Sizes: `8G`, `512MB`, `1.5TiB`. `sizes/cases.tsv` has examples, by which the Python client is tested too.

/// The largest size that is well-formed: 4096T.
pub const MAX_BYTES: u64 = 4096 << 40;

/// An error in parsing a size.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Malformed {
    /// A number alone.
    NoUnit,
    /// A unit that isn't known.
    Unit,
    /// No number in front of the unit.
    Number,
    /// A size of zero.
    Zero,
    /// A size above [`MAX_BYTES`].
    TooLarge,
}

impl std::fmt::Display for Malformed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::NoUnit => "a size needs a unit",
            Self::Unit => "not a size with one of the units K, M, G, T, or KB, KiB and so on",
            Self::Number => "not a size",
            Self::Zero => "a size must be above zero",
            Self::TooLarge => "more than 4096T",
        })
    }
}

impl std::error::Error for Malformed {}

/// A size in bytes, rounded up. K, M, G and T are powers of 1024, also as KB or KiB; capitals make no difference.
pub fn bytes(text: &str) -> Result<u64, Malformed> {
    let digits = text.trim_end_matches(|letter: char| letter.is_ascii_alphabetic());
    let shift = match text[digits.len()..].to_ascii_lowercase().as_str() {
        "k" | "ki" | "kb" | "kib" => 10,
        "m" | "mi" | "mb" | "mib" => 20,
        "g" | "gi" | "gb" | "gib" => 30,
        "t" | "ti" | "tb" | "tib" => 40,
        "" if decimal(digits).is_some() => return Err(Malformed::NoUnit),
        _ => return Err(Malformed::Unit),
    };
    let (value, scale) = decimal(digits).ok_or(Malformed::Number)?;
    match value
        .checked_mul(1 << shift)
        .ok_or(Malformed::TooLarge)?
        .div_ceil(scale)
    {
        0 => Err(Malformed::Zero),
        bytes => u64::try_from(bytes)
            .ok()
            .filter(|bytes| *bytes <= MAX_BYTES)
            .ok_or(Malformed::TooLarge),
    }
}

/// A decimal as (numerator, power of ten): at most 18 digits before and 9 behind the point, no sign, no exponent.
pub fn decimal(text: &str) -> Option<(u128, u128)> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, "0"));
    let digits = |part: &str, most: usize| {
        !part.is_empty() && part.len() <= most && part.bytes().all(|byte| byte.is_ascii_digit())
    };
    if !digits(whole, 18) || !digits(fraction, 9) {
        return None;
    }
    let scale = 10u128.pow(fraction.len() as u32);
    Some((
        whole.parse::<u128>().ok()? * scale + fraction.parse::<u128>().ok()?,
        scale,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_case_of_the_table_holds() {
        let mut cases = 0;
        for line in include_str!("sizes/cases.tsv")
            .lines()
            .filter(|line| !line.starts_with('#'))
        {
            let (text, expected) = line.split_once('\t').expect(line);
            assert_eq!(bytes(text).ok(), expected.parse().ok(), "{text:?}");
            cases += 1;
        }
        assert!(cases > 10);
        assert_eq!(bytes("8"), Err(Malformed::NoUnit));
    }
}
