//! The ways to launch that an account refuses, and that a grid can do without.

use std::collections::BTreeMap;

use millgrid_aws::denial;

use super::{
    facts::Facts,
    restrictions::{NO_FLEET, SPOT_QUOTA},
    state::Phase,
};

/// The actions that a policy against Spot denies.
const SPOT_ACTIONS: [&str; 2] = ["ec2:RunInstances", "ec2:RequestSpotInstances"];

/// By pool: the reason for which AWS has refused to launch its machines.
pub type Refusals = BTreeMap<String, String>;

/// The reasons why an account can't launch in the usual ways.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Obstacles {
    /// Why it can't use EC2 Fleet.
    pub fleet: Option<String>,
    /// Why it can't launch Spot instances.
    pub spot: Option<String>,
}

impl Obstacles {
    /// The obstacles that failed launches reveal, in a grid that was in this phase.
    pub fn of_refusals(refusals: &Refusals, facts: &Facts, phase: Phase) -> Self {
        let mut obstacles = Self::default();
        for (name, reason) in refusals {
            let Some(pool) = facts.pools.get(name).filter(|pool| !pool.is_on_ecs()) else {
                continue;
            };

            // A running grid may only have used up its quota for the moment.
            let lacks_quota = SPOT_QUOTA.is_in(reason) && !phase.is_live();
            let is_denied = denial::is_by_organization(reason)
                && SPOT_ACTIONS.iter().any(|action| reason.contains(action));
            if NO_FLEET.is_in(reason) {
                obstacles.fleet = Some(reason.clone());
            } else if pool.spot && (lacks_quota || is_denied) {
                obstacles.spot = Some(reason.clone());
            }
        }
        obstacles
    }

    /// Whether nothing is known to be in the way.
    pub fn is_empty(&self) -> bool {
        self.fleet.is_none() && self.spot.is_none()
    }

    /// These obstacles, and those of `other` that they lack.
    pub fn or(self, other: Self) -> Self {
        Self {
            fleet: self.fleet.or(other.fleet),
            spot: self.spot.or(other.spot),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn obstacles(reason: &str, phase: Phase) -> Obstacles {
        let refusals = Refusals::from([("cpu".to_owned(), reason.to_owned())]);
        Obstacles::of_refusals(&refusals, &Facts::example(), phase)
    }

    #[test]
    fn only_a_refusal_of_fleet_or_spot_is_an_obstacle() {
        let by_policy = "ec2:RunInstances with an explicit deny in a service control policy";

        assert!(
            obstacles("MaxFleetCountExceeded", Phase::Running)
                .fleet
                .is_some()
        );
        assert!(obstacles(by_policy, Phase::Running).spot.is_some());
        assert!(obstacles("VcpuLimitExceeded", Phase::Creating).is_empty());
    }

    #[test]
    fn a_running_grid_keeps_spot_when_its_quota_is_used_up() {
        let reason = "Max spot instance count exceeded";

        assert!(obstacles(reason, Phase::Creating).spot.is_some());
        assert!(obstacles(reason, Phase::Running).is_empty());
    }
}
