//! The processor architectures of a grid's machines.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A processor architecture, named as in Terraform.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum Architecture {
    /// Intel and AMD (x86-64)
    #[value(aliases = ["x86_64", "x86-64"])]
    Amd64,
    /// Graviton
    #[value(alias = "aarch64")]
    Arm64,
}

impl Architecture {
    /// The architecture of an EC2 instance type. Graviton has a `g` after the generation, as in `m7g` and `c6gn`.
    /// It is read from the name, because Terraform needs the release archive before it can plan.
    pub fn of_type(instance_type: &str) -> Self {
        let family = instance_type.split('.').next().unwrap_or_default();
        let options = family
            .trim_start_matches(char::is_alphabetic)
            .trim_start_matches(char::is_numeric);
        // `a1` is the first Graviton, and `-gb200` is NVIDIA's Grace.
        if options.starts_with('g') || family == "a1" || family.contains("-gb") {
            Self::Arm64
        } else {
            Self::Amd64
        }
    }

    /// The other of the two.
    pub fn other(self) -> Self {
        match self {
            Self::Amd64 => Self::Arm64,
            Self::Arm64 => Self::Amd64,
        }
    }
}

impl fmt::Display for Architecture {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Amd64 => "x86-64",
            Self::Arm64 => "arm64",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_an_instance_type_tells_its_architecture() {
        for name in [
            "m7g.large",
            "c6gn.metal",
            "g5g.xlarge",
            "is4gen.large",
            "a1.large",
            "p6e-gb200.36xlarge",
        ] {
            assert_eq!(Architecture::of_type(name), Architecture::Arm64, "{name}");
        }
        for name in [
            "m7i-flex.large",
            "g5.xlarge",
            "g4dn.xlarge",
            "gr6.4xlarge",
            "p6-b200.48xlarge",
            "u-6tb1.metal",
        ] {
            assert_eq!(Architecture::of_type(name), Architecture::Amd64, "{name}");
        }
    }
}
