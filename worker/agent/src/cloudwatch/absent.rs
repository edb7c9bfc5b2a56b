//! CloudWatch Logs in a build without the feature `aws`.

use std::collections::BTreeMap;

use tokio::runtime::Handle;
use worker_core::Key;

use crate::{attempt::record::Record, config::Config};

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
