//! Shows an attempt's directory at the same path in every attempt, so that absolute paths in a checkpoint stay valid, and
//! on every node of a multi-node job, because MPI starts all ranks in the directory of node 0.
//!
//! The whole directory is mounted, with the home and `TMPDIR`: a rename from one mount to another would fail.
//!
//! A sandbox with this mount can't be reused for another task, so only the jobs that need the path get it.

use std::{fs, io, os::unix::fs::symlink, path::Path};

use bytes::Bytes;
use walkdir::WalkDir;
use worker_keeper::{
    TaskIds,
    protocol::{Mount, Sandbox},
};

use crate::{isolation::task_user::Rights, launch::Launch, layout::WORK};

/// The attempt's directory as its task sees it.
pub const FIXED: &str = "/millgrid-task";

/// Mounts `directory` at the fixed path, and makes the launch name it by that path alone.
pub fn apply(directory: &Path, launch: &mut Launch, sandbox: &mut Sandbox) {
    let source = directory.to_string_lossy().into_owned();
    let real = format!("{source}/");
    let fixed = format!("{FIXED}/");
    for text in launch.argv.iter_mut().chain(&mut launch.env) {
        if let Some(named) = str::from_utf8(text)
            .ok()
            .filter(|text| text.contains(&real))
        {
            *text = Bytes::from(named.replace(&real, &fixed));
        }
    }
    launch.directory = launch.directory.replace(&real, &fixed);
    // All tasks of a fork server share one sandbox.
    launch.fork_server = None;
    sandbox.mounts.push(Mount {
        source,
        target: FIXED.to_owned(),
        writable: true,
    });
}

/// Makes the absolute links that a task has left valid outside its sandbox, where its outputs are read. A link that can't
/// be changed is left to fail the output that names it.
pub fn repoint_links(directory: &Path, user: &TaskIds) -> io::Result<()> {
    let _rights = Rights::of_task(user)?;
    let entries = WalkDir::new(directory.join(WORK))
        .follow_root_links(false)
        .into_iter()
        .flatten();
    for link in entries
        .filter(walkdir::DirEntry::path_is_symlink)
        .map(walkdir::DirEntry::into_path)
    {
        if let Ok(target) = fs::read_link(&link)
            && let Ok(below) = target.strip_prefix(FIXED)
            && fs::remove_file(&link).is_ok()
        {
            symlink(directory.join(below), link)?;
        }
    }
    Ok(())
}
