//! A queue's settings for preemption.

use prost_types::Duration;
use proto::v1::{QueuePreemption, QueueSettings};

use crate::{Rejection, limits, sharing::queue::take};

/// The doubling of an attempt's protection ends here: an hour.
const MAX_DOUBLED_MS: u64 = 3_600_000;

/// A queue's part in preemption. [`QueuePreemption`] describes the fields.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Policy {
    pub tier: i32,
    pub preemptible: bool,
    pub min_run_ms: u64,
    pub max_grace_ms: u64,
    /// `None`: the wait depends on the pools.
    pub after_ms: Option<u64>,
}

impl Default for Policy {
    fn default() -> Self {
        Self {
            tier: 0,
            preemptible: false,
            min_run_ms: 300_000,
            max_grace_ms: 120_000,
            after_ms: None,
        }
    }
}

impl Policy {
    /// Applies the settings that are present.
    pub fn set(&mut self, settings: &QueueSettings) {
        take(&mut self.tier, settings.tier);
        take(&mut self.preemptible, settings.preemptible);
        take(
            &mut self.min_run_ms,
            settings.min_run.and_then(milliseconds),
        );
        take(
            &mut self.max_grace_ms,
            settings.max_grace.and_then(milliseconds),
        );
        if settings.auto_preempt_after || settings.preempt_after.is_some() {
            self.after_ms = settings.preempt_after.and_then(milliseconds);
        }
    }

    /// The time for which an attempt is safe, from its grant, if its task was evicted `evictions` times before.
    pub fn protection_ms(&self, evictions: u16) -> u64 {
        let doubled = self.min_run_ms.saturating_mul(1 << evictions.min(32));
        doubled.min(MAX_DOUBLED_MS).max(self.min_run_ms)
    }
}

impl From<Policy> for QueuePreemption {
    fn from(
        Policy {
            tier,
            preemptible,
            min_run_ms,
            max_grace_ms,
            after_ms,
        }: Policy,
    ) -> Self {
        let duration = |ms: u64| Duration {
            seconds: (ms / 1_000) as i64,
            nanos: (ms % 1_000) as i32 * 1_000_000,
        };
        Self {
            tier,
            preemptible,
            min_run: Some(duration(min_run_ms)),
            max_grace: Some(duration(max_grace_ms)),
            preempt_after: after_ms.map(duration),
        }
    }
}

impl From<QueuePreemption> for Policy {
    fn from(
        QueuePreemption {
            tier,
            preemptible,
            min_run,
            max_grace,
            preempt_after,
        }: QueuePreemption,
    ) -> Self {
        Self {
            tier,
            preemptible,
            min_run_ms: min_run.and_then(milliseconds).unwrap_or_default(),
            max_grace_ms: max_grace.and_then(milliseconds).unwrap_or_default(),
            after_ms: preempt_after.and_then(milliseconds),
        }
    }
}

/// Whole milliseconds, rounded up; `None` for a negative or malformed duration.
pub(crate) fn milliseconds(duration: Duration) -> Option<u64> {
    let seconds = u64::try_from(duration.seconds).ok()?;
    let nanos = u64::try_from(duration.nanos)
        .ok()
        .filter(|nanos| *nanos < 1_000_000_000)?;
    Some(
        seconds
            .saturating_mul(1_000)
            .saturating_add(nanos.div_ceil(1_000_000)),
    )
}

/// Refuses settings for preemption that are out of bounds.
pub(crate) fn admit_policy(settings: &QueueSettings) -> Result<(), Rejection> {
    settings
        .tier
        .map_or(Ok(()), |tier| Rejection::within("tier", tier, limits::TIER))?;
    for (field, duration, most_ms, most) in [
        (
            "patience",
            settings.patience,
            limits::LONGEST_PATIENCE_MS,
            "365 days",
        ),
        (
            "min_run",
            settings.min_run,
            limits::LONGEST_PREEMPTION_WAIT_MS,
            "7 days",
        ),
        (
            "max_grace",
            settings.max_grace,
            limits::LONGEST_MAX_GRACE_MS,
            "an hour",
        ),
        (
            "preempt_after",
            settings.preempt_after,
            limits::LONGEST_PREEMPTION_WAIT_MS,
            "7 days",
        ),
    ] {
        if duration.is_some_and(|duration| milliseconds(duration).is_none_or(|ms| ms > most_ms)) {
            return Err(Rejection::invalid(
                field,
                format!("the time must be between 0 and {most}"),
            ));
        }
    }
    if settings.auto_preempt_after && settings.preempt_after.is_some() {
        return Err(Rejection::invalid(
            "preempt_after",
            "it can't be both automatic and a fixed time",
        ));
    }
    Ok(())
}

/// Whether the settings have a field that came with [`crate::Feature::Preemption`].
pub(crate) fn has_newer_fields(settings: &QueueSettings) -> bool {
    let durations = [settings.min_run, settings.max_grace, settings.preempt_after];
    settings.max_gpus.or(settings.guaranteed_gpus).is_some()
        || settings.tier.is_some()
        || settings.preemptible.is_some()
        || durations.iter().any(Option::is_some)
        || settings.auto_preempt_after
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn protection_doubles_up_to_an_hour_or_the_setting() {
        let minutes = |min_run: u64, evictions| {
            Policy {
                min_run_ms: min_run * 60_000,
                ..Policy::default()
            }
            .protection_ms(evictions)
                / 60_000
        };
        assert_eq!(
            [0, 1, 2, 3, 4, 1_000].map(|evictions| minutes(5, evictions)),
            [5, 10, 20, 40, 60, 60]
        );
        assert_eq!(
            [0, 1, 1_000].map(|evictions| minutes(90, evictions)),
            [90; 3]
        );
        assert_eq!(minutes(0, 1_000), 0);
    }
}
