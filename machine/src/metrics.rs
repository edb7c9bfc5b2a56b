//! The metrics of a pool in CloudWatch, for a scaling policy of its group
//! (docs.aws.amazon.com/AmazonCloudWatch/latest/APIReference/API_PutMetricData.html).

use std::{env, time::Duration};

use anyhow::Context;
use aws_config::SdkConfig;
use aws_sdk_cloudwatch::types::{Dimension, MetricDatum};

use crate::aws::AwsError;

/// The metrics' namespace; `terraform/modules/pool` and `terraform/modules/iam` name it too.
const NAMESPACE: &str = "Millgrid/Pools";
/// The timeout of the request; by then the next values are due.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Publishes the figures that a coordinator has put into the environment.
pub async fn publish(config: &SdkConfig, group: &str) -> anyhow::Result<()> {
    let needed = figure("NEEDED")?;
    let present = figure("PRESENT")?;
    let queued = figure("QUEUED")?;
    let values = [
        ("NeededInstances", needed as f64),
        ("PresentInstances", present as f64),
        ("CapacityReservation", reservation(needed, present)),
        ("BacklogPerInstance", queued as f64 / present.max(1) as f64),
    ];
    let dimension = Dimension::builder()
        .name("AutoScalingGroupName")
        .value(group)
        .build();
    let data = values.map(|(name, value)| {
        MetricDatum::builder()
            .metric_name(name)
            .value(value)
            .storage_resolution(1)
            .dimensions(dimension.clone())
            .build()
    });
    let put = aws_sdk_cloudwatch::Client::new(config)
        .put_metric_data()
        .namespace(NAMESPACE)
        .set_metric_data(Some(data.into()));
    let answer = tokio::time::timeout(TIMEOUT, put.send())
        .await
        .context("CloudWatch timed out")?;
    answer.map_err(|error| AwsError::new("cloudwatch:PutMetricData", &error))?;
    Ok(())
}

fn figure(name: &str) -> anyhow::Result<u64> {
    let variable = format!("MILLGRID_POOL_{name}");
    let value = env::var(&variable)
        .ok()
        .and_then(|value| value.parse().ok());
    value.with_context(|| format!("`publish` needs a whole number in {variable}"))
}

/// Needed machines in percent of those present. An empty group has the values of ECS's `CapacityProviderReservation`.
fn reservation(needed: u64, present: u64) -> f64 {
    match (needed, present) {
        (0, 0) => 100.0,
        (_, 0) => 200.0,
        _ => 100.0 * needed as f64 / present as f64,
    }
}

#[cfg(test)]
mod tests {
    use super::reservation;

    #[test]
    fn the_reservation_is_above_100_only_when_machines_lack() {
        let values = [(0, 0), (5, 0), (6, 2), (2, 2), (1, 4)]
            .map(|(needed, present)| reservation(needed, present));
        assert_eq!(values, [100.0, 200.0, 300.0, 100.0, 25.0]);
    }
}
