//! Publishes the metrics that the alarms of `terraform/modules/observability` watch
//! (docs.aws.amazon.com/AmazonCloudWatch/latest/APIReference/API_PutMetricData.html).
//!
//! All coordinators publish under the same dimension, so an alarm takes the worst of them by its statistic.

use std::{
    sync::Arc,
    time::{Duration, UNIX_EPOCH},
};

use tokio::{task::spawn_blocking, time::timeout};
use tracing::{error, info, warn};

use crate::{
    cluster::member::{Member, Running},
    telemetry::metrics::expiries,
};

/// The metrics' namespace, which `terraform/modules/iam` and `terraform/modules/observability` name too.
const NAMESPACE: &str = "Millgrid/Grid";
/// Each of an alarm's periods of a minute gets a value, also when one call fails.
const PERIOD: Duration = Duration::from_secs(25);

/// Name, unit and value.
type Datum = (&'static str, &'static str, u64);

#[derive(Debug, thiserror::Error)]
enum NotPublished {
    #[error(transparent)]
    Unsigned(#[from] millgrid_aws::NotProven),
    #[error(transparent)]
    Refused(#[from] millgrid_http::Failure),
}

/// Publishes for as long as the coordinator runs. Returns at once without `cloudwatch_grid`.
pub async fn publish(member: Arc<Member>) {
    let Some(grid) = &member.config.cloudwatch_grid else { return };
    let Some(running) = member.wait_until_running().await else { return };
    let shared = millgrid_aws::load(millgrid_aws::Access::default()).await;
    let service = match millgrid_aws::Service::new(shared, "monitoring", "AWS_ENDPOINT_URL_CLOUDWATCH") {
        Ok(service) => service,
        Err(error) => return error!(%error, "no metrics are published to CloudWatch"),
    };
    let (mut leadership, mut troubled) = (running.leadership(), false);
    let mut sent_failures = 0;
    loop {
        let (leading, failures) = (leadership.borrow().leading, running.backup_health.failures());
        let mut data = measure(&member, &running, leading).await;
        data.push(("BackupFailures", "Count", failures - sent_failures));
        let sent = put(&service, form(grid, &data)).await;
        if sent.is_ok() {
            sent_failures = failures;
        }
        match (&sent, troubled) {
            (Err(trouble), false) => {
                warn!(%trouble, "can't publish metrics to CloudWatch; the role needs cloudwatch:PutMetricData for {NAMESPACE}");
            }
            (Ok(()), true) => info!("publishing metrics to CloudWatch again"),
            _ => {}
        }
        troubled = sent.is_err();
        if let Ok(Err(_)) = timeout(PERIOD, leadership.wait_for(|now| now.leading != leading)).await {
            return;
        }
    }
}

async fn measure(member: &Member, running: &Running, leading: bool) -> Vec<Datum> {
    let now_s = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs() as i64;
    let expires_s = expiries(member).map(|(_, expires_s)| expires_s).min().unwrap_or_default();
    let mut data = vec![
        ("Leader", "Count", u64::from(leading)),
        ("DiskFree", "Bytes", running.disk.free_bytes()),
        ("CertificateLeft", "Seconds", (expires_s - now_s).max(0) as u64),
        ("BackupAge", "Seconds", running.backup_health.age().unwrap_or_default().as_secs()),
    ];
    if leading
        && let Ok(state) = running.core.inbox().ask_state().await
        && let Ok(oldest_ms) = spawn_blocking(move || state.oldest_waiting_ms()).await
    {
        let figures = running.figures();
        data.extend([
            ("OldestWaitingTask", "Seconds", oldest_ms.map_or(0, |at_ms| (now_s - at_ms / 1_000).max(0) as u64)),
            ("PoolStuck", "Seconds", figures.pool_stuck_ms / 1_000),
            ("TasksQueued", "Count", figures.backlog.queued_tasks),
            ("TasksRunning", "Count", figures.backlog.leased_tasks),
        ]);
    }
    data
}

fn form(grid: &str, data: &[Datum]) -> String {
    let mut form = form_urlencoded::Serializer::new(String::new());
    form.extend_pairs([("Action", "PutMetricData"), ("Version", "2010-08-01"), ("Namespace", NAMESPACE)]);
    for (number, &(name, unit, value)) in (1..).zip(data) {
        let value = value.to_string();
        let fields = [("MetricName", name), ("Unit", unit), ("Value", &value)];
        let dimension = [("Dimensions.member.1.Name", "Grid"), ("Dimensions.member.1.Value", grid)];
        for (field, value) in fields.into_iter().chain(dimension) {
            form.append_pair(&format!("MetricData.member.{number}.{field}"), value);
        }
    }
    form.finish()
}

async fn put(service: &millgrid_aws::Service, form: String) -> Result<(), NotPublished> {
    let signed = service.sign(&[("content-type", millgrid_aws::caller::CONTENT_TYPE)], form).await?;
    let headers: Vec<_> = signed.headers.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
    let http = millgrid_http::Service::at(&signed.url)?;
    http.send(&signed.url, &headers, signed.body.into(), millgrid_http::DEADLINE).await?.succeeded()?;
    Ok(())
}
