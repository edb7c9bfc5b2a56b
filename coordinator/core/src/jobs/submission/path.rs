//! Paths in a task's directory.

use proto::internal::Refusal;

use crate::refusal::invalid;

/// Paths stay below the task's directory.
pub(super) fn check_path(field: &str, path: &str) -> Result<(), Refusal> {
    let hint = "give a path below the task's directory";
    if path.is_empty() {
        return Err(invalid(field, "an empty path", hint));
    }
    if path.starts_with('/') {
        return Err(invalid(
            field,
            format!("the path `{path}` is absolute"),
            hint,
        ));
    }
    if path.split('/').any(|part| part == "..") {
        return Err(invalid(
            field,
            format!("the path `{path}` contains `..`"),
            hint,
        ));
    }
    Ok(())
}
