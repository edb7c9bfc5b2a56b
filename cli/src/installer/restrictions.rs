//! The restrictions that AWS puts on new accounts, and the way out of each.

use std::iter;

use aws_sdk_freetier::types::AccountPlanType;

use super::{account::Account, console::Console, facts::Facts};
use crate::failure::{Failure, aws::failed};

/// The only instance types that an account on the Free plan may launch.
const FREE_PLAN_TYPES: [&str; 6] = [
    "t3.micro",
    "t3.small",
    "t4g.micro",
    "t4g.small",
    "c7i-flex.large",
    "m7i-flex.large",
];
const UPGRADE_ADVICE: &str = "move the account to the Paid plan in the Billing console";

const RESTRICTIONS: [Restriction; 6] = [
    Restriction {
        phrases: &["FreeTierRestrictionError"],
        advice: "AWS's Free plan limits the database; put `accounting_database = { backup_days = 1 }` into \
                 `terraform/custom.auto.tfvars` in the grid's state directory",
        needs_action: true,
    },
    Restriction {
        phrases: &[
            "InsufficientDBInstanceCapacity",
            "sufficient capacity for VPC",
            "RDS does not support creating",
        ],
        advice: "RDS lacks this class here; put `accounting_database = { instance_class = \"db.t3.micro\" }` or another \
                 class into `terraform/custom.auto.tfvars` in the grid's state directory",
        needs_action: true,
    },
    Restriction {
        phrases: &["PendingVerification", "in this region is being validated"],
        advice: "AWS is verifying the account's first launch in this region, which takes between minutes and four \
                 hours; wait for its email",
        needs_action: false,
    },
    Restriction {
        phrases: &["does not support creating load balancers"],
        advice: "AWS doesn't let this account create load balancers yet; ask AWS Support to allow them, or pass \
                 `--size small`, which needs none",
        needs_action: true,
    },
    Restriction {
        phrases: &["not eligible for Free Tier"],
        advice: UPGRADE_ADVICE,
        needs_action: true,
    },
    Restriction {
        phrases: &[
            "VcpuLimitExceeded",
            "current vCPU limit",
            "limit on the number of vCPUs",
            "MaxSpotInstanceCountExceeded",
            "Max spot instance count",
        ],
        advice: "request more vCPUs in the Service Quotas console",
        needs_action: true,
    },
];

/// A reason for which AWS refuses to create something.
pub struct Restriction {
    /// Auto Scaling repeats EC2's message without its code, so both are listed.
    phrases: &'static [&'static str],
    /// The way out.
    pub advice: &'static str,
    /// Whether waiting doesn't help.
    pub needs_action: bool,
}

impl Restriction {
    /// The restriction that an error of AWS reports.
    pub fn find(error: &str) -> Option<Self> {
        RESTRICTIONS
            .into_iter()
            .find(|known| known.phrases.iter().any(|phrase| error.contains(phrase)))
    }
}

/// Fails if the account is on the Free plan and the grid has an instance type that the plan forbids.
pub async fn check_account_plan(
    account: &Account,
    facts: &Facts,
    console: Console,
) -> Result<(), Failure> {
    let Some(config) = account.billing_config() else {
        return Ok(());
    };
    match aws_sdk_freetier::Client::new(&config)
        .get_account_plan_state()
        .send()
        .await
    {
        Ok(state) if *state.account_plan_type() == AccountPlanType::Free => check_free_types(facts),
        // Older accounts and members of an organization have no plan.
        Err(error)
            if !error
                .as_service_error()
                .is_some_and(|error| error.is_resource_not_found_exception()) =>
        {
            let failure = failed("freetier:GetAccountPlanState", &error);
            console.warn(&format!(
                "can't tell whether the account is on AWS's Free plan: {failure}"
            ));
            Ok(())
        }
        _ => Ok(()),
    }
}

fn check_free_types(facts: &Facts) -> Result<(), Failure> {
    let workers = facts
        .pools
        .values()
        .filter(|pool| !pool.is_on_ecs())
        .flat_map(|pool| &pool.instance_types);
    let mut types = iter::once(&facts.coordinators.instance_type).chain(workers);
    let Some(forbidden) = types.find(|name| !FREE_PLAN_TYPES.contains(&name.as_str())) else {
        return Ok(());
    };
    let allowed = FREE_PLAN_TYPES.join(", ");
    Err(Failure::conflict(format!("the account is on AWS's Free plan, which can't launch {forbidden}, only {allowed}"))
        .hint(format!(
            "nothing was changed; {UPGRADE_ADVICE}, or choose such types, as in `--size small --coordinator-type \
             t3.small --pool cpu=m7i-flex.large:0..1`"
        )))
}
