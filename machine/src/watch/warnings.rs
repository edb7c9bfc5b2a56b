//! Early warnings of a machine's end: scheduled events and rebalance recommendations
//! (docs.aws.amazon.com/AWSEC2/latest/UserGuide/viewing_scheduled_events.html, rebalance-recommendations.html).

use std::time::SystemTime;

use anyhow::Context;
use aws_smithy_types::{DateTime, date_time::Format};
use serde::Deserialize;

use crate::metadata::Metadata;

/// Events are announced weeks ahead. The worker takes tasks until a day before.
const LEAD_SECONDS: i64 = 86_400;
/// A recommendation names no time, and most machines outlive it by hours. A notice of a year drains the worker and stops no task.
const OPEN_END_SECONDS: i64 = 365 * 86_400;

/// An entry of `events/maintenance/scheduled`. Every kind (stop, retirement, reboot, maintenance) may end what runs.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ScheduledEvent {
    not_before: String,
    state: String,
}

/// The time of the notice that the worker should get now, in seconds since the Unix epoch.
pub async fn read(metadata: &Metadata, heeds_rebalance: bool) -> anyhow::Result<Option<i64>> {
    let now = DateTime::from(SystemTime::now()).secs();
    let events = metadata.find("events/maintenance/scheduled").await?;
    let stop = planned_stop(events.as_deref().unwrap_or("[]"), now)
        .context("the scheduled events can't be read")?;
    let is_at_risk = heeds_rebalance
        && metadata
            .find("events/recommendations/rebalance")
            .await?
            .is_some();
    Ok(stop.or(is_at_risk.then_some(now + OPEN_END_SECONDS)))
}

/// The first active event that begins within the lead time. An event that has begun may be the reboot that
/// started this program.
fn planned_stop(events: &str, now: i64) -> anyhow::Result<Option<i64>> {
    let events: Vec<ScheduledEvent> = serde_json::from_str(events)?;
    // EC2 writes an HTTP date without the weekday, which the parser skips, and without the day's leading zero.
    let begin = |event: &ScheduledEvent| {
        DateTime::from_str(&format!("Mon, {:0>24}", event.not_before), Format::HttpDate)
    };
    let times = events
        .iter()
        .filter(|event| event.state == "active")
        .map(begin)
        .collect::<Result<Vec<_>, _>>()?;
    Ok(times
        .iter()
        .map(DateTime::secs)
        .filter(|at| (now..=now + LEAD_SECONDS).contains(at))
        .min())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn an_active_event_counts_in_the_day_before_it() {
        let at = 1_793_731_200;
        let events = r#"[{"NotBefore": "3 Nov 2026 18:40:00 GMT", "Code": "instance-stop", "State": "active"},
            {"NotBefore": "03 Nov 2026 18:39:30 GMT", "Code": "system-reboot", "State": "canceled"}]"#;
        let stops =
            [at - 2 * LEAD_SECONDS, at - 60, at + 60].map(|now| planned_stop(events, now).unwrap());
        assert_eq!(stops, [None, Some(at), None]);
        planned_stop(r#"[{"NotBefore": "soon", "State": "active"}]"#, at).unwrap_err();
    }
}
