//! A region's prices for the parts of an idle grid, from AWS's Price List API.

use aws_sdk_pricing::{
    Client,
    types::{Filter, FilterType},
};
use millgrid_aws::price_list::{self, PLAIN_LINUX};
use serde::{Deserialize, Serialize};

use super::account::Account;

/// Prices in US dollars, as far as AWS has reported them.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub struct Prices {
    /// A coordinator's instance for an hour.
    pub coordinator: Option<f64>,
    /// A NAT gateway for an hour.
    pub nat_gateway: Option<f64>,
    /// A Network Load Balancer for an hour.
    pub load_balancer: Option<f64>,
    /// A GiB of gp3 for a month.
    pub disk_gib: Option<f64>,
}

impl Prices {
    /// Asks for the prices in the account's region. A failure only leaves a price unknown.
    pub async fn fetch(account: &Account, coordinator_type: &str) -> Self {
        let Some(config) = account.billing_config() else {
            return Self::default();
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
        Self {
            coordinator,
            nat_gateway,
            load_balancer,
            disk_gib,
        }
    }

    /// Whether all prices are known.
    pub fn is_complete(&self) -> bool {
        [
            self.coordinator,
            self.nat_gateway,
            self.load_balancer,
            self.disk_gib,
        ]
        .iter()
        .all(Option::is_some)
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
    price_list::on_demand(&products, usage_type, "USD")
}
