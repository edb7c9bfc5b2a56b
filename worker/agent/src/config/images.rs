//! The checked settings of images and their mounts.

pub(crate) mod audience;
pub(crate) mod ecr_rule;
pub(crate) mod mirror;
pub(crate) mod mount_rule;

use millgrid_http::download::Downloader;

use crate::config::images::{ecr_rule::EcrRule, mirror::Mirror, mount_rule::MountRule};

/// The configuration of images.
#[derive(Debug, Clone, Default)]
pub struct Settings {
    /// The bound of the store; absent: a third of its disk.
    pub store_mib: Option<u64>,
    /// The way to registries: the proxy, and those that may be reached at private addresses or without TLS.
    pub downloader: Downloader,
    /// The mirrors of registries.
    pub mirrors: Vec<Mirror>,
    /// The repositories that jobs may pull with the worker's IAM role.
    pub ecr_rules: Vec<EcrRule>,
    /// The directories that jobs may mount.
    pub mounts: Vec<MountRule>,
}
