//! The root file system of an image: folders of its own, and hard links to the files of its layers.
//!
//! *Invariant*: the kernel resolves the parent of every path inside the root (`RESOLVE_IN_ROOT`), and the last part of a path
//! is never followed. No existing file is opened for writing: other images share it.

use std::{
    ffi::OsStr,
    fs::{self, File, Permissions},
    io::{self, ErrorKind},
    os::{
        fd::{AsRawFd, OwnedFd},
        unix::{
            ffi::OsStrExt,
            fs::{PermissionsExt, symlink},
        },
    },
    path::{Path, PathBuf},
    sync::Arc,
};

use rustix::{
    fs::{AtFlags, Mode, OFlags, ResolveFlags, Timespec, Timestamps, mkfifoat, openat2, utimensat},
    io::Errno,
};
use worker_keeper::{TEMPORARY, TEMPORARY_MODE, remove_tree};

use super::{
    Entry, ImageError,
    layer::{self, Change, Kind, MAX_ENTRIES, TOO_MANY, normalized, split},
    modes::Modes,
    store::{BLOCK, Draft},
};
use crate::files;

/// The root's name in its entry of the store.
pub const TREE: &str = "tree";
/// The most space that a name takes in its folder, in bytes.
const NAME_BYTES: u64 = 264;
/// The kernel gives up on a `..` in a link when anything on the machine is renamed or mounted meanwhile.
const LOOKUPS: usize = 1_000;
/// Decompressors refuse to replace a file that has other links, so a root gets its own copy of small ones with these endings.
const COMPRESSED: [&str; 3] = [".gz", ".bz2", ".xz"];
const MAX_COMPRESSED_BYTES: u64 = 16 << 20;

/// Everything besides its layers that decides the contents of a root.
#[derive(Debug)]
pub struct Recipe {
    pub modes: Modes,
    pub working_directory: String,
    /// The home and the volumes. One that can't be a directory fails only the programs that need it.
    pub other_directories: Vec<String>,
    /// Each with whether it is a folder.
    pub mount_points: Vec<(PathBuf, bool)>,
}

/// Applies the layers, lowest first, and adds what the recipe names.
pub fn assemble(
    draft: &mut Draft,
    layers: &[Arc<Entry>],
    recipe: &Recipe,
) -> Result<(), ImageError> {
    let tree = draft.folder.join(TREE);
    make_folder(&tree)?;
    let mut root = Root {
        top: files::directory(&tree)?,
        draft,
        modes: recipe.modes,
        entries: 0,
    };
    for layer in layers {
        // Whiteouts concern lower layers alone, wherever they stand in the archive.
        layer::replay(&layer.folder, |change| {
            root.remove(change).map_err(blame(&change.path))
        })?;
        layer::replay(&layer.folder, |change| {
            root.add(change, &layer.folder).map_err(blame(&change.path))
        })?;
        // Adding an entry changes the time of its folder.
        layer::replay(&layer.folder, |change| {
            root.finish_folder(change).map_err(blame(&change.path))
        })?;
    }

    let directory = recipe.working_directory.as_bytes();
    root.folder(&normalized(directory)?)
        .map_err(blame(directory))?;
    for other in &recipe.other_directories {
        let _ = normalized(other.as_bytes()).and_then(|path| root.folder(&path));
    }
    for (path, is_folder) in &recipe.mount_points {
        make_mount_point(&tree, path, *is_folder)?;
    }

    root.configure_apt()?;
    Ok(root.link_mount_table()?)
}

/// Opens a path as a process with this root would, but never waits for a named pipe.
pub fn open_in(tree: &Path, path: impl AsRef<Path>) -> io::Result<File> {
    let path = path.as_ref().as_os_str().as_bytes();
    Ok(open(
        &files::directory(tree)?,
        path,
        OFlags::RDONLY | OFlags::NONBLOCK,
        ResolveFlags::NO_MAGICLINKS,
    )?
    .into())
}

fn open(
    top: &OwnedFd,
    path: &[u8],
    flags: OFlags,
    how: ResolveFlags,
) -> rustix::io::Result<OwnedFd> {
    let path = if path.is_empty() { b"." } else { path };
    let open = |_| {
        openat2(
            top,
            path,
            flags | OFlags::CLOEXEC,
            Mode::empty(),
            how | ResolveFlags::IN_ROOT,
        )
    };
    (0..LOOKUPS)
        .map(open)
        .find(|opened| !matches!(opened, Err(Errno::AGAIN)))
        .unwrap_or(Err(Errno::AGAIN))
}

struct Root<'a> {
    top: OwnedFd,
    draft: &'a mut Draft,
    modes: Modes,
    entries: u64,
}

