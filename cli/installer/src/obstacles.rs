//! The ways to launch that an account refuses, and that a grid can do without.

use std::collections::BTreeMap;

use millgrid_aws::denial;

use super::{
    facts::Facts,
    restrictions::{NO_FLEET, SPOT_QUOTA},
    state::Phase,
};

/// An action that only Spot needs.
const SPOT_ACTION: &str = "ec2:RequestSpotInstances";
/// The action that a policy denies for Spot, and also for a missing tag or a forbidden type.
const INSTANCE_ACTION: &str = "ec2:RunInstances";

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
    /// The obstacles that failed launches reveal, in a grid that was in this phase. `denies_only_spot` is whether dry runs
    /// have shown a policy that denies Spot instances and not the others.
    pub fn of_refusals(
        refusals: &Refusals,
        facts: &Facts,
        phase: Phase,
        denies_only_spot: bool,
    ) -> Self {
        let mut obstacles = Self::default();
        for (name, reason) in refusals {
            let Some(pool) = facts.pools.get(name).filter(|pool| !pool.is_on_ecs()) else {
                continue;
            };

            // A running grid may only have used up its quota for the moment.
            let lacks_quota = SPOT_QUOTA.is_in(reason) && !phase.is_live();
            let is_denied =
                denies(reason, SPOT_ACTION) || (denies_instance(reason) && denies_only_spot);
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

/// Whether a policy of the organization has denied an instance, for whatever property of it.
pub fn denies_instance(reason: &str) -> bool {
    denies(reason, INSTANCE_ACTION)
}

fn denies(reason: &str, action: &str) -> bool {
    denial::is_by_organization(reason) && reason.contains(action)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn obstacles(reason: &str, phase: Phase) -> Obstacles {
        let refusals = Refusals::from([("cpu".to_owned(), reason.to_owned())]);
        Obstacles::of_refusals(&refusals, &Facts::example(), phase, false)
    }

    #[test]
    fn only_a_refusal_of_fleet_or_spot_is_an_obstacle() {
        let by_policy = "with an explicit deny in a service control policy";
        let no_spot = format!("{SPOT_ACTION} {by_policy}");
        let no_instance = format!("{INSTANCE_ACTION} {by_policy}");

        assert!(
            obstacles("MaxFleetCountExceeded", Phase::Running)
                .fleet
                .is_some()
        );
        assert!(obstacles(&no_spot, Phase::Running).spot.is_some());
        assert!(obstacles(&no_instance, Phase::Running).is_empty());
        assert!(obstacles("VcpuLimitExceeded", Phase::Creating).is_empty());
    }

    #[test]
    fn a_running_grid_keeps_spot_when_its_quota_is_used_up() {
        let reason = "Max spot instance count exceeded";

        assert!(obstacles(reason, Phase::Creating).spot.is_some());
        assert!(obstacles(reason, Phase::Running).is_empty());
    }
}
