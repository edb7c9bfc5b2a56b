//! A FUSE file system that can stop answering, like a network share or a disk that hangs.

use std::{
    io::{BufRead, BufReader, Write},
    os::unix::process::CommandExt,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::{Mutex, PoisonError},
};

use crate::Need;

/// A directory that is served by `bindfs`. Dropping it unmounts it, and fails the calls that still wait. Its files remain.
///
/// While it hangs, SIGKILL ends a process that waits for it, as on NFS. With two shares on one directory, of which the
/// first hangs, such a process outlives SIGKILL. Drop the second one first.
pub struct Share {
    directory: PathBuf,
    /// Runs `share.sh`, which cleans up even if the test is killed.
    supervisor: Mutex<Child>,
}

impl Share {
    /// Mounts a share on a directory, which is created if necessary and keeps its files. Where that isn't possible, this reports
    /// a skip and returns `None`.
    #[track_caller]
    pub fn mount(directory: impl Into<PathBuf>) -> Option<Self> {
        if !Need::Fuse.is_met() {
            return None;
        }

        let directory = directory.into();
        let mut supervisor = Command::new("bash")
            .args(["-c", include_str!("share.sh"), "share"])
            .arg(&directory)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .process_group(0)
            .spawn()
            .expect("bash starts");
        await_answer(&mut supervisor);

        Some(Self {
            directory,
            supervisor: Mutex::new(supervisor),
        })
    }

    /// The mount point.
    pub fn path(&self) -> &Path {
        &self.directory
    }

    /// Makes every call on the share wait, for at most ten minutes.
    #[track_caller]
    pub fn hang(&self) {
        self.request("hang");
    }

    /// Answers the calls that wait, and all later ones.
    #[track_caller]
    pub fn resume(&self) {
        self.request("resume");
    }

    #[track_caller]
    fn request(&self, request: &str) {
        let mut supervisor = self
            .supervisor
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let requests = supervisor.stdin.as_mut().expect("it is piped");
        writeln!(requests, "{request}").expect("the share's supervisor runs");
        await_answer(&mut supervisor);
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        let supervisor = self
            .supervisor
            .get_mut()
            .unwrap_or_else(PoisonError::into_inner);
        // This closes the supervisor's input first.
        let _ = supervisor.wait();
    }
}

#[track_caller]
fn await_answer(supervisor: &mut Child) {
    let answers = supervisor.stdout.as_mut().expect("it is piped");
    let answer = BufReader::new(answers).lines().next().and_then(Result::ok);
    assert_eq!(answer.as_deref(), Some("done"), "bindfs has failed");
}
