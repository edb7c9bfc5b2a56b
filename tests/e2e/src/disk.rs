//! Small disks that a test can fill.

use std::{path::PathBuf, process::Command, thread};

use test_needs::Need;

/// A mounted tmpfs; dropping it unmounts it.
pub struct Disk(PathBuf);

impl Disk {
    /// Mounts a disk of `mib` MiB on a folder. Where that isn't permitted it reports a skip and returns `None`.
    #[track_caller]
    pub fn mount(folder: PathBuf, mib: u64) -> Option<Self> {
        if !Need::Mounts.is_met() {
            return None;
        }

        let size = format!("size={mib}m");
        let output = Command::new("mount")
            .args(["-t", "tmpfs", "-o", &size, "tmpfs"])
            .arg(&folder)
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
        Some(Self(folder))
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let done = Command::new("umount")
            .arg(&self.0)
            .status()
            .is_ok_and(|status| status.success());
        assert!(
            done || thread::panicking(),
            "{} is still mounted",
            self.0.display()
        );
    }
}
