//! Block devices: finding a volume's device, and probing its content.

use std::{
    fmt,
    fs::{self, File},
    io::{self, Read, Seek, SeekFrom},
    path::PathBuf,
    time::Duration,
};

use tokio::time::{Instant, sleep};

use crate::host::{Call, Failed, Host};

/// The NVMe model name of instance stores.
const INSTANCE_STORE: &str = "Amazon EC2 NVMe Instance Storage";
/// The time to wait for the device of a volume that EC2 reports as attached.
const DEVICE_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Bytes that are checked for zeros at each end of a device that `blkid` doesn't recognize.
const EDGE_BYTES: u64 = 1 << 20;
/// The exit code of `blkid` when it recognizes nothing.
const NOTHING: i32 = 2;

/// A block device.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Disk {
    /// The kernel's name, e.g. `nvme1n1`.
    pub name: String,
    /// The RAID array or logical volume of which the device is a member.
    pub array: Option<String>,
}

/// The content of a device.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Content {
    /// No data: the device may be formatted.
    Blank,
    /// A file system, of this type.
    FileSystem(String),
    /// A member of a RAID array.
    ArrayMember,
    /// Any other content.
    Other(String),
}

impl fmt::Display for Content {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Blank => f.write_str("nothing"),
            Self::FileSystem(kind) => write!(f, "a file system ({kind})"),
            Self::ArrayMember => f.write_str("a part of an array"),
            Self::Other(what) => f.write_str(what),
        }
    }
}

/// A failure to find or probe a device.
#[derive(Debug, thiserror::Error)]
pub enum DeviceError {
    /// EC2 reports the volume as attached, but the kernel has no device for it.
    #[error("{volume} is attached, but no device has its serial number after {} s; use an instance type of the Nitro system", DEVICE_TIMEOUT.as_secs())]
    Absent {
        /// The volume.
        volume: String,
    },
    /// The RAID array of the instance stores has not appeared.
    #[error(
        "`mdadm` joined the instance stores, but no RAID array appeared; the kernel needs `raid0`"
    )]
    NotJoined,
    /// A device or its sysfs folder can't be read.
    #[error("can't read {path}: {error}")]
    Unreadable {
        /// The unreadable path.
        path: PathBuf,
        /// The operating system's error.
        error: io::Error,
    },
    /// `blkid` could not be run.
    #[error(transparent)]
    Failed(#[from] Failed),
}

impl Disk {
    /// The path of the device node.
    pub fn path(&self, host: &Host) -> PathBuf {
        host.at(format!("/dev/{}", self.name))
    }
}

