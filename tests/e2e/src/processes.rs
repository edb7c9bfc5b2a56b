//! The processes of a grid, as the system sees them.

use std::{
    fs,
    path::Path,
    thread,
    time::{Duration, Instant},
};

use rustix::process::{Pid, Signal, kill_process};

/// Every process that names a path below `folder` in its command line or its environment, or works there.
/// The caller itself and processes that have ended but were not waited for are left out.
pub fn processes_of(folder: &Path) -> Vec<String> {
    find(folder)
        .into_iter()
        .map(|(pid, command)| format!("{pid} {command}"))
        .collect()
}

/// Kills the processes that `processes_of` lists, repeatedly, since they may fork meanwhile. Gives up after 5 s.
pub fn kill_processes_of(folder: &Path) {
    let start = Instant::now();
    loop {
        let found = find(folder);
        for pid in found
            .iter()
            .filter_map(|(pid, _)| Pid::from_raw(i32::try_from(*pid).ok()?))
        {
            // An error means that the process ended meanwhile.
            let _ = kill_process(pid, Signal::KILL);
        }
        if found.is_empty() || start.elapsed() >= Duration::from_secs(5) {
            return;
        }
        thread::sleep(Duration::from_millis(10));
    }
}

fn find(folder: &Path) -> Vec<(u32, String)> {
    let folder_text = folder.to_string_lossy().into_owned();
    let mut found = Vec::new();
    for entry in fs::read_dir("/proc").unwrap().flatten() {
        let Some(pid) = entry
            .file_name()
            .to_str()
            .and_then(|name| name.parse::<u32>().ok())
        else {
            continue;
        };
        if pid == std::process::id() {
            continue;
        }
        // The files of a process that has exited meanwhile read as empty.
        let read = |name: &str| fs::read(entry.path().join(name)).unwrap_or_default();
        let command = read("cmdline");
        let environment = read("environ");
        let names = |bytes: &[u8]| String::from_utf8_lossy(bytes).contains(&folder_text);
        let works_there =
            fs::read_link(entry.path().join("cwd")).is_ok_and(|place| place.starts_with(folder));
        if names(&command) || names(&environment) || works_there {
            found.push((pid, String::from_utf8_lossy(&command).replace('\0', " ")));
        }
    }
    found
}
