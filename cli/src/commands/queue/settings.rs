//! The options that configure a queue.

use std::time::Duration;

use cli_base::grammar::{Malformed, duration::proto_duration, numbers};
use proto::v1::{Placement, QueueSettings, QuotaSettings};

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
    /// Maximum GPUs in use; `none` removes the limit
    #[arg(long, value_name = "N", value_parser = numbers::limit::<u64>, allow_hyphen_values = true)]
    max_gpus: Option<u64>,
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
    /// Guaranteed GPUs; `none` removes the guarantee
    #[arg(long, value_name = "N", value_parser = numbers::limit::<u64>, allow_hyphen_values = true)]
    guarantee_gpus: Option<u64>,
    /// How tasks are placed on workers [new queues: spread]
    #[arg(long, value_enum, value_name = "WHERE")]
    placement: Option<PlacementChoice>,
    /// Queues of a higher tier are served first, and may evict tasks of preemptible queues; -1000 to 1000 [new queues: 0]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i32).range(-1_000..=1_000), allow_hyphen_values = true)]
    tier: Option<i32>,
    /// Let queues of a higher tier, or below their guarantee, evict this queue's tasks
    #[arg(long, conflicts_with = "no_preemptible")]
    preemptible: bool,
    /// Never evict this queue's tasks [new queues]
    #[arg(long)]
    no_preemptible: bool,
    /// How long an attempt is safe from eviction; doubles with each eviction of its task, up to 1h [new queues: 5m]
    #[arg(long, value_name = "TIME", value_parser = numbers::span, allow_hyphen_values = true)]
    min_run: Option<Duration>,
    /// Longest time for an evicted task to stop, and then to save its checkpoint; at most 1h [new queues: 2m]
    #[arg(long, value_name = "TIME", value_parser = numbers::span, allow_hyphen_values = true)]
    max_grace: Option<Duration>,
    /// How long this queue's jobs wait before they evict others; `auto` waits only while a pool can grow for them, for two boot times [new queues: auto]
    #[arg(long, value_name = "TIME", value_parser = wait, allow_hyphen_values = true)]
    preempt_after: Option<PreemptAfter>,
    /// How long room that is reserved for this queue's jobs stands idle beside a task without a time limit; at most 365d [new queues: 15m]
    #[arg(long, value_name = "TIME", value_parser = numbers::span, allow_hyphen_values = true)]
    patience: Option<Duration>,
}

/// The value of `--preempt-after`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PreemptAfter {
    Auto,
    Fixed(Duration),
}

fn wait(text: &str) -> Result<PreemptAfter, Malformed> {
    if text == "auto" {
        return Ok(PreemptAfter::Auto);
    }
    numbers::span(text)
        .map(PreemptAfter::Fixed)
        .map_err(|_| Malformed::new("expected `auto`, `0` or a time, e.g. `10m`"))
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
    /// Maximum GPUs in use per owner; `none` removes the limit
    #[arg(long, value_name = "N", value_parser = numbers::limit::<u64>, allow_hyphen_values = true)]
    max_gpus: Option<u64>,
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
            max_gpus: self.max_gpus,
        }
    }
}

/// The placements, as words.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum PlacementChoice {
    /// Use the worker with the most free capacity, to balance load.
    Spread,
    /// Use the worker with the least free capacity, to free whole workers.
    Pack,
}

impl Settings {
    /// The queue settings that were given, as a message of the API.
    pub fn message(&self) -> QueueSettings {
        let placement = self.placement.map(|placement| match placement {
            PlacementChoice::Spread => Placement::Spread,
            PlacementChoice::Pack => Placement::Pack,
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
            max_gpus: self.max_gpus,
            guaranteed_gpus: self.guarantee_gpus,
            tier: self.tier,
            preemptible: (self.preemptible || self.no_preemptible).then_some(self.preemptible),
            min_run: self.min_run.map(proto_duration),
            max_grace: self.max_grace.map(proto_duration),
            patience: self.patience.map(proto_duration),
            preempt_after: match self.preempt_after {
                Some(PreemptAfter::Fixed(time)) => Some(proto_duration(time)),
                Some(PreemptAfter::Auto) | None => None,
            },
            auto_preempt_after: self.preempt_after == Some(PreemptAfter::Auto),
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
        let lifted = QueueSettings {
            max_running: Some(0),
            max_cpu_milli: Some(0),
            ..QueueSettings::default()
        };
        assert_eq!(parse("--max-running none --max-cpus 0"), Some(lifted));
        for wrong in [
            "--weight 0",
            "--weight 10001",
            "--max-running -1",
            "--max-mem 8",
            "--placement even",
        ] {
            assert_eq!(parse(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn preemption_is_switched_on_and_off() {
        let seconds = |seconds| Some(proto_duration(Duration::from_secs(seconds)));
        let expected = QueueSettings {
            tier: Some(-1),
            preemptible: Some(true),
            min_run: seconds(0),
            max_grace: seconds(30),
            preempt_after: seconds(600),
            max_gpus: Some(8),
            guaranteed_gpus: Some(2),
            ..QueueSettings::default()
        };
        let all = "--tier -1 --preemptible --min-run 0 --max-grace 30s --preempt-after 10m --max-gpus 8 --guarantee-gpus 2";
        assert_eq!(parse(all), Some(expected));
        let reset = QueueSettings {
            preemptible: Some(false),
            auto_preempt_after: true,
            ..QueueSettings::default()
        };
        assert_eq!(parse("--no-preemptible --preempt-after auto"), Some(reset));
        for wrong in [
            "--tier 1001",
            "--preemptible --no-preemptible",
            "--preempt-after soon",
            "--min-run -1s",
        ] {
            assert_eq!(parse(wrong), None, "{wrong}");
        }
    }
}
