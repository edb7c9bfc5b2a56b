//! Calls AWS's Price List API.

use anyhow::{Context, bail};
use aws_config::{Region, SdkConfig};
use aws_sdk_pricing::types::{Filter, FilterType};

use crate::aws::AwsError;

/// A service's products in the configured region that have these attributes.
pub async fn products(
    config: &SdkConfig,
    service: &str,
    attributes: &[(&str, &str)],
) -> anyhow::Result<Vec<String>> {
    let region = region(config)?;
    let Some(endpoint) = price_list_region(region) else {
        bail!("on-demand prices can't be fetched in {region}; set them with `pool set --price`");
    };
    let config = aws_sdk_pricing::config::Builder::from(config)
        .region(Region::from_static(endpoint))
        .build();
    let mut call = aws_sdk_pricing::Client::from_conf(config)
        .get_products()
        .service_code(service);
    for (field, value) in attributes.iter().copied().chain([("regionCode", region)]) {
        call = call.filters(
            Filter::builder()
                .r#type(FilterType::TermMatch)
                .field(field)
                .value(value)
                .build()?,
        );
    }
    let products = call.into_paginator().items().send().try_collect().await;
    Ok(products.map_err(|error| AwsError::new("pricing:GetProducts", &error))?)
}

pub fn region(config: &SdkConfig) -> anyhow::Result<&str> {
    Ok(config
        .region()
        .context("no AWS region is configured; set AWS_REGION")?
        .as_ref())
}

/// The region that serves a partition's price list. GovCloud has none. Frankfurt and Mumbai serve it too, but organizations
/// that deny other regions exempt only us-east-1.
fn price_list_region(region: &str) -> Option<&'static str> {
    match region.split('-').next()? {
        _ if region.contains("-gov-") || region.contains("-iso") => None,
        "cn" => Some("cn-northwest-1"),
        "eusc" => Some("eusc-de-east-1"),
        _ => Some("us-east-1"),
    }
}

pub fn currency(region: &str) -> &'static str {
    match region.split('-').next() {
        Some("cn") => "CNY",
        Some("eusc") => "EUR",
        _ => "USD",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prices_come_from_the_regions_own_partition() {
        for (region, expected) in [
            ("sa-east-1", (Some("us-east-1"), "USD")),
            ("eu-north-1", (Some("us-east-1"), "USD")),
            ("ap-southeast-2", (Some("us-east-1"), "USD")),
            ("cn-north-1", (Some("cn-northwest-1"), "CNY")),
            ("us-gov-west-1", (None, "USD")),
        ] {
            assert_eq!((price_list_region(region), currency(region)), expected);
        }
    }
}
