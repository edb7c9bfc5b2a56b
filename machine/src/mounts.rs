//! Formatting and mounting file systems.
//!
//! *Invariant*: only a blank device is formatted, or instance stores that have no file system.

use std::{
    fs, io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use crate::{
    disks::{self, Content, DeviceError},
    host::{Call, Failed, Host},
    user_data::Efs,
};

const TABLE: &str = "/proc/self/mountinfo";
/// AWS's recommended options for EFS (docs.aws.amazon.com/efs/latest/ug/mounting-fs-nfs-mount-settings.html).
const NFS: &str = "nfsvers=4.1,rsize=1048576,wsize=1048576,hard,timeo=600,retrans=2,noresvport";

/// The file system for a blank device.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Format {
    /// The file system for durable data.
    Ext4,
    /// The file system for scratch space: reflinks let inputs share blocks with the cache.
    Xfs,
    /// The same, also over data that is not a file system. Only for instance stores, whose data ends with the machine.
    XfsOverLeftovers,
}

/// A failure to mount a file system.
#[derive(Debug, thiserror::Error)]
pub enum MountError {
    /// Another device is mounted at the mount point.
    #[error("something else is mounted at {0}; unmount it, or give another path")]
    Taken(PathBuf),
    /// The device holds data that formatting would destroy.
    #[error(
        "{device} isn't blank and has no file system: {content}; wipe it if you do not need the data"
    )]
    Occupied {
        /// The device.
        device: PathBuf,
        /// A description of the device's content.
        content: String,
    },
    /// A device can't be found or probed.
    #[error(transparent)]
    Trouble(#[from] DeviceError),
    /// `mkfs` or `mount` failed.
    #[error(transparent)]
    Failed(#[from] Failed),
    /// The mount point, the device or the mount table can't be accessed.
    #[error("can't mount at {path}: {error}")]
    NoPlace {
        /// The path that failed.
        path: PathBuf,
        /// The operating system's error.
        error: io::Error,
    },
}

/// Mounts a device, and formats it before if its content and `format` allow that.
pub async fn device(
    host: &Host,
    device: &Path,
    format: Format,
    mount: &Path,
) -> Result<(), MountError> {
    let place = prepare(host, mount)?;
    if let Some(mounted) = find(&table()?, &place) {
        let number = fs::metadata(device)
            .map_err(|error| MountError::NoPlace {
                path: device.to_owned(),
                error,
            })?
            .rdev();
        let number = format!(
            "{}:{}",
            rustix::fs::major(number),
            rustix::fs::minor(number)
        );
        return if mounted == number {
            Ok(())
        } else {
            Err(MountError::Taken(place))
        };
    }
    for call in calls(
        disks::content(device.to_owned()).await?,
        device,
        format,
        &place,
    )? {
        call.run().await?;
    }
    Ok(())
}

/// The commands that mount a device with this content.
fn calls(
    content: Content,
    device: &Path,
    format: Format,
    place: &Path,
) -> Result<Vec<Call>, MountError> {
    let make = match format {
        // No room is kept for root: coordinators have a reserve of their own.
        Format::Ext4 => Call::new("mkfs.ext4", ["-q", "-m", "0"]),
        Format::Xfs => Call::new("mkfs.xfs", ["-q"]),
        Format::XfsOverLeftovers => Call::new("mkfs.xfs", ["-q", "-f"]),
    };
    let mount = Call::new("mount", ["-o", "noatime,nodev,nosuid"]).with([device, place]);
    match &content {
        Content::Blank => Ok(vec![make.with([device]), mount]),
        Content::FileSystem(_) => Ok(vec![mount]),
        Content::ArrayMember | Content::Other(_) if format == Format::XfsOverLeftovers => {
            Ok(vec![make.with([device]), mount])
        }
        Content::ArrayMember | Content::Other(_) => Err(MountError::Occupied {
            device: device.to_owned(),
            content: content.to_string(),
        }),
    }
}

/// Mounts an Elastic File System, where nothing is mounted yet. Without the `address` of a mount target it uses the
/// file system's name, which leads to the one in the machine's own zone.
pub async fn efs(
    host: &Host,
    efs: &Efs,
    region: &str,
    address: Option<&str>,
) -> Result<(), MountError> {
    let place = prepare(host, &efs.mount)?;
    if find(&table()?, &place).is_none() {
        efs_call(efs, region, address, &place).run().await?;
    }
    Ok(())
}

fn efs_call(efs: &Efs, region: &str, address: Option<&str>, place: &Path) -> Call {
    let id = &efs.file_system;
    match &efs.access_point {
        // Access points need TLS and IAM, which the kernel's NFS client lacks; `amazon-efs-utils` provides them.
        Some(point) => {
            let target = address
                .map(|address| format!(",mounttargetip={address}"))
                .unwrap_or_default();
            let options = format!("tls,iam,accesspoint={point}{target}");
            Call::new("mount", ["-t", "efs", "-o", &options, &format!("{id}:/")]).with([place])
        }
        None => {
            let host = millgrid_aws::caller::host_of("efs", region).unwrap_or_default();
            let server = address.map_or_else(|| format!("{id}.{host}"), str::to_owned);
            Call::new("mount", ["-t", "nfs4", "-o", NFS, &format!("{server}:/")]).with([place])
        }
    }
}

/// Creates the mount point and returns its canonical path.
fn prepare(host: &Host, mount: &Path) -> Result<PathBuf, MountError> {
    let path = host.at(mount);
    let made = fs::create_dir_all(&path).and_then(|()| fs::canonicalize(&path));
    made.map_err(|error| MountError::NoPlace { path, error })
}

fn table() -> Result<String, MountError> {
    fs::read_to_string(TABLE).map_err(|error| MountError::NoPlace {
        path: TABLE.into(),
        error,
    })
}

/// The `MAJOR:MINOR` of the device mounted at a path, from proc_pid_mountinfo(5). The latest mount wins.
fn find<'a>(table: &'a str, place: &Path) -> Option<&'a str> {
    let place = place
        .display()
        .to_string()
        .replace('\\', "\\134")
        .replace(' ', "\\040");
    table.lines().rev().find_map(|line| {
        let fields: Vec<&str> = line.split(' ').take(5).collect();
        (*fields.get(4)? == place).then_some(fields[2])
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn check(content: Content, format: Format, expected: &[&str]) {
        let calls = calls(
            content,
            Path::new("/dev/nvme1n1"),
            format,
            Path::new("/var/lib/millgrid"),
        );
        assert_eq!(
            calls
                .unwrap()
                .iter()
                .map(ToString::to_string)
                .collect::<Vec<_>>(),
            expected
        );
    }

    #[test]
    fn only_a_blank_device_is_formatted() {
        let mount = "mount -o noatime,nodev,nosuid /dev/nvme1n1 /var/lib/millgrid";
        check(
            Content::Blank,
            Format::Ext4,
            &["mkfs.ext4 -q -m 0 /dev/nvme1n1", mount],
        );
        check(
            Content::Blank,
            Format::Xfs,
            &["mkfs.xfs -q /dev/nvme1n1", mount],
        );
        check(
            Content::FileSystem("xfs".to_owned()),
            Format::Ext4,
            &[mount],
        );
        for content in [
            Content::Other("a partition table (gpt)".to_owned()),
            Content::ArrayMember,
        ] {
            calls(
                content,
                Path::new("/dev/nvme1n1"),
                Format::Ext4,
                Path::new("/x"),
            )
            .unwrap_err();
        }
    }

    #[test]
    fn an_instance_store_is_formatted_unless_it_has_a_file_system() {
        let mount = "mount -o noatime,nodev,nosuid /dev/nvme1n1 /var/lib/millgrid";
        let format = Format::XfsOverLeftovers;
        let lvm = Content::Other("LVM2_member".to_owned());

        check(lvm, format, &["mkfs.xfs -q -f /dev/nvme1n1", mount]);
        check(Content::FileSystem("xfs".to_owned()), format, &[mount]);
    }

    #[test]
    fn efs_is_mounted_as_aws_recommends() {
        let check = |access_point: Option<&str>, region: &str, expected: &str| {
            let access_point = access_point.map(str::to_owned);
            let efs = Efs {
                file_system: "fs-0a1b".to_owned(),
                access_point,
                mount: "/efs".into(),
            };
            assert_eq!(
                efs_call(&efs, region, None, Path::new("/efs")).to_string(),
                expected
            );
        };
        let options = "nfsvers=4.1,rsize=1048576,wsize=1048576,hard,timeo=600,retrans=2,noresvport";
        let expected =
            format!("mount -t nfs4 -o {options} fs-0a1b.efs.eu-central-1.amazonaws.com:/ /efs");
        check(None, "eu-central-1", &expected);
        let expected =
            format!("mount -t nfs4 -o {options} fs-0a1b.efs.cn-north-1.amazonaws.com.cn:/ /efs");
        check(None, "cn-north-1", &expected);
        check(
            Some("fsap-2c"),
            "eu-central-1",
            "mount -t efs -o tls,iam,accesspoint=fsap-2c fs-0a1b:/ /efs",
        );
    }

    #[test]
    fn the_table_of_mounts_is_understood() {
        let table = "22 1 259:1 / / rw,relatime shared:1 - xfs /dev/nvme0n1p1 rw\n\
                     30 22 259:3 / /a\\040b rw,nodev - ext4 /dev/nvme1n1 rw\n\
                     31 22 0:44 / /efs rw shared:9 master:2 - nfs4 127.0.0.1:/ rw,vers=4.1\n\
                     32 31 259:4 / /efs rw - ext4 /dev/nvme2n1 rw\n";
        let found = |place: &str| find(table, Path::new(place));
        assert_eq!(
            [found("/a b"), found("/efs"), found("/a")],
            [Some("259:3"), Some("259:4"), None]
        );
    }
}
