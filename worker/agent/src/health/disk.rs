//! The checks of one of the worker's own disks: that it has space, takes a new file, and stores it.

use std::{
    fs::{self, File},
    io::{self, Write},
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use rustix::{
    fs::{Mode, OFlags, major, minor, openat},
    io::Errno,
};

use super::{Probe, file_system::breakage};
use crate::{config::health::HealthSettings, files, machine::disks::Disks};

const SPACE_INTERVAL: Duration = Duration::from_secs(1);
/// Without a block device, a flood of writes looks like a hang. A file's creation then gets this many timeouts.
const TIMEOUTS_WITHOUT_DEVICE: u32 = 10;
/// The positions of the completed reads and writes in a block device's `stat` (the kernel's Documentation/block/stat.rst).
const COMPLETED_FIELDS: [usize; 2] = [0, 4];

pub(super) struct Disk {
    path: PathBuf,
    timeout: Duration,
    /// Its answer describes a lack of space, or is empty.
    space: Probe<String>,
    creation: Probe<Option<String>>,
    /// `None` without a block device, where a slow fsync can't be told from one that hangs.
    device: Option<Device>,
}

struct Device {
    statistics: PathBuf,
    /// The requests that the device had completed at the last tick.
    completed: Option<u64>,
    sync: Probe<Option<String>>,
}

impl Disk {
    pub fn watch(path: &Path, settings: &HealthSettings) -> io::Result<Self> {
        let probe = |check: fn(&Path) -> io::Result<()>| {
            let path = path.to_owned();
            Probe::start(settings.interval, None, move || {
                breakage(&check(&path).err()?)
            })
        };

        let number = fs::metadata(path)?.dev();
        let statistics = PathBuf::from(format!(
            "/sys/dev/block/{}:{}/stat",
            major(number),
            minor(number)
        ));
        let device = match completed_requests(&statistics) {
            // A device that keeps no statistics shows zeros.
            None | Some(0) => None,
            completed => Some(Device {
                statistics,
                completed,
                sync: probe(store_file)?,
            }),
        };

        let mut disks = Disks::new(&[path]);
        Ok(Self {
            path: path.to_owned(),
            timeout: settings.timeout,
            space: Probe::start(SPACE_INTERVAL, String::new(), move || disks.look())?,
            creation: probe(|path| create_file(path).map(drop))?,
            device,
        })
    }

    pub fn tick(&mut self) {
        self.space.tick();
        self.creation.tick();

        let has_problem = self.problem().is_some();
        let Some(device) = &mut self.device else {
            return;
        };
        device.sync.tick();

        // A device that completes requests is only busy, and any task can make it so. Once the disk counts as hung, only an
        // answer clears that.
        let completed = completed_requests(&device.statistics);
        if completed != device.completed && !has_problem {
            device.sync.excuse();
            self.creation.excuse();
            self.space.excuse();
        }
        device.completed = completed;
    }

    pub fn refresh_space(&mut self, deadline: Instant) {
        self.space.refresh(deadline);
    }

    pub fn refresh(&mut self, deadline: Instant) {
        self.creation.refresh(deadline);
    }

    /// What the disk lacks, if it is full.
    pub fn shortage(&self) -> Option<String> {
        Some(self.space.answer().clone()).filter(|text| !text.is_empty())
    }

    /// What else is wrong with the disk.
    pub fn problem(&self) -> Option<String> {
        let write_timeout = match self.device {
            Some(_) => self.timeout,
            None => self.timeout * TIMEOUTS_WITHOUT_DEVICE,
        };

        let sync = self.device.as_ref().map(|device| &device.sync);
        let problem = [&self.creation].into_iter().chain(sync).find_map(|probe| {
            if probe.is_overdue(write_timeout) || self.space.is_overdue(self.timeout) {
                return Some("doesn't answer");
            }
            probe.answer().as_deref()
        })?;

        Some(format!("the disk of `{}` {problem}", self.path.display()))
    }
}

/// Makes a file without a name.
fn create_file(directory: &Path) -> io::Result<File> {
    let flags = OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC;
    match openat(files::directory(directory)?, ".", flags, Mode::WUSR) {
        Err(Errno::OPNOTSUPP) => {}
        opened => return Ok(opened?.into()),
    }

    let path = directory.join(".health");
    let file = files::create(&path, 0o600)?;
    fs::remove_file(path)?;
    Ok(file)
}

fn store_file(directory: &Path) -> io::Result<()> {
    let mut file = create_file(directory)?;
    file.write_all(b"\n")?;
    file.sync_data()
}

fn completed_requests(statistics: &Path) -> Option<u64> {
    let text = fs::read_to_string(statistics).ok()?;
    let field = |position| text.split_whitespace().nth(position)?.parse::<u64>().ok();

    COMPLETED_FIELDS.into_iter().map(field).sum()
}
