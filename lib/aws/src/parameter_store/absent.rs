//! Parameter Store in a build without the feature `aws`.

use std::collections::BTreeMap;

use crate::{Access, CallError};

/// A client whose every call fails, and says how to get the feature.
pub struct ParameterStore;

impl ParameterStore {
    /// Makes no call.
    pub fn new(_access: Access) -> Self {
        Self
    }

    /// Always fails.
    pub async fn get(&self, _name: &str) -> Result<Option<String>, CallError> {
        Err(CallError::not_built())
    }

    /// Always fails.
    pub async fn list(
        &self,
        _path: &str,
        _max: usize,
    ) -> Result<BTreeMap<String, String>, CallError> {
        Err(CallError::not_built())
    }
}
