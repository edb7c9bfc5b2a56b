//! Machines that are instances of an Auto Scaling group, launched from the group's own template.

mod group;
mod launch;
mod prices;
mod terminate;

use anyhow::bail;

pub use self::group::Group;
use super::backend::{Backend, Listing, Order, Prices, Started, TransientError};
use crate::metrics;

impl Backend for Group {
    async fn start(&self, order: &Order) -> anyhow::Result<Started> {
        let request = format!("{} {}", order.cluster_id, order.machines.join(" "));
        let (instances, shortfall) =
            launch::launch(self, &request, order.machines.len(), order.zone.as_deref()).await?;
        let shortfall = shortfall.map(|shortfall| {
            if shortfall.is_throttled() {
                TransientError(shortfall.into()).into()
            } else {
                shortfall.into()
            }
        });
        Ok(Started {
            workers: order.machines.iter().cloned().zip(instances).collect(),
            shortfall,
        })
    }

    async fn stop(&self, order: &Order) -> anyhow::Result<()> {
        let instances: Vec<&str> = order.workers.iter().map(String::as_str).collect();
        Ok(terminate::terminate(self, &instances).await?)
    }

    async fn list(&self, _: &Order) -> anyhow::Result<Listing> {
        let described = self.existing().await?;
        Ok(Listing {
            workers: group::staying(&described).map(str::to_owned).collect(),
            zones: described.availability_zones().to_vec(),
            trouble: self
                .failed_launch(&described)
                .await
                .map(|reason| format!("group `{}`: {reason}", self.name)),
        })
    }

    async fn prices(&self) -> anyhow::Result<Prices> {
        prices::fetch(&self.config, &self.existing().await?).await
    }

    async fn publish(&self) -> anyhow::Result<()> {
        metrics::publish(&self.config, &self.name).await?;
        // The metrics are published, so a call that fails from here on is no error.
        if let Ok(described) = self.existing().await
            && let Some(reason) = self.failed_launch(&described).await
        {
            bail!("group `{}`: {reason}", self.name);
        }
        Ok(())
    }
}
