//! The configuration of the worker or coordinator: the user data's settings, plus facts about the machine.

use std::path::Path;

use toml::{Table, Value};

use crate::{
    metadata::InstanceIdentity,
    user_data::{Role, UserData},
};

const CLIENTS: u16 = 7070;
const PEERS: u16 = 7170;
/// The state directory of a worker without a disk of its own.
const STATE: &str = "/var/lib/millgrid-worker";
/// The usual name of the grid's authority among the files.
const CA: &str = "ca.pem";
/// The file that lets tasks read the instance's metadata; `millgrid-metadata.service` looks for it too.
const TASKS_USE_ROLE: &str = "tasks-use-role";

/// This machine's configuration for `/etc/millgrid`. Settings from the user data stay unchanged.
pub fn complete(told: &UserData, facts: &InstanceIdentity) -> Table {
    let mut config = told.config.clone();
    let mut add = |key: &str, value: String| {
        config.entry(key).or_insert(Value::String(value));
    };
    if told.files.contains_key(CA) {
        add("ca", format!("/etc/millgrid/{CA}"));
    }
    let path = |path: &Path| path.display().to_string();
    match told.role {
        Role::Coordinator => {
            if let Some(volume) = &told.volume {
                add("data_dir", path(&volume.mount));
            }
            add("zone", facts.zone.clone());
            add("address", format!("https://{}:{CLIENTS}", facts.address));
            add("peer_address", format!("{}:{PEERS}", facts.address));
        }
        Role::Worker => {
            add("state_dir", told.scratch.as_ref().map_or_else(|| STATE.to_owned(), |scratch| path(&scratch.mount)));
            if told.files.contains_key(TASKS_USE_ROLE) {
                add("sandbox_network", "shared".to_owned());
            }
            for efs in &told.efs {
                match config.entry("sandbox_writable").or_insert(Value::Array(Vec::new())) {
                    Value::Array(paths) => paths.push(Value::String(path(&efs.mount))),
                    // Terraform writes a list as one text with commas.
                    Value::String(paths) => *paths = format!("{paths},{}", path(&efs.mount)),
                    _ => {}
                }
            }
            let labels = config.entry("labels").or_insert_with(|| Value::Table(Table::new()));
            // Another kind of value is for the worker to refuse.
            if let Value::Table(labels) = labels {
                for (label, value) in
                    [("zone", &facts.zone), ("instance_type", &facts.instance_type), ("lifecycle", &facts.lifecycle)]
                {
                    labels.entry(label).or_insert_with(|| Value::String(value.clone()));
                }
            }
        }
    }
    config
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn check(told: &str, expected: &str) {
        let facts = InstanceIdentity {
            instance: "i-1".to_owned(),
            instance_type: "c7g.4xlarge".to_owned(),
            zone: "eu-central-1a".to_owned(),
            region: "eu-central-1".to_owned(),
            lifecycle: "spot".to_owned(),
            address: "10.0.1.5".to_owned(),
        };
        assert_eq!(complete(&UserData::parse(told).unwrap(), &facts), expected.parse::<Table>().unwrap());
    }

    #[test]
    fn a_worker_knows_where_it_is() {
        check(
            "role = \"worker\"\nfiles = { \"ca.pem\" = \"x\" }\nscratch = { mount = \"/scratch\" }\n[config]\nidentity = \"aws\"",
            "identity = \"aws\"\nca = \"/etc/millgrid/ca.pem\"\nstate_dir = \"/scratch\"\n\
             labels = { zone = \"eu-central-1a\", instance_type = \"c7g.4xlarge\", lifecycle = \"spot\" }",
        );
    }

    #[test]
    fn the_sandbox_leaves_tasks_their_shared_files_and_the_role_that_they_were_given() {
        check(
            "role = 'worker'\nfiles = { tasks-use-role = '' }\nefs = [{ file_system = 'fs-0123456789abcdef0', mount = '/shared' }]\n\
             [config]\nsandbox_writable = ['/data']",
            "state_dir = '/var/lib/millgrid-worker'\nsandbox_network = 'shared'\nsandbox_writable = ['/data', '/shared']\n\
             labels = { zone = 'eu-central-1a', instance_type = 'c7g.4xlarge', lifecycle = 'spot' }",
        );
    }

    #[test]
    fn a_coordinator_knows_its_addresses() {
        check(
            "role = \"coordinator\"\nvolume = { slot = \"c1\", mount = \"/data\", size_gib = 1 }\n[config]\nname = \"c1\"",
            "name = \"c1\"\ndata_dir = \"/data\"\nzone = \"eu-central-1a\"\naddress = \"https://10.0.1.5:7070\"\n\
             peer_address = \"10.0.1.5:7170\"",
        );
    }

    #[test]
    fn what_was_told_stays() {
        check(
            "role = \"worker\"\n[config]\nstate_dir = \"/x\"\nlabels = { zone = \"here\", team = \"ml\" }",
            "state_dir = \"/x\"\n\
             labels = { zone = \"here\", team = \"ml\", instance_type = \"c7g.4xlarge\", lifecycle = \"spot\" }",
        );
    }
}
