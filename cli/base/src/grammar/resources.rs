//! Cpus, memory, scratch: exact decimals, never floats.

use proto::sizes::{self, decimal};

use super::{Malformed, numbers};

/// The most cpus that the parser accepts; the grid checks whether any pool has that many.
const MAX_CPUS: u128 = proto::limits::CPU_MILLI as u128 / 1_000;

/// Cpus, in thousandths: `0.001` and up; a finer fraction is rounded up.
pub fn cpu_milli(text: &str) -> Result<u64, Malformed> {
    let malformed = |what: &str| {
        Malformed::new(format!(
            "{what}; give a number of cpus such as `4` or `0.5`"
        ))
    };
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

/// A number of GPUs.
pub fn gpus(text: &str) -> Result<u32, Malformed> {
    refuse_part_of_gpu(text)?;
    numbers::whole(text).ok_or_else(|| Malformed::new(format!("`{text}` is not a number of GPUs")))
}

/// The error for a fraction names the way to share a card.
pub(super) fn refuse_part_of_gpu(text: &str) -> Result<(), Malformed> {
    let is_fraction = decimal(text).is_some_and(|(value, scale)| !value.is_multiple_of(scale));
    if is_fraction {
        return Err(Malformed::new(
            "a task can't ask for a part of a GPU; to share a card, give its worker several slots, such as `gpus = 4` or \
             `millgrid dev --gpus 4`, and ask for 1",
        ));
    }
    Ok(())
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
    let within = milli
        .filter(|milli| (1001..=100_000).contains(milli))
        .and_then(|milli| u32::try_from(milli).ok());
    within.ok_or_else(|| {
        Malformed::new("expected a factor above 1 and at most 100, e.g. `1.5` or `1.5..32G`")
    })
}

fn bytes(text: &str) -> Result<u64, Malformed> {
    sizes::bytes(text).map_err(|problem| {
        Malformed::new(format!(
            "{problem}; write a size such as `8G`, `512M` or `1.5TiB`"
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_need_a_unit_and_are_rounded_up() {
        assert_eq!(["1.5G", "1K", "1025K"].map(mib), [Ok(1536), Ok(1), Ok(2)]);
        assert_eq!(["50G", "1M", "1T"].map(gib), [Ok(50), Ok(1), Ok(1024)]);
        assert!(mib("8").unwrap_err().to_string().contains("unit"));
    }
}
