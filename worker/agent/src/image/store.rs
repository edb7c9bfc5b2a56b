//! Layers and roots on the worker's disk, within a bound in bytes; the least recently used go first.
//!
//! Each entry is a folder `NAME.RANDOM`, so that no path is used twice. It counts once its record is written, and until the
//! machine is rebooted: nothing here is synced to the disk.
//!
//! *Invariant*: an entry stays while a task, a pull or a root holds it.

use std::{
    collections::BTreeMap,
    fs::{self, DirBuilder},
    io,
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, Weak,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::SystemTime,
};

use rustix::fs::statvfs;
use serde::{Deserialize, Serialize};
use worker_keeper::remove_tree;

use super::{ImageError, lock};
use crate::files;

/// The least space that a file or a folder takes, in bytes.
pub const BLOCK: u64 = 4_096;
const RECORD: &str = "record.json";

pub struct Store {
    folder: PathBuf,
    limit_bytes: u64,
    boot: String,
    contents: Mutex<Contents>,
}

#[derive(Default)]
struct Contents {
    /// The entries by name, each with the time of its last use.
    entries: BTreeMap<String, (Arc<Entry>, SystemTime)>,
    /// The total size of all entries and drafts.
    bytes: u64,
}

/// A layer or a root.
#[derive(Debug)]
pub struct Entry {
    /// The entry's key in the store.
    pub name: String,
    pub(super) folder: PathBuf,
    bytes: u64,
    /// A root has hard links to the files of its layers, whose eviction would free nothing.
    _layers: Vec<Arc<Entry>>,
}

#[derive(Serialize, Deserialize)]
struct Record {
    name: String,
    boot: String,
    bytes: u64,
    layers: Vec<String>,
}

/// An entry in the making; removed when it is dropped unfinished.
pub struct Draft {
    store: Arc<Store>,
    name: String,
    pub folder: PathBuf,
    bytes: u64,
    /// The bytes of the whole image, for as long as a task waits for it.
    image_bytes: Weak<AtomicU64>,
    is_kept: bool,
}

impl Store {
    /// Takes over the finished entries of earlier agents, and removes the rest in the background.
    pub fn open(folder: PathBuf, limit_mib: Option<u64>) -> io::Result<Arc<Self>> {
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&folder)?;
        let disk = rustix::fs::fstatvfs(files::directory(&folder)?)?;
        let limit_bytes = limit_mib
            .map_or(disk.f_blocks.saturating_mul(disk.f_frsize) / 3, |mib| {
                mib << 20
            });
        let mut found = fs::read_dir(&folder)?
            .map(|entry| Ok(entry?.path()))
            .collect::<io::Result<Vec<_>>>()?;
        let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id")?;
        let store = Self {
            folder,
            limit_bytes,
            boot,
            contents: Mutex::default(),
        };
        // Layers sort before the roots that need them.
        found.sort();
        found.retain(|folder| store.load(folder).is_none());
        if !found.is_empty() {
            std::thread::Builder::new()
                .name("images".into())
                .spawn(move || found.iter().for_each(|one| remove(one)))?;
        }
        Ok(Arc::new(store))
    }

    fn load(&self, folder: &Path) -> Option<()> {
        let Record {
            name,
            boot,
            bytes,
            layers,
        } = serde_json::from_slice(&files::read(&folder.join(RECORD)).ok()?).ok()?;
        let used = folder.metadata().ok()?.modified().ok()?;
        let mut contents = lock(&self.contents);
        let layers = layers
            .iter()
            .map(|name| Some(Arc::clone(&contents.entries.get(name)?.0)))
            .collect::<Option<_>>()?;
        (boot == self.boot && !contents.entries.contains_key(&name)).then(|| {
            let entry = Entry {
                name: name.clone(),
                folder: folder.to_owned(),
                bytes,
                _layers: layers,
            };
            contents.entries.insert(name, (Arc::new(entry), used));
            contents.bytes += bytes;
        })
    }

    /// An entry, which counts as used now.
    pub fn find(&self, name: &str) -> Option<Arc<Entry>> {
        let mut contents = lock(&self.contents);
        let (entry, used) = contents.entries.get_mut(name)?;
        *used = SystemTime::now();
        Some(Arc::clone(entry))
    }

    /// Refuses what even an empty store couldn't hold.
    pub fn admit(&self, bytes: u64) -> Result<(), ImageError> {
        if bytes <= self.limit_bytes {
            Ok(())
        } else {
            Err(ImageError::TooLarge {
                mib: self.limit_bytes >> 20,
            })
        }
    }

    /// Begins an entry, whose bytes are added to those of an image.
    pub fn begin(
        self: &Arc<Self>,
        name: String,
        image_bytes: &Arc<AtomicU64>,
    ) -> io::Result<Draft> {
        let folder = self.folder.join(format!(
            "{name}.{:016x}",
            getrandom::u64().map_err(io::Error::other)?
        ));
        fs::create_dir(&folder)?;
        let store = Arc::clone(self);
        let image_bytes = Arc::downgrade(image_bytes);
        Ok(Draft {
            store,
            name,
            folder,
            bytes: 0,
            image_bytes,
            is_kept: false,
        })
    }

    fn make_space(&self, bytes: u64) -> Result<(), ImageError> {
        loop {
            let disk = statvfs(&self.folder)?;
            // A pull stops short of the reserve, at which the keeper would kill a running task.
            let margin =
                worker_core::disk_reserve(disk.f_blocks.saturating_mul(disk.f_frsize)) * 5 / 4;
            let free = disk
                .f_bavail
                .saturating_mul(disk.f_frsize)
                .saturating_sub(margin);
            let mut contents = lock(&self.contents);
            if bytes <= free.min(self.limit_bytes.saturating_sub(contents.bytes))
                && disk.f_favail >= disk.f_files / 16
            {
                contents.bytes += bytes;
                return Ok(());
            }
            let evicted = contents.evict().ok_or(ImageError::Full)?;
            drop(contents);
            remove(&evicted);
        }
    }

    /// Deletes the entry that has been unused the longest, and returns whether there was one.
    pub fn evict_one(&self) -> bool {
        let evicted = lock(&self.contents).evict();
        evicted.inspect(|folder| remove(folder)).is_some()
    }
}

