//! A region's prices for the parts of an idle grid.

use serde::{Deserialize, Serialize};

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
