//! Cpus, memory, scratch: exact decimals, never floats.

use proto::sizes::{self, decimal};

use super::Malformed;

/// The most cpus that the parser accepts; the grid checks whether any pool has that many.
const MAX_CPUS: u128 = proto::limits::CPU_MILLI as u128 / 1_000;

/// Cpus, in thousandths: `0.001` and up; a finer fraction is rounded up.
pub fn cpu_milli(text: &str) -> Result<u64, Malformed> {
    let malformed = |what: &str| Malformed::new(format!("{what}; give a number of cpus such as `4` or `0.5`"));
    let (value, scale) = decimal(text).ok_or_else(|| malformed("not a number"))?;
    if value == 0 {
        return Err(malformed("a task needs more than 0 cpus"));
    }
    if value * 1000 < scale {
        return Err(malformed("less than 0.001 cpus"));
    }
    if value > MAX_CPUS * scale {
        return Err(malformed("more than 1000000 cpus"));
    }
    Ok((value * 1000).div_ceil(scale) as u64)
}

/// Memory in MiB, rounded up.
pub fn mib(text: &str) -> Result<u64, Malformed> {
    bytes(text).map(|bytes| bytes.div_ceil(1 << 20))
}

/// Scratch in GiB, rounded up.
pub fn gib(text: &str) -> Result<u64, Malformed> {
    bytes(text).map(|bytes| bytes.div_ceil(1 << 30))
}

/// A factor above 1 and up to 100, in thousandths; a finer fraction is rounded up.
pub fn factor_milli(text: &str) -> Result<u32, Malformed> {
    let milli = decimal(text).map(|(value, scale)| (value * 1000).div_ceil(scale));
    let within = milli.filter(|milli| (1001..=100_000).contains(milli)).and_then(|milli| u32::try_from(milli).ok());
    within.ok_or_else(|| Malformed::new("expected a factor above 1 and at most 100, e.g. `1.5` or `1.5..32G`"))
}

fn bytes(text: &str) -> Result<u64, Malformed> {
    sizes::bytes(text)
        .map_err(|problem| Malformed::new(format!("{problem}; write a size such as `8G`, `512M` or `1.5TiB`")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check<T: PartialEq + std::fmt::Debug>(parse: fn(&str) -> Result<T, Malformed>, table: &[(&str, Option<T>)]) {
        for (text, expected) in table {
            assert_eq!(parse(text).ok().as_ref(), expected.as_ref(), "{text:?}");
        }
    }

    #[test]
    fn cpus_are_decimals_from_a_thousandth_on() {
        check(
            cpu_milli,
            &[
                ("1", Some(1000)),
                ("0.5", Some(500)),
                ("0.001", Some(1)),
                ("1.0005", Some(1001)),
                ("1000000", Some(1_000_000_000)),
                ("1000001", None),
                ("0", None),
                ("0.0", None),
                ("0.0001", None),
                ("-1", None),
                ("+1", None),
                ("1e3", None),
                ("1,5", None),
                ("four", None),
                ("NaN", None),
                (".5", None),
                ("", None),
                ("99999999999999999999999", None),
            ],
        );
    }

    #[test]
    fn sizes_need_a_unit_and_are_rounded_up() {
        check(
            mib,
            &[
                ("8G", Some(8192)),
                ("8Gi", Some(8192)),
                ("1.5G", Some(1536)),
                ("1K", Some(1)),
                ("1025K", Some(2)),
                ("512m", Some(512)),
                ("4096T", Some(4096 << 20)),
                ("4097T", None),
                ("8", None),
                ("8GB", Some(8192)),
                ("8GiB", Some(8192)),
                ("0G", None),
                ("-1G", None),
                ("G", None),
                ("1 G", None),
                ("1é", None),
                ("", None),
            ],
        );
        check(gib, &[("50G", Some(50)), ("1M", Some(1)), ("1T", Some(1024))]);
        assert!(mib("8").unwrap_err().to_string().contains("unit"));
    }
}
