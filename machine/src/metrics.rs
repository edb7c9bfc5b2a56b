//! The metrics of a pool in CloudWatch, for a scaling policy of its group
//! (docs.aws.amazon.com/AmazonCloudWatch/latest/APIReference/API_PutMetricData.html).

use std::{env, time::Duration};

use anyhow::{Context, bail};
use aws_config::SdkConfig;

use crate::query::{self, Form};

/// The version of the CloudWatch API.
const VERSION: &str = "2010-08-01";
/// The metrics' namespace; `terraform/modules/pool` and `terraform/modules/iam` name it too.
const NAMESPACE: &str = "Millgrid/Pools";
/// The timeout of the request; by then the next values are due.
const PATIENCE: Duration = Duration::from_secs(10);

/// Publishes the figures that a coordinator has put into the environment.
pub async fn publish(config: SdkConfig, group: &str) -> anyhow::Result<()> {
    let (needed, present, queued) = (figure("NEEDED")?, figure("PRESENT")?, figure("QUEUED")?);
    let values = [
        ("NeededInstances", needed as f64),
        ("PresentInstances", present as f64),
        ("CapacityReservation", reservation(needed, present)),
        ("BacklogPerInstance", queued as f64 / present.max(1) as f64),
    ];
    let mut form = Form::new(VERSION, "PutMetricData");
    form.add("Namespace", NAMESPACE);
    for (number, (name, value)) in (1..).zip(values) {
        let key = |field: &str| format!("MetricData.member.{number}.{field}");
        form.add(&key("MetricName"), name).add(&key("Value"), value).add(&key("StorageResolution"), 1);
        form.add(&key("Dimensions.member.1.Name"), "AutoScalingGroupName")
            .add(&key("Dimensions.member.1.Value"), group);
    }
    let service = millgrid_aws::Service::new(config, "monitoring", "AWS_ENDPOINT_URL_CLOUDWATCH")?;
    let answer = query::send::<anyhow::Error>(&service, form, PATIENCE).await.context("can't reach CloudWatch")?;
    if answer.status == millgrid_http::StatusCode::FORBIDDEN {
        bail!(
            "CloudWatch refuses the call; allow cloudwatch:PutMetricData for `{NAMESPACE}` to the coordinators' roles"
        );
    }
    answer.succeeded().map(drop).context("CloudWatch rejected the metrics")
}

fn figure(name: &str) -> anyhow::Result<u64> {
    let variable = format!("MILLGRID_POOL_{name}");
    let value = env::var(&variable).ok().and_then(|value| value.parse().ok());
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
        let values = [(0, 0), (5, 0), (6, 2), (2, 2), (1, 4)].map(|(needed, present)| reservation(needed, present));
        assert_eq!(values, [100.0, 200.0, 300.0, 100.0, 25.0]);
    }
}
