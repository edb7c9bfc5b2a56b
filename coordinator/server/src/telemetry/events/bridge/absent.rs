//! EventBridge in a build without the feature `aws`, whose configuration refuses `event_bus`.

use super::{DeliveryError, End, Round};
use crate::config::EventBus;

/// No entry can exist.
pub enum Entry {}

/// No client can exist.
pub enum Bridge {}

impl Bridge {
    pub fn new(_bus: EventBus) -> Self {
        unreachable!("`event_bus` was refused at the start")
    }

    pub fn entry(&self, _grid: &str, _end: &End) -> Entry {
        match *self {}
    }

    pub fn entry_of(&self, _kind: &str, _detail: &serde_json::Value) -> Entry {
        match *self {}
    }

    pub async fn check_bus(&mut self) -> Result<(), DeliveryError> {
        match *self {}
    }

    pub async fn put(
        &self,
        _entries: &mut Vec<Entry>,
        _round: &Round,
    ) -> Result<(), DeliveryError> {
        match *self {}
    }
}
