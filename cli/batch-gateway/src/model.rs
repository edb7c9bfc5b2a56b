//! The structures of job definitions, with the names of botocore's model. `docs/batch/differences.md` lists the members
//! that are only echoed. Definitions and jobs store these as JSON, so members can be added but not changed.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::json::shapes;

pub type StringMap = BTreeMap<String, String>;
/// A structure whose members the gateway doesn't read.
pub type Opaque = Map<String, Value>;

shapes! {
    pub struct JobDefinition {
        pub job_definition_name: String,
        pub r#type: String,
        pub parameters: StringMap,
        pub scheduling_priority: Option<i32>,
        pub container_properties: Option<Container>,
        pub node_properties: Option<NodeProperties>,
        pub retry_strategy: Option<RetryStrategy>,
        pub propagate_tags: Option<bool>,
        pub timeout: Option<JobTimeout>,
        pub tags: StringMap,
        pub platform_capabilities: Vec<Platform>,
        pub consumable_resource_properties: Option<ConsumableResources>,
    }

    pub struct Container {
        pub image: String,
        pub command: Vec<String>,
        pub environment: Vec<Variable>,
        pub secrets: Vec<SecretVariable>,
        pub user: Option<String>,
        pub vcpus: Option<u32>,
        pub memory: Option<u32>,
        pub resource_requirements: Vec<ResourceRequirement>,
        pub ephemeral_storage: Option<EphemeralStorage>,
        pub instance_type: Option<String>,
        pub runtime_platform: Option<RuntimePlatform>,
        pub volumes: Vec<Volume>,
        pub mount_points: Vec<MountPoint>,
        pub readonly_root_filesystem: Option<bool>,
        pub linux_parameters: Option<LinuxParameters>,
        pub log_configuration: Option<LogConfiguration>,
        pub repository_credentials: Option<RepositoryCredentials>,
        pub job_role_arn: Option<String>,
        pub execution_role_arn: Option<String>,
        pub privileged: Option<bool>,
        pub ulimits: Vec<Opaque>,
        pub network_configuration: Option<Opaque>,
        pub fargate_platform_configuration: Option<Opaque>,
        pub enable_execute_command: Option<bool>,
    }

    pub struct Variable {
        pub name: String,
        pub value: String,
    }

    pub struct SecretVariable {
        pub name: String,
        pub value_from: String,
    }

    pub struct ResourceRequirement {
        pub r#type: String,
        pub value: String,
    }

    pub struct EphemeralStorage {
        #[serde(rename = "sizeInGiB")]
        pub size_gib: u32,
    }

    pub struct RuntimePlatform {
        pub operating_system_family: Option<String>,
        pub cpu_architecture: Option<String>,
    }

    pub struct Volume {
        pub name: String,
        pub host: Option<HostVolume>,
        pub efs_volume_configuration: Option<EfsVolume>,
    }

    pub struct HostVolume {
        pub source_path: Option<String>,
    }

    pub struct EfsVolume {
        pub file_system_id: String,
        pub root_directory: Option<String>,
        pub authorization_config: Option<EfsAuthorization>,
        pub transit_encryption: Option<String>,
        pub transit_encryption_port: Option<u32>,
    }

    pub struct EfsAuthorization {
        pub access_point_id: Option<String>,
        pub iam: Option<String>,
    }

    pub struct MountPoint {
        pub source_volume: String,
        pub container_path: String,
        pub read_only: Option<bool>,
    }

    pub struct LinuxParameters {
        pub shared_memory_size: Option<u32>,
        pub tmpfs: Vec<Tmpfs>,
        pub devices: Vec<Opaque>,
        pub init_process_enabled: Option<bool>,
        pub max_swap: Option<u32>,
        pub swappiness: Option<u32>,
    }

    pub struct Tmpfs {
        pub container_path: String,
        pub size: u32,
        pub mount_options: Vec<String>,
    }

    pub struct LogConfiguration {
        pub log_driver: String,
        pub options: StringMap,
        pub secret_options: Vec<Opaque>,
    }

    pub struct RepositoryCredentials {
        pub credentials_parameter: String,
    }

    pub struct NodeProperties {
        pub num_nodes: u32,
        pub main_node: u32,
        pub node_range_properties: Vec<NodeRange>,
    }

    pub struct NodeRange {
        pub target_nodes: String,
        pub container: Container,
        pub instance_types: Vec<String>,
    }

    pub struct RetryStrategy {
        pub attempts: Option<u32>,
        pub evaluate_on_exit: Vec<ExitRule>,
    }

    pub struct ExitRule {
        pub on_status_reason: Option<String>,
        pub on_reason: Option<String>,
        pub on_exit_code: Option<String>,
        pub action: String,
    }

    pub struct JobTimeout {
        pub attempt_duration_seconds: Option<u32>,
    }

    pub struct ConsumableResources {
        pub consumable_resource_list: Vec<ConsumableResource>,
    }

    pub struct ConsumableResource {
        pub consumable_resource: String,
        pub quantity: u32,
    }

    pub struct JobDependency {
        pub job_id: Option<String>,
        pub r#type: Option<DependencyType>,
    }

    /// The content of `JobSpec.annotation`: what `DescribeJobs` echoes.
    pub struct Annotation {
        /// The definition with the job's overrides and parameters applied.
        pub definition: JobDefinition,
        pub revision: u32,
        pub tags: StringMap,
        pub share_identifier: Option<String>,
        pub depends_on: Vec<JobDependency>,
        pub request_id: String,
    }
}

#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum Platform {
    Ec2,
    Fargate,
    ManagedInstances,
}

#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum DependencyType {
    NToN,
    Sequential,
}
