//! The optional services of `up --with`.

pub mod access;
pub mod function;
pub mod rds_ca;

use std::{collections::BTreeSet, fmt};

use serde::{Deserialize, Serialize};

/// An optional service, named as in Terraform.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, clap::ValueEnum,
)]
#[serde(rename_all = "kebab-case")]
pub enum Addon {
    /// Job events in EventBridge, SQS, SNS, Kinesis and DynamoDB, for about $12 a month
    Events,
    /// A trace of each job in X-Ray, billed by use
    Traces,
    /// Finished jobs in a private PostgreSQL database on RDS, for about $14 a month
    Accounting,
    /// Two fixed addresses from Global Accelerator, for about $26 a month; needs --allow
    Accelerator,
    /// A Lambda function and a state machine that run a job, billed by use
    StepFunctions,
}

/// The planned services, and what their cost depends on.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct AddonFacts {
    /// The services that are on.
    pub with: BTreeSet<Addon>,
    /// Whether events go to Kinesis.
    pub event_stream: bool,
    /// Whether events go to SNS, whose topic has a KMS key.
    pub event_topic: bool,
    /// The accounting database.
    pub database: Option<DatabaseFacts>,
}

/// The size of the accounting database.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct DatabaseFacts {
    /// Its instance class.
    pub instance_class: String,
    /// Whether it has a standby in a second zone.
    pub multi_az: bool,
}

impl Addon {
    /// What is lost when the service is turned off.
    pub fn loss(self) -> &'static str {
        match self {
            Self::Events => "with its table of ended jobs and all unread messages",
            Self::Traces => "but X-Ray keeps the traces that it has",
            Self::Accounting => "with its database; RDS keeps the backups until they expire",
            Self::Accelerator => {
                "with its addresses; contexts and tokens that name it stop working"
            }
            Self::StepFunctions => "with its running executions; their jobs continue",
        }
    }
}

impl AddonFacts {
    /// The services as far as Terraform's state has them. `count` gives its number of resources of a type.
    pub fn existing(&self, count: impl Fn(&str) -> u32) -> Self {
        let present = [
            (Addon::Events, count("aws_cloudwatch_event_bus") > 0),
            (
                Addon::Traces,
                self.with.contains(&Addon::Traces) && count("aws_autoscaling_group.slot") > 0,
            ),
            (Addon::Accounting, count("aws_db_instance") > 0),
            (
                Addon::Accelerator,
                count("aws_globalaccelerator_accelerator") > 0,
            ),
            (Addon::StepFunctions, count("aws_lambda_function") > 0),
        ];
        Self {
            with: present
                .into_iter()
                .filter_map(|(addon, exists)| exists.then_some(addon))
                .collect(),
            event_stream: count("aws_kinesis_stream") > 0,
            event_topic: count("aws_kms_key.topic") > 0,
            database: self.database.clone(),
        }
    }
}

/// The services that stay while `down` removes the machines. Only existing ones are named, so that it creates none. The
/// database stays in any case, because that step also lifts its protection from deletion.
pub fn kept_by_down(count: impl Fn(&str) -> u32, keep_data: bool) -> BTreeSet<Addon> {
    let mut kept = AddonFacts::default().existing(count).with;
    kept.retain(|addon| *addon == Addon::Accounting || (*addon == Addon::Events && keep_data));
    kept
}

/// The names with commas, as `--with` takes them.
pub fn list(addons: &BTreeSet<Addon>) -> String {
    addons
        .iter()
        .map(ToString::to_string)
        .collect::<Vec<_>>()
        .join(",")
}

impl fmt::Display for Addon {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}
