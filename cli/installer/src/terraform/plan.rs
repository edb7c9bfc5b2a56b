//! A plan, as `terraform show -json` prints it.

use cli_base::failure::Failure;
use serde::Deserialize;
use serde_json::Value;

use super::log::short_address;
use crate::facts::Facts;

/// The resources whose deletion loses data.
const STATEFUL_RESOURCES: [&str; 4] = [
    "aws_s3_bucket",
    "aws_kms_key",
    "aws_efs_file_system",
    "aws_ebs_volume",
];

/// The resources of optional services that hold records. They are deleted only after the user has typed the grid's name.
const RECORD_RESOURCES: [&str; 2] = ["aws_db_instance", "aws_dynamodb_table"];
/// The key of the events' topic, which encrypts nothing that lasts.
const TOPIC_KEY: &str = "aws_kms_key.topic[0]";

/// What an apply would do.
pub struct Plan {
    changes: Vec<ResourceChange>,
    facts: Option<Facts>,
    /// The root module's variables, after the user's own files have replaced some.
    pub variables: Value,
}

#[derive(Deserialize)]
struct ResourceChange {
    address: String,
    #[serde(rename = "type")]
    resource_type: String,
    change: Change,
    #[serde(default)]
    action_reason: String,
}

#[derive(Deserialize)]
struct Change {
    actions: Vec<String>,
    #[serde(default)]
    before: Value,
    #[serde(default)]
    after: Value,
}

impl Plan {
    /// Reads the JSON form of a plan.
    pub fn parse(plan: Value) -> Result<Self, Failure> {
        let invalid = |error: serde_json::Error| {
            Failure::local(format!("can't read Terraform's plan: {error}"))
        };
        let changes = Option::<Vec<ResourceChange>>::deserialize(&plan["resource_changes"])
            .map_err(invalid)?;
        // A destroy, or a plan with targets, has no complete facts.
        let facts = Facts::deserialize(&plan["planned_values"]["outputs"]["facts"]["value"]).ok();
        let variables = plan["variables"].as_object().into_iter().flatten();
        let variables = variables
            .map(|(name, variable)| (name.clone(), variable["value"].clone()))
            .collect();
        Ok(Self {
            changes: changes.unwrap_or_default(),
            facts,
            variables,
        })
    }

    /// The facts about a whole grid.
    pub fn facts(&self) -> Result<&Facts, Failure> {
        self.facts
            .as_ref()
            .ok_or_else(|| Failure::local("Terraform's plan doesn't describe the grid's machines"))
    }

    /// The numbers of resources to create, to change and to delete.
    pub fn counts(&self) -> [usize; 3] {
        ["create", "update", "delete"].map(|action| self.with(action).count())
    }

    /// The number of changes in all.
    pub fn steps(&self) -> usize {
        self.counts().iter().sum()
    }

    /// A resource with data that would be deleted. Records count only if their resource is replaced, which nobody asks for.
    pub fn deleted_data(&self) -> Option<String> {
        let replaced = self
            .deleted(&RECORD_RESOURCES)
            .filter(|change| change.change.actions.len() > 1);
        let mut deleted = self.deleted(&STATEFUL_RESOURCES).chain(replaced);
        deleted
            .find(|change| !change.address.ends_with(TOPIC_KEY))
            .map(|change| short_address(&change.address))
    }

    /// The databases and tables of optional services that would be deleted.
    pub fn deleted_records(&self) -> Vec<String> {
        self.deleted(&RECORD_RESOURCES)
            .map(|change| short_address(&change.address))
            .collect()
    }

    /// A resource whose creation failed has no data yet, and is left out.
    fn deleted(&self, types: &'static [&'static str]) -> impl Iterator<Item = &ResourceChange> {
        self.with("delete").filter(move |change| {
            change.action_reason != "replace_because_tainted"
                && types.contains(&change.resource_type.as_str())
        })
    }

    /// The values of a tag on the resources that would be deleted, or would get another value.
    pub fn removed_tags(&self, key: &str) -> Vec<&str> {
        let retagged = self
            .with("update")
            .filter(|one| one.change.before["tags"][key] != one.change.after["tags"][key]);
        self.with("delete")
            .chain(retagged)
            .filter_map(|one| one.change.before["tags"][key].as_str())
            .collect()
    }

    /// The attributes of a resource that would be created, as far as they are known.
    pub(super) fn attributes(&self, address: &str) -> Option<&Value> {
        self.with("create")
            .find(|change| change.address == address)
            .map(|change| &change.change.after)
    }

    fn with(&self, action: &'static str) -> impl Iterator<Item = &ResourceChange> {
        self.changes
            .iter()
            .filter(move |change| change.change.actions.iter().any(|one| one == action))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn replacing_the_bucket_loses_data_unless_its_creation_had_failed() {
        let plan = |reason: &str| {
            let change = json!({ "actions": ["delete", "create"] });
            let bucket = json!({ "address": "b", "type": "aws_s3_bucket", "change": change, "action_reason": reason });
            Plan::parse(json!({ "resource_changes": [bucket] })).unwrap()
        };
        assert_eq!(
            plan("replace_because_cannot_update")
                .deleted_data()
                .as_deref(),
            Some("b")
        );
        assert_eq!(plan("replace_because_tainted").deleted_data(), None);
        assert_eq!(plan("").counts(), [1, 0, 1]);
    }
}
