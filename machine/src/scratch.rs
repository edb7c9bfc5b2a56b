//! Scratch space for tasks: the instance stores as one file system, else a volume of its own, else the root disk.
//!
//! Several instance stores are joined by the kernel's RAID 0: a worker has one scratch directory, and one task may need
//! more room than one disk has. RAID 0 risks little: data on instance stores is gone with the machine anyway.
//!
//! LVM would need more programs in the machine image. AWS's Deep Learning AMI uses it on the stores at boot, so they need
//! not be blank.

use std::path::PathBuf;

use crate::{
    disks::{self, Content, DeviceError, Disk},
    host::{Call, Host},
    mounts::{Format, MountError},
};

/// The array's name.
const ARRAY: &str = "/dev/md/millgrid";

/// The next step in setting up the instance stores.
#[derive(Debug, PartialEq, Eq)]
enum ScratchStep {
    /// The machine has no instance stores.
    Nothing,
    /// Use this device: the only store, or the array of all.
    Use(String),
    /// Run these commands, then check again.
    Join(Vec<Call>),
}

/// The device that all instance stores are on, and how it may be formatted; nothing if there are none.
pub async fn instance_store(host: &Host) -> Result<Option<(PathBuf, Format)>, MountError> {
    // The first pass may build the array; the second finds it.
    for _ in 0..2 {
        let disks = disks::instance_stores(host)?;
        let paths: Vec<PathBuf> = disks.iter().map(|disk| disk.path(host)).collect();
        let mut contents = Vec::new();
        for path in &paths {
            contents.push(disks::content(path.clone()).await?);
        }
        match next(&disks, &paths, &contents) {
            ScratchStep::Nothing => return Ok(None),
            ScratchStep::Use(name) => {
                let format = if disks::is_ephemeral(host, &name)? {
                    Format::XfsOverLeftovers
                } else {
                    Format::Xfs
                };
                return Ok(Some((host.at(format!("/dev/{name}")), format)));
            }
            ScratchStep::Join(calls) => {
                for call in calls {
                    call.run().await?;
                }
            }
        }
    }
    Err(DeviceError::NotJoined.into())
}

fn next(disks: &[Disk], paths: &[PathBuf], contents: &[Content]) -> ScratchStep {
    if let Some(array) = disks.iter().find_map(|disk| disk.array.clone()) {
        return ScratchStep::Use(array);
    }
    let count = disks.len().to_string();
    match disks {
        [] => ScratchStep::Nothing,
        [one] => ScratchStep::Use(one.name.clone()),
        _ if contents
            .iter()
            .all(|content| *content == Content::ArrayMember) =>
        {
            ScratchStep::Join(vec![Call::new("mdadm", ["--assemble", ARRAY]).with(paths)])
        }
        _ => {
            let create = [
                "--create",
                ARRAY,
                "--run",
                "--level=0",
                "--raid-devices",
                &count,
            ];
            // `wipefs` refuses a device that is mounted.
            ScratchStep::Join(vec![
                Call::new("wipefs", ["--all"]).with(paths),
                Call::new("mdadm", create).with(paths),
            ])
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(contents: &[Content], array: Option<&str>, expected: &str) {
        let disk = |index: usize| Disk {
            name: format!("nvme{index}n1"),
            array: array.map(str::to_owned),
        };
        let disks: Vec<Disk> = (1..=contents.len()).map(disk).collect();
        let paths: Vec<PathBuf> = disks
            .iter()
            .map(|disk| format!("/dev/{}", disk.name).into())
            .collect();
        let step = match next(&disks, &paths, contents) {
            ScratchStep::Nothing => "nothing".to_owned(),
            ScratchStep::Use(name) => format!("use {name}"),
            ScratchStep::Join(calls) => {
                let calls: Vec<String> = calls.iter().map(Call::to_string).collect();
                calls.join("; ")
            }
        };
        assert_eq!(step, expected);
    }

    #[test]
    fn instance_stores_become_one_device() {
        let ext4 = || Content::FileSystem("ext4".to_owned());
        check(&[], None, "nothing");
        check(&[Content::Blank], None, "use nvme1n1");
        check(&[ext4()], None, "use nvme1n1");
        let create = "wipefs --all /dev/nvme1n1 /dev/nvme2n1; \
                      mdadm --create /dev/md/millgrid --run --level=0 --raid-devices 2 /dev/nvme1n1 /dev/nvme2n1";
        check(&[Content::Blank, Content::Blank], None, create);
        check(&[Content::Blank, ext4()], None, create);
        let lvm = Content::Other("LVM2_member".to_owned());
        check(&[lvm, Content::ArrayMember], None, create);
        // After a reboot, whether the system has joined them by itself or not.
        let assemble = "mdadm --assemble /dev/md/millgrid /dev/nvme1n1 /dev/nvme2n1";
        check(
            &[Content::ArrayMember, Content::ArrayMember],
            None,
            assemble,
        );
        check(
            &[Content::ArrayMember, Content::ArrayMember],
            Some("md127"),
            "use md127",
        );
    }
}
