//! The files in `/etc` that a container runtime writes for each container. A task gets its own, and may change them.

use std::{fs::File, io::Read, path::Path};

use worker_keeper::protocol::{Alias, PrivateFile, Sandbox};

use super::root;
use crate::isolation::sandbox::RESOLVER;

/// The content travels in each order to the keeper. A larger file of the machine is mounted read-only instead, and one of
/// the image stays as it is.
const MAX_BYTES: u64 = 64 << 10;

/// The private files of a task in the root `tree`. `ids` are those that it sees; `directory` is the image's `WORKDIR`.
pub fn of_task(sandbox: &Sandbox, tree: &Path, ids: Alias, directory: &str) -> Vec<PrivateFile> {
    let mut files = vec![private("/etc/hostname", format!("{}\n", host_name()))];

    // Programs such as `ssh` refuse to run for a user without an entry.
    let Alias { user, group } = ids;
    let home = directory.replace([':', '\n'], "");
    let account = format!("{user}:*:{user}:{group}:container user:/{home}:/bin/sh");
    files.extend(with_entry(tree, "/etc/passwd", user, &account));
    files.extend(with_entry(
        tree,
        "/etc/group",
        group,
        &format!("{group}:x:{group}:{user}"),
    ));

    // The operator may have chosen to show the machine's.
    files.retain(|file| !sandbox.readable.contains(&file.path));

    for path in RESOLVER {
        let content = File::open(path).ok().and_then(read);
        files.extend(content.map(|content| private(path, content)));
    }
    files
}

/// The machine's name, which tasks share.
pub fn host_name() -> String {
    let system = rustix::system::uname();
    system.nodename().to_string_lossy().into_owned()
}

/// The image's table of users or groups with one more entry; `None` if it has no such table, or one with this `id`.
fn with_entry(tree: &Path, path: &str, id: u32, entry: &str) -> Option<PrivateFile> {
    let table = read(root::open_in(tree, path).ok()?)?;
    let id = id.to_string();
    if table
        .lines()
        .any(|line| line.split(':').nth(2) == Some(&id))
    {
        return None;
    }

    let is_complete = table.is_empty() || table.ends_with('\n');
    let separator = if is_complete { "" } else { "\n" };
    Some(private(path, format!("{table}{separator}{entry}\n")))
}

fn read(file: File) -> Option<String> {
    let mut content = String::new();
    file.take(MAX_BYTES + 1).read_to_string(&mut content).ok()?;
    (content.len() as u64 <= MAX_BYTES).then_some(content)
}

fn private(path: &str, content: String) -> PrivateFile {
    PrivateFile {
        path: path.to_owned(),
        content: content.into(),
    }
}
