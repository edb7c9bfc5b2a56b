//! The checks of paths in a task's directory, and of places on S3.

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

/// Whether a relative path names the task's directory itself, as `.` and `./` do.
pub(super) fn is_task_directory(path: &str) -> bool {
    path.split('/').all(|part| matches!(part, "" | "."))
}

/// Jobs stay out of the grid's own objects: the logs and results of others. Only what stands in front of the first
/// placeholder is known here; the worker looks again at the whole.
pub(super) fn check_place(field: &str, url: &str, grid_prefix: &str) -> Result<(), Refusal> {
    const UNKNOWN: char = '\0';
    let expanded = proto::template::expand(url, |_| Some(UNKNOWN.to_string())).unwrap_or_default();
    let known = expanded.split(UNKNOWN).next().unwrap_or_default();
    if !proto::reserved::is_reserved(grid_prefix, known) {
        return Ok(());
    }
    let message = format!("`{url}` is among the grid's own objects, below `{grid_prefix}`");
    Err(invalid(
        field,
        message,
        "use another prefix; what a task wrote is in `millgrid logs` and `millgrid job outputs`",
    ))
}