impl Contents {
    /// Forgets the entry that has been unused the longest, and returns its folder.
    fn evict(&mut self) -> Option<PathBuf> {
        let unused = self
            .entries
            .values()
            .filter(|(entry, _)| Arc::strong_count(entry) == 1);
        let name = unused.min_by_key(|(_, used)| *used)?.0.name.clone();
        let (entry, _) = self.entries.remove(&name)?;
        self.bytes -= entry.bytes;
        Some(entry.folder.clone())
    }
}

impl Entry {
    pub(super) fn count_towards(&self, image_bytes: &AtomicU64) {
        image_bytes.fetch_add(self.bytes, Relaxed);
    }
}

impl Draft {
    /// Makes space for bytes that are about to be written. Also fails once no task waits for the image any more.
    pub fn reserve(&mut self, bytes: u64) -> Result<(), ImageError> {
        let image_bytes = self
            .image_bytes
            .upgrade()
            .ok_or_else(|| io::Error::other("the pull was cancelled"))?;
        self.store
            .admit(image_bytes.load(Relaxed).saturating_add(bytes))?;
        self.store.make_space(bytes)?;
        image_bytes.fetch_add(bytes, Relaxed);
        self.bytes += bytes;
        Ok(())
    }

    /// Gives back the space of bytes that were removed.
    pub fn release(&mut self, bytes: u64) {
        self.bytes -= bytes;
        lock(&self.store.contents).bytes -= bytes;
        if let Some(image_bytes) = self.image_bytes.upgrade() {
            image_bytes.fetch_sub(bytes, Relaxed);
        }
    }

    /// Makes the draft an entry; if the store has one of this name already, returns that one.
    pub fn finish(mut self, layers: Vec<Arc<Entry>>) -> Result<Arc<Entry>, ImageError> {
        self.reserve(3 * BLOCK)?;
        let name = self.name.clone();
        let bytes = self.bytes;
        let boot = self.store.boot.clone();
        let mut contents = lock(&self.store.contents);
        if let Some((entry, _)) = contents.entries.get(&name) {
            return Ok(Arc::clone(entry));
        }
        let record = Record {
            name,
            boot,
            bytes,
            layers: layers.iter().map(|layer| layer.name.clone()).collect(),
        };
        files::write(
            &self.folder.join(RECORD),
            &serde_json::to_vec(&record).map_err(io::Error::from)?,
            0o600,
        )?;
        let entry = Arc::new(Entry {
            name: record.name,
            folder: self.folder.clone(),
            bytes,
            _layers: layers,
        });
        contents
            .entries
            .insert(entry.name.clone(), (Arc::clone(&entry), SystemTime::now()));
        self.is_kept = true;
        Ok(entry)
    }
}

impl Drop for Draft {
    fn drop(&mut self) {
        if !self.is_kept {
            remove(&self.folder);
            lock(&self.store.contents).bytes -= self.bytes;
        }
    }
}

/// The record goes first, so that a crash leaves no half of an entry that looks whole.
fn remove(folder: &Path) {
    let _ = fs::remove_file(folder.join(RECORD));
    if let Err(error) = remove_tree(folder) {
        tracing::warn!("can't remove `{}`: {error}", folder.display());
    }
}
