//! Setting the limits that pools share.

use std::sync::Arc;

use proto::v1::SharedLimit;

use crate::{Rejection, State, apply::queues::admit_name};

impl State {
    pub(super) fn admit_shared_limit(
        &self,
        SharedLimit { name, max_cpus }: &SharedLimit,
    ) -> Result<(), Rejection> {
        if name.is_empty() && max_cpus.is_none() {
            return Ok(());
        }
        admit_name(name).map_err(|rejection| rejection.field("shared_limit"))?;
        if max_cpus.is_none() && self.pools_under(name).next().is_none() {
            return Err(Rejection::invalid(
                "shared_limit",
                format!("no pool has the shared limit `{name}`"),
            )
            .hint(format!(
                "give its size in CPUs, e.g. `--shared-limit {name}=256`"
            )));
        }
        Ok(())
    }

    /// Puts a pool under a limit, and gives all pools under it the same size.
    pub(super) fn share_limit(&mut self, pool: &str, SharedLimit { name, max_cpus }: &SharedLimit) {
        let max_cpus = max_cpus.or_else(|| {
            self.pools_under(name)
                .next()?
                .shared_limit
                .as_ref()?
                .max_cpus
        });
        let limit = (!name.is_empty()).then(|| SharedLimit {
            name: name.clone(),
            max_cpus,
        });
        let members = self
            .pools
            .iter()
            .filter(|(own, other)| ***own == *pool || other.limit_name() == Some(name));
        let members: Vec<Arc<str>> = members.map(|(own, _)| own.clone()).collect();
        for member in members {
            self.pools
                .get_mut(&member)
                .expect("it was listed")
                .shared_limit
                .clone_from(&limit);
        }
    }
}
