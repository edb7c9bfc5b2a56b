//! Looks up a region's prices in AWS's Price List API.

use aws_sdk_pricing::{
    Client,
    types::{Filter, FilterType},
};
use millgrid_aws::price_list::{PLAIN_LINUX, on_demand};

use super::{account::Account, prices::Prices};

/// Asks for the prices in the account's region. A failure only leaves a price unknown.
pub async fn fetch(account: &Account, coordinator_type: &str) -> Prices {
    let Some(config) = account.billing_config() else {
        return Prices::default();
    };
    let client = &Client::new(&config);
    let region = account.region.as_str();
    let instance = [&[("instanceType", coordinator_type)][..], &PLAIN_LINUX[..]].concat();
    let (coordinator, nat_gateway, load_balancer, disk_gib) = tokio::join!(
        price(client, region, "AmazonEC2", &instance, None),
        price(
            client,
            region,
            "AmazonEC2",
            &[("productFamily", "NAT Gateway")],
            Some("NatGateway-Hours")
        ),
        price(
            client,
            region,
            "AWSELB",
            &[("productFamily", "Load Balancer-Network")],
            Some("LoadBalancerUsage")
        ),
        price(
            client,
            region,
            "AmazonEC2",
            &[("volumeApiName", "gp3")],
            Some("EBS:VolumeUsage.gp3")
        ),
    );
    Prices {
        coordinator,
        nat_gateway,
        load_balancer,
        disk_gib,
    }
}

/// The On-Demand price of the product that has these attributes, and this usage type after the region's prefix.
async fn price(
    client: &Client,
    region: &str,
    service: &str,
    attributes: &[(&str, &str)],
    usage_type: Option<&str>,
) -> Option<f64> {
    let mut call = client.get_products().service_code(service);
    for (field, value) in attributes.iter().copied().chain([("regionCode", region)]) {
        call = call.filters(
            Filter::builder()
                .r#type(FilterType::TermMatch)
                .field(field)
                .value(value)
                .build()
                .ok()?,
        );
    }
    let products = call
        .into_paginator()
        .items()
        .send()
        .try_collect()
        .await
        .ok()?;
    on_demand(&products, usage_type, "USD")
}
