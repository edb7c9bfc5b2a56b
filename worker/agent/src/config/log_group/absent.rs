//! The setting `task_log_group` in a build without the feature `aws`.

use millgrid_aws::CallError;

/// Refuses every log group, and says how to get the feature. An empty name means none.
pub fn check(name: Option<String>) -> Result<Option<String>, String> {
    match name.as_deref() {
        None | Some("") => Ok(None),
        Some(_) => Err(CallError::not_built().to_string()),
    }
}
