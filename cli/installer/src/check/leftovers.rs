//! Asks AWS what is left of a deleted grid. Terraform's state can't tell, since machines create resources too.

use std::collections::BTreeSet;

use cli_base::failure::{Failure, aws::failed};

use super::{
    ec2::{Ec2, filter},
    scaling::Scaling,
};
use crate::{
    account::Account, parameters::Parameters, settings::COORDINATORS, state::StateDirectory,
    state_copy,
};

const LIVING_STATES: [&str; 4] = ["pending", "running", "stopping", "stopped"];
/// The tags of the instances and volumes of coordinators and pools. Their values begin with `GRID/`.
const MACHINE_TAGS: [&str; 2] = ["tag:millgrid:slot", "tag:millgrid:pool"];

/// The resources of a grid that still exist.
#[derive(Default)]
pub struct Leftovers {
    /// Each with its kind, such as `volume vol-0123`.
    pub found: BTreeSet<String>,
    /// The errors of the calls that would have listed others.
    pub unknown: BTreeSet<String>,
}

impl Leftovers {
    /// Lists the resources that cost money, hold data, or keep the grid's name from being used again.
    pub async fn find(account: &Account, state: &StateDirectory) -> Self {
        let grid = state.name.as_str();
        let mut leftovers = Self::default();
        leftovers.find_on_ec2(&Ec2::new(account), grid).await;

        let groups = Scaling::new(account).names(grid).await;
        leftovers.add("Auto Scaling group", groups);

        let parameters = Parameters::new(account, state).existing().await;
        leftovers.add("parameter", parameters);

        let role = format!("{grid}-coordinator-{}", COORDINATORS[0]);
        let has_role = account.has_role(&role).await;
        leftovers.add("IAM role", has_role.map(|exists| exists.then_some(role)));

        let bucket = state_copy::bucket(account, grid, &account.region);
        let s3 = account.s3(&account.region).await;
        let answer = s3.head_bucket().bucket(&bucket).send().await;
        let found = match answer {
            Ok(_) => Ok(Some(bucket)),
            Err(error)
                if error
                    .as_service_error()
                    .is_some_and(|error| error.is_not_found()) =>
            {
                Ok(None)
            }
            Err(error) => Err(failed("s3:ListBucket", &error)),
        };
        leftovers.add("bucket", found);
        leftovers
    }

    async fn find_on_ec2(&mut self, ec2: &Ec2, grid: &str) {
        let of_machines = format!("{grid}/*");
        for tag in MACHINE_TAGS {
            let tagged = filter(tag, &[of_machines.as_str()]);

            let living = filter("instance-state-name", &LIVING_STATES);
            let instances = ec2.instances(vec![tagged.clone(), living]).await;
            let ids = instances.map(|all| all.into_iter().filter_map(|one| one.instance_id));
            self.add("instance", ids);

            // A volume that is still in use either goes with its instance, or that instance is listed.
            let free = filter("status", &["available"]);
            let volumes = ec2.volumes(vec![tagged, free]).await;
            let ids = volumes.map(|all| all.into_iter().filter_map(|one| one.volume_id));
            self.add("volume", ids);
        }

        let tagged = filter("tag:millgrid:grid", &[grid]);
        self.add("Elastic IP address", ec2.address_ids(tagged.clone()).await);
        self.add("VPC", ec2.vpc_ids(tagged).await);
    }

    fn add(&mut self, noun: &str, listed: Result<impl IntoIterator<Item = String>, Failure>) {
        match listed {
            Ok(names) => {
                for name in names {
                    self.found.insert(format!("{noun} {name}"));
                }
            }
            Err(failure) => {
                self.unknown.insert(failure.to_string());
            }
        }
    }
}
