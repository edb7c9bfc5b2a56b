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
        unix::{ffi::OsStrExt, fs::PermissionsExt},
    },
    path::{Path, PathBuf},
    sync::Arc,
};

use rustix::{
    fs::{Mode, OFlags, ResolveFlags, openat2},
    io::Errno,
};
use worker_keeper::remove_tree;

use super::{
    Entry, ImageError,
    layer::{self, Change, Kind, MAX_ENTRIES, TOO_MANY, normalized, split},
    store::{BLOCK, Draft},
};
use crate::files;

/// The root's name in its entry of the store.
pub const TREE: &str = "tree";
/// The most space that a name takes in its folder, in bytes.
const NAME_BYTES: u64 = 264;
/// The kernel gives up on a `..` in a link when anything on the machine is renamed or mounted meanwhile.
const LOOKUPS: usize = 1_000;

/// Applies the layers, lowest first, and adds the working directory, the home and the mount points, which are folders or not.
pub fn assemble(
    draft: &mut Draft,
    layers: &[Arc<Entry>],
    directory: &str,
    home: &str,
    mount_points: &[(PathBuf, bool)],
) -> Result<(), ImageError> {
    let tree = draft.folder.join(TREE);
    make_folder(&tree)?;
    let mut root = Root {
        top: files::directory(&tree)?,
        draft,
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
    }
    root.folder(&normalized(directory.as_bytes())?)
        .map_err(blame(directory.as_bytes()))?;
    // A home that can't exist, such as a file, fails only the programs that need it.
    let _ = normalized(home.as_bytes()).and_then(|home| root.folder(&home));
    root.configure_apt()?;
    mount_points
        .iter()
        .try_for_each(|(path, is_folder)| Ok(make_mount_point(&tree, path, *is_folder)?))
}

/// Opens a path as a process with this root would.
pub fn open_in(tree: &Path, path: impl AsRef<Path>) -> io::Result<File> {
    let path = path.as_ref().as_os_str().as_bytes();
    Ok(open(
        &files::directory(tree)?,
        path,
        OFlags::RDONLY,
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
            Kind::SymbolicLink => Ok(std::os::unix::fs::symlink(target, place)?),
            Kind::HardLink => {
                let (folder, name) = split(&change.target);
                let folder = self.open_folder(folder)?;
                self.link(&below(&folder, name), &place)
            }
            _ => self.link(&layer.join(target), &place),
        }
    }

    /// apt downloads as the user `_apt`, and refuses to go on when it finds that it is still root.
    fn configure_apt(&self) -> io::Result<()> {
        let Ok(folder) = self.open_folder(b"etc/apt/apt.conf.d") else {
            return Ok(());
        };
        let place = below(&folder, b"zz-millgrid");
        remove_tree(&place)?;
        fs::write(&place, "APT::Sandbox::User \"root\";\n")?;
        fs::set_permissions(place, Permissions::from_mode(0o644))
    }

    fn link(&mut self, file: &Path, place: &Path) -> Result<(), ImageError> {
        match fs::hard_link(file, place) {
            // Another image may have used up the links of a file that both share.
            Err(error) if error.kind() == ErrorKind::TooManyLinks && !file.is_symlink() => {
                self.count(file.metadata()?.len() + BLOCK)?;
                Ok(fs::copy(file, place).map(drop)?)
            }
            linked => Ok(linked?),
        }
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

/// Replaces every link on the way, so that an image can't redirect what the keeper mounts.
fn make_mount_point(tree: &Path, path: &Path, is_folder: bool) -> io::Result<()> {
    let mut place = tree.to_owned();
    for part in path.iter().skip(1) {
        make_folder(&place)?;
        place.push(part);
    }
    if is_folder {
        make_folder(&place)
    } else {
        remove_tree(&place).and_then(|()| files::write(&place, b"", 0o644))
    }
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