impl Root<'_> {
    fn remove(&mut self, change: &Change) -> Result<(), ImageError> {
        let (parent, name) = match change.kind() {
            Kind::Whiteout => split(&change.path),
            Kind::Opaque => (&change.path[..], &b"."[..]),
            _ => return Ok(()),
        };
        self.count(0)?;
        // The layer may be about to replace a link by a folder: what the link leads to must stay.
        let parent = match open(
            &self.top,
            parent,
            OFlags::DIRECTORY,
            ResolveFlags::NO_SYMLINKS,
        ) {
            Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => return Ok(()),
            opened => opened?,
        };
        match change.kind() {
            Kind::Opaque => Ok(fs::read_dir(below(&parent, name))?
                .try_for_each(|entry| remove_tree(&entry?.path()))?),
            _ => Ok(remove_tree(&below(&parent, name))?),
        }
    }

    fn add(&mut self, change: &Change, layer: &Path) -> Result<(), ImageError> {
        if matches!(change.kind(), Kind::Whiteout | Kind::Opaque) {
            return Ok(());
        }
        let (parent, name) = split(&change.path);
        let parent = self.folder(parent)?;
        let place = below(&parent, name);
        let target = OsStr::from_bytes(&change.target);
        self.count(
            if matches!(change.kind(), Kind::Folder | Kind::SymbolicLink) {
                BLOCK
            } else {
                NAME_BYTES
            },
        )?;
        if change.kind() == Kind::Folder {
            return Ok(make_folder(&place)?);
        }
        remove_tree(&place)?;
        match change.kind() {
            Kind::SymbolicLink => {
                symlink(target, place)?;
                Ok(set_time(&parent, name, change)?)
            }
            Kind::HardLink => {
                let (folder, name) = split(&change.target);
                let folder = self.open_folder(folder)?;
                self.link(&below(&folder, name), &place)
            }
            // Tasks that share a root would share its pipes, so they get empty files.
            Kind::Pipe if self.modes == Modes::Readable => Ok(write_new(&place, "")?),
            Kind::Pipe => {
                mkfifoat(&parent, name, Mode::empty())?;
                fs::set_permissions(place, Permissions::from_mode(change.mode))?;
                Ok(set_time(&parent, name, change)?)
            }
            _ => self.add_file(change, &layer.join(target), &place),
        }
    }

    /// Links a file of a layer into the root, unless the root needs its own.
    fn add_file(&mut self, change: &Change, file: &Path, place: &Path) -> Result<(), ImageError> {
        let mode = self.modes.of_file(change.mode);
        if mode != change.mode {
            self.copy(file, place)?;
            return Ok(fs::set_permissions(place, Permissions::from_mode(mode))?);
        }

        let is_compressed = COMPRESSED
            .iter()
            .any(|ending| change.path.ends_with(ending.as_bytes()));
        if is_compressed && file.metadata()?.len() <= MAX_COMPRESSED_BYTES {
            return self.copy(file, place);
        }
        self.link(file, place)
    }

    /// Gives a folder its mode and time, unless a later entry of its layer has replaced it.
    fn finish_folder(&self, change: &Change) -> Result<(), ImageError> {
        if change.kind() != Kind::Folder {
            return Ok(());
        }
        let (parent, name) = split(&change.path);
        let opened = self
            .open_folder(parent)
            .and_then(|parent| open(&parent, name, OFlags::DIRECTORY, ResolveFlags::NO_SYMLINKS));
        let folder = match opened {
            Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => return Ok(()),
            opened => File::from(opened?),
        };

        folder.set_permissions(Permissions::from_mode(self.modes.of_directory(change.mode)))?;
        Ok(folder.set_modified(change.modified())?)
    }

    /// Container runtimes add `/etc/mtab` to an image that lacks it.
    fn link_mount_table(&self) -> io::Result<()> {
        let Ok(folder) = self.open_folder(b"etc") else {
            return Ok(());
        };
        match symlink("/proc/mounts", below(&folder, b"mtab")) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
            linked => linked,
        }
    }

    /// apt downloads as the user `_apt`, and refuses to go on when it finds that it is still root.
    fn configure_apt(&self) -> io::Result<()> {
        let Ok(folder) = self.open_folder(b"etc/apt/apt.conf.d") else {
            return Ok(());
        };
        let place = below(&folder, b"zz-millgrid");
        remove_tree(&place)?;
        write_new(&place, "APT::Sandbox::User \"root\";\n")
    }

    fn link(&mut self, file: &Path, place: &Path) -> Result<(), ImageError> {
        match fs::hard_link(file, place) {
            // Another image may have used up the links of a file that both share.
            Err(error)
                if error.kind() == ErrorKind::TooManyLinks
                    && file.symlink_metadata()?.is_file() =>
            {
                self.copy(file, place)
            }
            linked => Ok(linked?),
        }
    }

    /// Copies a regular file with its mode and time.
    fn copy(&mut self, file: &Path, place: &Path) -> Result<(), ImageError> {
        let found = file.metadata()?;
        self.draft.reserve(found.len().next_multiple_of(BLOCK))?;
        fs::copy(file, place)?;
        Ok(File::open(place)?.set_modified(found.modified()?)?)
    }

    /// Opens a folder, and makes what is missing of it: archives need not list parents.
    fn folder(&mut self, path: &[u8]) -> Result<OwnedFd, ImageError> {
        let mut path = path;
        let mut missing = Vec::new();
        let mut folder = loop {
            match self.open_folder(path) {
                Err(Errno::NOENT) if !path.is_empty() => {
                    let (parent, name) = split(path);
                    missing.push(name);
                    path = parent;
                }
                opened => break opened?,
            }
        };
        for name in missing.into_iter().rev() {
            self.count(BLOCK)?;
            if below(&folder, name).is_symlink() {
                return Err(io::Error::new(
                    ErrorKind::NotFound,
                    "its path leads through a dangling link",
                )
                .into());
            }
            make_folder(&below(&folder, name))?;
            folder = open(&folder, name, OFlags::DIRECTORY, ResolveFlags::NO_SYMLINKS)?;
        }
        Ok(folder)
    }

    fn open_folder(&self, path: &[u8]) -> rustix::io::Result<OwnedFd> {
        open(
            &self.top,
            path,
            OFlags::DIRECTORY,
            ResolveFlags::NO_MAGICLINKS,
        )
    }

    fn count(&mut self, bytes: u64) -> Result<(), ImageError> {
        self.entries += 1;
        if self.entries > MAX_ENTRIES {
            Err(TOO_MANY)
        } else {
            self.draft.reserve(bytes)
        }
    }
}

