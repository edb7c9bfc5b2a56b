//! CloudWatch Logs in a build without the feature `aws`.

use std::collections::BTreeMap;

use millgrid_aws::CallError;
use tokio::runtime::Handle;
use worker_core::Key;

use crate::{attempt::record::Record, config::Config};

/// Refuses every log group, and says how to get the feature. An empty name means none.
pub fn group(name: Option<String>) -> Result<Option<String>, String> {
    match name.as_deref() {
        None | Some("") => Ok(None),
        Some(_) => Err(CallError::not_built().to_string()),
    }
}

/// No sender can exist.
pub enum TaskLogs {}

impl TaskLogs {
    pub fn start(_config: &Config, _runtime: &Handle) -> Option<Self> {
        None
    }

    pub async fn finish(self) {
        match self {}
    }

    pub fn forward_running(&mut self, _records: &mut BTreeMap<Key, Record>) {
        match *self {}
    }

    pub fn forward(&mut self, _key: Key, _record: &mut Record) {
        match *self {}
    }
}