/// The device of an attached volume: the system's names follow the order in which devices appear, not EC2's names.
pub async fn of_volume(host: &Host, volume: &str) -> Result<Disk, DeviceError> {
    let since = Instant::now();
    loop {
        if let Some(disk) = attached(host, volume)? {
            return Ok(disk);
        }
        if since.elapsed() >= DEVICE_TIMEOUT {
            return Err(DeviceError::Absent {
                volume: volume.to_owned(),
            });
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// The device of a volume, if it has appeared; doesn't wait.
pub fn attached(host: &Host, volume: &str) -> Result<Option<Disk>, DeviceError> {
    let serial = volume.replace('-', "");
    Ok(all(host, "device/serial", &serial)?.into_iter().next())
}

/// The disks that are part of the machine itself, by name.
pub fn instance_stores(host: &Host) -> Result<Vec<Disk>, DeviceError> {
    all(host, "device/model", INSTANCE_STORE)
}

/// Whether a device is an instance store, or is made of nothing else.
pub fn is_ephemeral(host: &Host, name: &str) -> Result<bool, DeviceError> {
    let stores = instance_stores(host)?;
    let is_store = |name: &str| stores.iter().any(|store| store.name == name);
    if is_store(name) {
        return Ok(true);
    }

    let path = host.at(format!("/sys/block/{name}/slaves"));
    let members = fs::read_dir(&path)
        .and_then(|entries| entries.collect::<io::Result<Vec<_>>>())
        .map_err(|error| DeviceError::Unreadable { path, error })?;
    let has_only_stores = members
        .iter()
        .all(|member| is_store(&member.file_name().to_string_lossy()));
    Ok(has_only_stores && !members.is_empty())
}

/// The devices whose sysfs attribute `fact` has this value, sorted by name.
fn all(host: &Host, fact: &str, value: &str) -> Result<Vec<Disk>, DeviceError> {
    let folder = host.at("/sys/block");
    let entries = match fs::read_dir(&folder) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => {
            return Err(DeviceError::Unreadable {
                path: folder,
                error,
            });
        }
    };
    let known = entries.flatten().filter(|entry| {
        // Devices come and go while they are looked at.
        fs::read_to_string(entry.path().join(fact)).is_ok_and(|text| text.trim() == value)
    });
    let disk = |entry: fs::DirEntry| {
        let holders = fs::read_dir(entry.path().join("holders"))
            .into_iter()
            .flatten()
            .flatten();
        let array = holders
            .map(|holder| holder.file_name().to_string_lossy().into_owned())
            .next();
        Disk {
            name: entry.file_name().to_string_lossy().into_owned(),
            array,
        }
    };
    let mut disks: Vec<Disk> = known.map(disk).collect();
    disks.sort_unstable_by(|one, other| one.name.cmp(&other.name));
    Ok(disks)
}

/// The content of a device. It is blank only if `blkid` finds nothing and it [was never written](is_blank).
pub async fn content(path: PathBuf) -> Result<Content, DeviceError> {
    let said = Call::new("blkid", ["-p", "-o", "export"])
        .with([&path])
        .ask()
        .await?;
    if said.code != Some(NOTHING) {
        return Ok(read(&said.output));
    }
    let blank = tokio::task::spawn_blocking({
        let path = path.clone();
        move || is_blank(&path)
    });
    match blank.await.expect("it doesn't panic") {
        Ok(true) => Ok(Content::Blank),
        Ok(false) => Ok(Content::Other(
            "data in a form that `blkid` doesn't know".to_owned(),
        )),
        Err(error) => Err(DeviceError::Unreadable { path, error }),
    }
}

/// Reads lines `KEY=VALUE`.
fn read(output: &str) -> Content {
    let value = |key: &str| {
        output
            .lines()
            .find_map(|line| line.strip_prefix(key)?.strip_prefix('='))
            .map(str::to_owned)
    };
    match (value("TYPE"), value("USAGE"), value("PTTYPE")) {
        (Some(kind), Some(usage), _) if usage == "filesystem" => Content::FileSystem(kind),
        (Some(kind), ..) if kind == "linux_raid_member" => Content::ArrayMember,
        (Some(kind), ..) => Content::Other(kind),
        (None, _, Some(table)) => Content::Other(format!("a partition table ({table})")),
        (None, _, None) => Content::Other("content that `blkid` can't identify".to_owned()),
    }
}

/// Whether the start, the middle and the end of a device were never written. Such blocks "are zeroed or they contain
/// cryptographically pseudorandom data" (Amazon EBS User Guide, "Data protection"); a file system, even a damaged one, is
/// neither throughout.
fn is_blank(path: &std::path::Path) -> io::Result<bool> {
    let mut device = File::open(path)?;
    let end = device.seek(SeekFrom::End(0))?;
    let mut sample = Vec::new();
    for start in [0, end / 2, end.saturating_sub(EDGE_BYTES)] {
        device.seek(SeekFrom::Start(start))?;
        (&device).take(EDGE_BYTES).read_to_end(&mut sample)?;
    }
    Ok(sample.iter().all(|byte| *byte == 0) || sample.chunks(4_096).all(is_noise))
}

/// In 4,096 random bytes each value comes 16 times on average, and 64 times with a probability below 1e-16.
fn is_noise(block: &[u8]) -> bool {
    let mut counts = [0_usize; 256];
    block
        .iter()
        .for_each(|byte| counts[usize::from(*byte)] += 1);
    counts.iter().all(|count| (count * 64) < block.len())
        && counts.iter().filter(|count| **count > 0).count() > 240
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_new_encrypted_volume_is_blank_until_one_sector_is_written() {
        let device = tempfile::NamedTempFile::new().unwrap();
        let mut bytes = vec![0; 4 << 20];
        File::open("/dev/urandom")
            .unwrap()
            .read_exact(&mut bytes)
            .unwrap();
        for blank in [true, false] {
            fs::write(&device, &bytes).unwrap();
            assert_eq!(is_blank(device.path()).unwrap(), blank);
            bytes[8_192..8_704].fill(0);
        }
    }

    #[test]
    fn a_device_is_known_by_what_its_driver_says() {
        let root = tempfile::tempdir().unwrap();
        let host = Host::new(root.path().to_owned());
        assert_eq!(attached(&host, "vol-0a").unwrap(), None);
        for (name, fact, text) in [
            ("nvme0n1", "device/serial", "vol0b\n"),
            ("nvme2n1", "device/serial", "vol0a\n"),
            (
                "nvme3n1",
                "device/model",
                "Amazon EC2 NVMe Instance Storage\n",
            ),
            (
                "nvme1n1",
                "device/model",
                "Amazon EC2 NVMe Instance Storage        \n",
            ),
            ("nvme2n1", "device/model", "Amazon Elastic Block Store\n"),
            ("nvme1n1", "holders/md127/dev", "9:127\n"),
        ] {
            let path = root.path().join("sys/block").join(name).join(fact);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        let disk = |name: &str, array: Option<&str>| Disk {
            name: name.to_owned(),
            array: array.map(str::to_owned),
        };
        assert_eq!(
            attached(&host, "vol-0a").unwrap(),
            Some(disk("nvme2n1", None))
        );
        assert_eq!(
            instance_stores(&host).unwrap(),
            [disk("nvme1n1", Some("md127")), disk("nvme3n1", None)]
        );
    }

    #[test]
    fn an_array_with_a_volume_in_it_is_not_ephemeral() {
        let root = tempfile::tempdir().unwrap();
        let host = Host::new(root.path().to_owned());
        for path in ["nvme1n1/device", "md0/slaves/nvme1n1"] {
            fs::create_dir_all(host.at("/sys/block").join(path)).unwrap();
        }
        fs::write(host.at("/sys/block/nvme1n1/device/model"), INSTANCE_STORE).unwrap();
        assert!(is_ephemeral(&host, "nvme1n1").unwrap());
        assert!(is_ephemeral(&host, "md0").unwrap());

        fs::create_dir(host.at("/sys/block/md0/slaves/nvme2n1")).unwrap();
        assert!(!is_ephemeral(&host, "md0").unwrap());
    }

    #[test]
    fn blkid_is_understood() {
        for (output, expected) in [
            (
                "DEVNAME=/dev/x\nUUID=1\nVERSION=1.0\nTYPE=ext4\nUSAGE=filesystem\n",
                Content::FileSystem("ext4".to_owned()),
            ),
            ("TYPE=linux_raid_member\nUSAGE=raid\n", Content::ArrayMember),
            (
                "TYPE=LVM2_member\nUSAGE=raid\n",
                Content::Other("LVM2_member".to_owned()),
            ),
            (
                "PTUUID=1\nPTTYPE=gpt\n",
                Content::Other("a partition table (gpt)".to_owned()),
            ),
            (
                "",
                Content::Other("content that `blkid` can't identify".to_owned()),
            ),
        ] {
            assert_eq!(read(output), expected, "{output}");
        }
    }

    #[tokio::test]
    async fn only_zeros_at_both_ends_are_blank() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("disk");
        let size = 4 * EDGE_BYTES;
        for (at, blank) in [(None, true), (Some(4096), false), (Some(size - 1), false)] {
            let mut file = File::create(&path).unwrap();
            file.set_len(size).unwrap();
            if let Some(at) = at {
                file.seek(SeekFrom::Start(at)).unwrap();
                io::Write::write_all(&mut file, b"x").unwrap();
            }
            assert_eq!(
                content(path.clone()).await.unwrap() == Content::Blank,
                blank,
                "{at:?}"
            );
        }
    }
}