/// Writes a file that all users can read, at a path where there is nothing.
fn write_new(place: &Path, content: &str) -> io::Result<()> {
    fs::write(place, content)?;
    fs::set_permissions(place, Permissions::from_mode(0o644))
}

/// Gives an entry of a folder the time of its change, without following a link.
fn set_time(folder: &OwnedFd, name: &[u8], change: &Change) -> rustix::io::Result<()> {
    let time = Timespec {
        tv_sec: change.modified_seconds.into(),
        tv_nsec: 0,
    };
    let times = Timestamps {
        last_access: time,
        last_modification: time,
    };
    utimensat(folder, name, &times, AtFlags::SYMLINK_NOFOLLOW)
}

/// Replaces every link on the way, so that an image can't redirect what the keeper mounts.
fn make_mount_point(tree: &Path, path: &Path, is_folder: bool) -> io::Result<()> {
    let mut place = tree.to_owned();
    for part in path.iter().skip(1) {
        make_folder(&place)?;
        place.push(part);
    }
    if !is_folder {
        return remove_tree(&place).and_then(|()| files::write(&place, b"", 0o644));
    }

    make_folder(&place)?;
    // Otherwise the keeper would set this mode for each task.
    if TEMPORARY.map(Path::new).contains(&path) {
        fs::set_permissions(place, Permissions::from_mode(TEMPORARY_MODE))?;
    }
    Ok(())
}

/// Keeps a folder that is there, and replaces anything else.
fn make_folder(place: &Path) -> io::Result<()> {
    match fs::symlink_metadata(place) {
        Ok(found) if found.is_dir() => return Ok(()),
        Ok(_) => fs::remove_file(place)?,
        Err(_) => {}
    }
    fs::create_dir(place)?;
    fs::set_permissions(place, Permissions::from_mode(0o755))
}

/// The path of a name in a folder, valid while that is open.
fn below(folder: &OwnedFd, name: &[u8]) -> PathBuf {
    Path::new("/proc/self/fd")
        .join(folder.as_raw_fd().to_string())
        .join(OsStr::from_bytes(name))
}

/// An error is the image's fault unless it is about the machine's resources.
fn blame(path: &[u8]) -> impl FnOnce(ImageError) -> ImageError {
    use libc::{EAGAIN, EDQUOT, EIO, EMFILE, ENFILE, ENOMEM, ENOSPC, EROFS};
    move |failure| match failure {
        ImageError::Io(error) => match error.raw_os_error() {
            Some(EAGAIN | EDQUOT | EIO | EMFILE | ENFILE | ENOMEM | ENOSPC | EROFS) => {
                ImageError::Io(error)
            }
            _ => ImageError::entry(path, error),
        },
        other => other,
    }
}
