//! The checks of what the grid reads from AWS and reports to it.

use std::time::{Duration, SystemTime};

use aws_sdk_cloudwatch::types::{Dimension, Statistic};
use cli_base::failure::aws::failed;
use proto::v1::Worker;
use serde_json::Value;

use super::{
    pool_selection::ChosenPool,
    subject::Subject,
    verdict::{Problem, Verdict, Wait, fail, require, skip},
};
use crate::quotas;

/// A new leader has fetched all prices by then.
const PRICE_LIMIT: Duration = Duration::from_secs(60);
/// CloudWatch has a value of this age if the metric is published at all.
const METRIC_WINDOW: Duration = Duration::from_secs(5 * 60);
/// The coordinators of a quiet grid may write nothing for hours.
const LOG_WINDOW: Duration = Duration::from_secs(24 * 3600);
/// The vCPUs of the smallest type that a coordinator can have.
const MIN_COORDINATOR_VCPUS: u32 = 2;

/// One series of CloudWatch.
struct Metric<'a> {
    namespace: &'a str,
    name: &'a str,
    dimension: &'a str,
    value: &'a str,
}

/// Compares the pool with its parameter.
pub async fn declared(subject: &Subject, pool: &ChosenPool) -> Verdict {
    if declaration(subject, pool).await?.is_none() {
        return skip("the grid has no `declare_pools`");
    }

    let shown = subject.pool(&pool.name).await?;
    require(
        shown.declared,
        "the pool has a parameter, but was created by hand",
    )
}

/// Compares the worker's model of GPU with the one that its pool's parameter promises.
pub async fn gpu_model(subject: &Subject, pool: &ChosenPool, worker: &Worker) -> Verdict {
    let Some(model) = worker.labels.get("gpu_model") else {
        return fail("the worker has no label `gpu_model`");
    };

    let declared = declaration(subject, pool).await?.unwrap_or_default();
    match declared["expected_labels"]["gpu_model"].as_str() {
        Some(expected) if expected != model => fail(format!("it is {model}, not {expected}")),
        _ => Ok(()),
    }
}

/// The pool's parameter, if Terraform has made one.
async fn declaration(subject: &Subject, pool: &ChosenPool) -> Verdict<Option<Value>> {
    let call = aws_sdk_ssm::Client::new(&subject.account.config)
        .get_parameters()
        .names(format!("/{}/pools/{}", subject.name, pool.name));
    let found = call
        .send()
        .await
        .map_err(|error| failed("ssm:GetParameters", &error))?;

    let text = found.parameters().first().and_then(|one| one.value());
    Ok(text.map(|text| serde_json::from_str(text).unwrap_or_default()))
}

/// Waits for the prices that the leader fetches with its role.
pub async fn prices(subject: &Subject, pool: &ChosenPool) -> Verdict {
    let wait = Wait::silent(PRICE_LIMIT);
    loop {
        let shown = subject.pool(&pool.name).await?;
        if !shown.auto_prices {
            return skip("the pool has no `auto_prices`");
        }
        if !shown.price_error.is_empty() {
            return Err(Problem::refused(&shown.price_error));
        }

        let mut fetched = shown.groups.iter().flat_map(|group| &group.fetched_prices);
        if fetched.any(|price| price.micros_an_hour > 0) {
            return Ok(());
        }
        wait.pause("the pool has no price").await?;
    }
}

/// Looks for the last line of a boot.
pub async fn console(subject: &Subject, worker: &Worker) -> Verdict {
    let output = subject.ec2.console(&worker.name).await?;
    require(
        output.contains("this machine is ready"),
        "`millgrid-machine` isn't in the last 64 KB of its console",
    )
}

/// Reads the usage that `aws up` compares with the quota.
pub async fn quota_usage(subject: &Subject) -> Verdict {
    let used = quotas::standard_vcpus_in_use(&subject.account).await?;
    let coordinators = subject.connection.coordinators.len() as u32;
    require(
        used >= coordinators * MIN_COORDINATOR_VCPUS,
        format!("it reports {used} vCPUs"),
    )
}

/// Looks for the metric that the grid's main alarm watches.
pub async fn metrics(subject: &Subject) -> Verdict {
    let metric = Metric {
        namespace: "Millgrid/Grid",
        name: "Leader",
        dimension: "Grid",
        value: &subject.name,
    };
    require(
        was_positive(subject, &metric, METRIC_WINDOW).await?,
        "`Leader` has no recent 1",
    )
}

/// Asks CloudWatch whether the log groups have had events.
pub async fn machine_logs(subject: &Subject) -> Verdict {
    for kind in ["coordinators", "workers"] {
        let log_group = format!("/millgrid/{}/{kind}", subject.name);
        let metric = Metric {
            namespace: "AWS/Logs",
            name: "IncomingLogEvents",
            dimension: "LogGroupName",
            value: &log_group,
        };
        require(
            was_positive(subject, &metric, LOG_WINDOW).await?,
            format!("CloudWatch has counted no event of {log_group} in the last day"),
        )?;
    }
    Ok(())
}

async fn was_positive(subject: &Subject, metric: &Metric<'_>, window: Duration) -> Verdict<bool> {
    let dimension = Dimension::builder()
        .name(metric.dimension)
        .value(metric.value)
        .build();
    let now = SystemTime::now();
    let call = aws_sdk_cloudwatch::Client::new(&subject.account.config)
        .get_metric_statistics()
        .namespace(metric.namespace)
        .metric_name(metric.name)
        .dimensions(dimension)
        .start_time((now - window).into())
        .end_time(now.into())
        .period(300)
        .statistics(Statistic::Maximum);
    let found = call
        .send()
        .await
        .map_err(|error| failed("cloudwatch:GetMetricStatistics", &error))?;

    let mut points = found.datapoints().iter();
    Ok(points.any(|point| point.maximum() > Some(0.0)))
}
