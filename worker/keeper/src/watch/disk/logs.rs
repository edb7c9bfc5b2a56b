//! A log that fills its disk. This is the only limit of a task without a sandbox, whose [`Disk`] names only its logs.

use std::{fs, path::Path};

use worker_core::OVER_LIMIT;

use super::usage::{Shortage, Unit};
use crate::{protocol::Disk, table::Watched};

/// The task with the longest log, if its disk is nearly full and the log holds more than the reserve.
pub(super) fn blame<'a>(tasks: &[(&'a Watched, &Disk)]) -> Option<(Vec<&'a Watched>, String)> {
    let unsandboxed = tasks.iter().filter(|(_, disk)| disk.directory.is_empty());

    // All logs are on one disk.
    let (_, any) = unsandboxed.clone().next()?;
    let shortages = Shortage::at(Path::new(any.logs.first()?).parent()?);
    let shortage = shortages
        .iter()
        .find(|shortage| shortage.unit == Unit::Bytes)?;

    let (task, disk) = unsandboxed.max_by_key(|(_, disk)| bytes(disk))?;
    let log_bytes = bytes(disk);
    if log_bytes <= shortage.reserve {
        return None;
    }

    let reason = format!(
        "{OVER_LIMIT}its log of {} MiB fills the worker's disk; print less",
        log_bytes >> 20
    );
    Some((vec![*task], reason))
}

/// The length of a task's logs together.
pub(super) fn bytes(disk: &Disk) -> u64 {
    let logs = disk.logs.iter().flat_map(fs::symlink_metadata);
    logs.map(|log| log.len()).sum()
}
