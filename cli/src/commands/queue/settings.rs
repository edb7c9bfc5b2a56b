//! The options that configure a queue.

use proto::v1::{Placement, QueueSettings, QuotaSettings};

use crate::grammar::numbers;

/// Options of create and set; what isn't named stays as it is.
#[derive(Debug, Clone, Default, clap::Args)]
pub struct Settings {
    /// Fair-share weight, 1 to 10000 [new queues: 1]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=10_000), allow_hyphen_values = true)]
    weight: Option<u32>,
    /// Maximum number of running tasks; `none` removes the limit
    #[arg(long, value_name = "N", value_parser = numbers::limit::<u64>, allow_hyphen_values = true)]
    max_running: Option<u64>,
    /// Maximum CPUs in use; `none` removes the limit
    #[arg(long, value_name = "N", value_parser = numbers::cpu_limit, allow_hyphen_values = true)]
    max_cpus: Option<u64>,
    /// Maximum memory in use, e.g. 64G; `none` removes the limit
    #[arg(long, value_name = "SIZE", value_parser = numbers::memory_limit, allow_hyphen_values = true)]
    max_mem: Option<u64>,
    /// Maximum number of waiting tasks, beyond which jobs are rejected; `none` removes the limit
    #[arg(long, value_name = "N", value_parser = numbers::limit::<u64>, allow_hyphen_values = true)]
    max_queued: Option<u64>,
    /// Guaranteed running tasks: below N, this queue goes before queues that have their guarantee; `none` removes it
    #[arg(long, value_name = "N", value_parser = numbers::limit::<u64>, allow_hyphen_values = true)]
    guarantee_running: Option<u64>,
    /// Guaranteed CPUs; `none` removes the guarantee
    #[arg(long, value_name = "N", value_parser = numbers::cpu_limit, allow_hyphen_values = true)]
    guarantee_cpus: Option<u64>,
    /// Guaranteed memory; `none` removes the guarantee
    #[arg(long, value_name = "SIZE", value_parser = numbers::memory_limit, allow_hyphen_values = true)]
    guarantee_mem: Option<u64>,
    /// How tasks are placed on workers [new queues: spread]
    #[arg(long, value_enum, value_name = "WHERE")]
    placement: Option<Where>,
}

/// What one owner may have in a queue; what isn't named stays as it is.
#[derive(Debug, Clone, Default, clap::Args)]
#[group(skip)]
pub struct Quota {
    /// Maximum number of running tasks per owner; `none` removes the limit
    #[arg(long, value_name = "N", value_parser = numbers::limit::<u64>, allow_hyphen_values = true)]
    max_running: Option<u64>,
    /// Maximum CPUs in use per owner; `none` removes the limit
    #[arg(long, value_name = "N", value_parser = numbers::cpu_limit, allow_hyphen_values = true)]
    max_cpus: Option<u64>,
    /// Maximum memory in use per owner, e.g. 64G; `none` removes the limit
    #[arg(long, value_name = "SIZE", value_parser = numbers::memory_limit, allow_hyphen_values = true)]
    max_mem: Option<u64>,
    /// Maximum number of waiting tasks per owner, beyond which jobs are rejected; `none` removes the limit
    #[arg(long, value_name = "N", value_parser = numbers::limit::<u64>, allow_hyphen_values = true)]
    max_queued: Option<u64>,
    /// Rate limit in submissions per second, beyond which the client waits; `none` removes the limit
    #[arg(long, value_name = "N", value_parser = numbers::limit::<u32>, allow_hyphen_values = true)]
    max_submits: Option<u32>,
}

impl Quota {
    /// The quota settings that were given, as a message of the API.
    pub fn message(&self) -> QuotaSettings {
        QuotaSettings {
            max_running: self.max_running,
            max_cpu_milli: self.max_cpus,
            max_memory_mib: self.max_mem,
            max_queued: self.max_queued,
            max_submits: self.max_submits,
        }
    }
}

/// The placements, as words.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Where {
    /// Use the worker with the most free capacity, to balance load.
    Spread,
    /// Use the worker with the least free capacity, to free whole workers.
    Pack,
}

impl Settings {
    /// The queue settings that were given, as a message of the API.
    pub fn message(&self) -> QueueSettings {
        let placement = self.placement.map(|placement| match placement {
            Where::Spread => Placement::Spread,
            Where::Pack => Placement::Pack,
        });
        QueueSettings {
            weight: self.weight,
            max_running: self.max_running,
            max_cpu_milli: self.max_cpus,
            max_memory_mib: self.max_mem,
            max_queued: self.max_queued,
            guaranteed_running: self.guarantee_running,
            guaranteed_cpu_milli: self.guarantee_cpus,
            guaranteed_memory_mib: self.guarantee_mem,
            placement: placement.map(i32::from),
            ..QueueSettings::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::{Args, FromArgMatches};

    use super::*;

    fn parse(words: &str) -> Option<QueueSettings> {
        let parser = Settings::augment_args(clap::Command::new("x").no_binary_name(true));
        let matches = parser.try_get_matches_from(words.split_whitespace()).ok()?;
        Some(Settings::from_arg_matches(&matches).unwrap().message())
    }

    #[test]
    fn what_is_named_is_set_and_none_lifts() {
        assert_eq!(parse(""), Some(QueueSettings::default()));
        let all = "--weight 3 --max-running 5 --max-cpus 2.5 --max-mem 8G --max-queued 100 --guarantee-running 1 \
                   --guarantee-cpus 0.5 --guarantee-mem 1G --placement pack";
        let expected = QueueSettings {
            weight: Some(3),
            max_running: Some(5),
            max_cpu_milli: Some(2500),
            max_memory_mib: Some(8192),
            max_queued: Some(100),
            guaranteed_running: Some(1),
            guaranteed_cpu_milli: Some(500),
            guaranteed_memory_mib: Some(1024),
            placement: Some(Placement::Pack.into()),
            ..QueueSettings::default()
        };
        assert_eq!(parse(all), Some(expected));
        let lifted = QueueSettings { max_running: Some(0), max_cpu_milli: Some(0), ..QueueSettings::default() };
        assert_eq!(parse("--max-running none --max-cpus 0"), Some(lifted));
        for wrong in ["--weight 0", "--weight 10001", "--max-running -1", "--max-mem 8", "--placement even"] {
            assert_eq!(parse(wrong), None, "{wrong}");
        }
    }
}
