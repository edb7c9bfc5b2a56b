//! Setting the limits that pools share.

use std::sync::Arc;

use proto::v1::SharedLimit;

use crate::{Rejection, State, apply::queues::admit_name};

impl State {
    /// Refuses a malformed limit, or a new one without a size.
    pub(super) fn admit_shared_limit(&self, limit: &SharedLimit) -> Result<(), Rejection> {
        let SharedLimit { name, max_cpus } = limit;
        let removes_limit = name.is_empty() && max_cpus.is_none();
        if removes_limit {
            return Ok(());
        }

        admit_name(name).map_err(|rejection| rejection.field("shared_limit"))?;

        let is_new = self.pools_under(name).next().is_none();
        if is_new && max_cpus.is_none() {
            let message = format!("no pool has the shared limit `{name}`");
            let hint = format!("give its size in CPUs, e.g. `--shared-limit {name}=256`");
            return Err(Rejection::invalid("shared_limit", message).hint(hint));
        }
        Ok(())
    }

    /// Puts a pool under a limit, and gives all pools under it the same size: the one that is asked for, or else the one
    /// that they have. An empty name takes the pool out of its limit.
    pub(super) fn share_limit(&mut self, pool_name: &str, asked: &SharedLimit) {
        let limit_name = asked.name.as_str();
        let max_cpus = asked
            .max_cpus
            .or_else(|| self.shared_limit_cpus(limit_name));
        let limit = if limit_name.is_empty() {
            None
        } else {
            Some(SharedLimit {
                name: limit_name.to_owned(),
                max_cpus,
            })
        };

        let members: Vec<Arc<str>> = self
            .pools
            .iter()
            .filter(|(name, pool)| ***name == *pool_name || pool.limit_name() == Some(limit_name))
            .map(|(name, _)| name.clone())
            .collect();
        for member in members {
            self.pools[&member].shared_limit.clone_from(&limit);
        }
    }

    /// The size of a shared limit; `None` if no pool is under it.
    fn shared_limit_cpus(&self, name: &str) -> Option<u32> {
        let member = self.pools_under(name).next()?;
        member.shared_limit.as_ref()?.max_cpus
    }
}
