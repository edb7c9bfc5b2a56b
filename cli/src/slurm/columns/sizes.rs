//! Memory, CPUs and Slurm's trackable resources (TRES).

use cli_base::grammar::needs::DEFAULT_CPU_MILLI;
use proto::v1::Resources;

/// The units of memory, each 1024 times the one before.
pub const UNITS: [char; 5] = ['K', 'M', 'G', 'T', 'P'];

/// A size in one of [`UNITS`]. Without a unit, it is in the largest one of which it is a whole number of halves.
pub fn memory(mib: u64, unit: Option<char>) -> String {
    if mib == 0 {
        return "0".to_owned();
    }

    let mut amount = mib as f64 * 1024.0;
    let mut position = 0;
    while position + 1 < UNITS.len() {
        let is_final = unit.map_or(amount < 1024.0 || amount % 512.0 != 0.0, |unit| {
            unit == UNITS[position]
        });
        if is_final {
            break;
        }
        amount /= 1024.0;
        position += 1;
    }

    let decimals = if amount.fract() == 0.0 { 0 } else { 2 };
    format!("{amount:.decimals$}{}", UNITS[position])
}

/// Whole CPUs, as Slurm counts them.
pub fn cpus(resources: Resources) -> u64 {
    match resources.cpu_milli {
        0 => DEFAULT_CPU_MILLI.div_ceil(1000),
        milli => milli.div_ceil(1000),
    }
}

/// Amounts of trackable resources.
#[derive(Debug, Clone, Copy, Default)]
pub struct Tres {
    /// Whole CPUs.
    pub cpus: u64,
    /// Memory.
    pub memory_mib: u64,
    /// Nodes.
    pub nodes: u64,
    /// What Slurm would bill: the CPUs, or nothing for a step.
    pub billing: u64,
    /// GPUs.
    pub gpus: u64,
}

impl Tres {
    /// The resources of a job with this many nodes.
    pub fn of_job(each: Resources, nodes: u64) -> Self {
        Self {
            cpus: cpus(each) * nodes,
            memory_mib: each.memory_mib * nodes,
            nodes,
            billing: cpus(each) * nodes,
            gpus: u64::from(each.gpus) * nodes,
        }
    }

    /// The amounts that aren't zero, such as `cpu=2`, in the order of `scontrol`.
    pub fn parts(self, unit: Option<char>) -> Vec<String> {
        let amounts = [
            ("cpu", self.cpus.to_string()),
            ("mem", memory(self.memory_mib, unit)),
            ("node", self.nodes.to_string()),
            ("billing", self.billing.to_string()),
            ("gres/gpu", self.gpus.to_string()),
        ];

        let present = amounts.into_iter().filter(|(_, amount)| amount != "0");
        present
            .map(|(name, amount)| format!("{name}={amount}"))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_converted_only_where_that_is_exact() {
        for (mib, unit, expected) in [
            (0, None, "0"),
            (512, None, "512M"),
            (1024, None, "1G"),
            (1500, None, "1500M"),
            (1536, None, "1.50G"),
            (1536, Some('K'), "1572864K"),
            (1536, Some('M'), "1536M"),
            (1536, Some('T'), "0.00T"),
        ] {
            assert_eq!(memory(mib, unit), expected);
        }
    }
}
