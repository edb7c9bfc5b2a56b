//! The files of a sandbox: the machine's tree, read-only, or an image's, with private temporary folders and a minimal `/dev` on top.
#![allow(unsafe_code)]

use std::{
    ffi::{CStr, CString},
    fs::{self, DirBuilder, File, Permissions},
    io,
    os::{
        fd::{AsRawFd, FromRawFd, OwnedFd, RawFd},
        raw::{c_int, c_ulong},
        unix::{
            ffi::OsStrExt,
            fs::{DirBuilderExt, MetadataExt, PermissionsExt, symlink},
        },
    },
    path::{Path, PathBuf},
};

use rustix::fs::{Mode, StatxAttributes};

use super::{
    Occupant, Tenant, checked, container, devices, during,
    overlay::{self, Overlay},
    volumes::Volume,
};
use crate::{
    isolation::cgroup::ShownCgroup,
    protocol,
    system::lookups::{self, Lookups},
};

/// The folders that are private in each sandbox. With a read-only root they are empty, and share one tmpfs.
pub const TEMPORARY: [&str; 3] = ["/tmp", "/var/tmp", SHM];
/// The mode of each of [`TEMPORARY`].
pub const TEMPORARY_MODE: u32 = 0o1777;
const SHM: &str = "/dev/shm";
/// The folder that lists the sandbox's POSIX message queues.
pub(super) const QUEUES: &str = "/dev/mqueue";

/// The machine's mounts that every image gets. The sandbox's init mounts its own `/proc` on top.
const KERNEL: [&str; 2] = [PROC, SYS];
const PROC: &str = "/proc";
const SYS: &str = "/sys";
const CGROUPS: &str = "/sys/fs/cgroup";
const LINKS: [(&str, &str); 5] = [
    ("/dev/fd", "/proc/self/fd"),
    ("/dev/stdin", "/proc/self/fd/0"),
    ("/dev/stdout", "/proc/self/fd/1"),
    ("/dev/stderr", "/proc/self/fd/2"),
    ("/dev/ptmx", "pts/ptmx"),
];

// From linux/mount.h.
pub(super) const READ_ONLY: u64 = 1;
const NO_SETUID: u64 = 2;
const NO_DEVICES: u64 = 4;
const ID_MAPPED: u64 = 0x10_0000;
const PRIVATE: u64 = 1 << 18;
const OPEN_TREE_CLONE: c_int = 1;
const MOVE_MOUNT_F_EMPTY_PATH: c_int = 4;
const MOVE_MOUNT_T_SYMLINKS: c_int = 0x10;
const MOVE_MOUNT_T_EMPTY_PATH: c_int = 0x40;

/// The mount at a path.
enum Layer {
    /// A detached copy of a mount.
    Tree(File),
    /// An empty folder that can't be listed.
    Cover,
    /// An empty folder for the layers below it.
    Directory,
    /// A symbolic link with this target.
    Link(String),
}

/// The paths that the root of this sandbox must have, each with whether it is a folder.
pub fn mount_points(sandbox: &protocol::Sandbox) -> Vec<(PathBuf, bool)> {
    let own = KERNEL
        .into_iter()
        .chain(TEMPORARY)
        .map(|path| (path.into(), true));
    let hung = Lookups::default().hung(sandbox.shared_paths(), lookups::STARTUP_TIMEOUT);
    let shared = sandbox.shared_paths().map(|path| {
        let is_folder = hung.contains(&path) || lookups::is_directory(path.as_ref());
        (path.into(), is_folder)
    });
    own.chain(shared).collect()
}

/// Arranges the mounts of the calling thread's new namespace; returns the root of the tmpfs of [`TEMPORARY`].
pub(super) fn arrange(
    sandbox: &protocol::Sandbox,
    overlay: Option<Overlay<'_>>,
    occupant: &Occupant,
) -> io::Result<File> {
    let user = occupant.user;
    // The thread has had a mask of its own since it left the machine's namespace.
    rustix::process::umask(Mode::empty());
    stop_propagation()?;
    let of_machine = layers(sandbox, &occupant.cgroups)?;
    let volumes = sandbox
        .volumes
        .iter()
        .map(|volume| Volume::open(volume, user))
        .collect::<io::Result<Vec<_>>>()?;
    enter_root(sandbox, overlay)?;
    container::write_files(sandbox, user)?;
    make_dev(sandbox.is_container(occupant.tenant).then_some(user))?;
    let temporary = make_temporary(sandbox, occupant.tenant)?;
    let mut needed: Vec<PathBuf> = of_machine.iter().map(|(path, _)| path.clone()).collect();
    needed.extend(sandbox.files.iter().map(|file| PathBuf::from(&file.path)));
    for (path, layer) in of_machine {
        match layer {
            Layer::Tree(tree) => {
                replace_original(&tree, &path)?;
                attach(&tree, &path).map_err(during(format!("mount `{}`", path.display())))?
            }
            Layer::Cover if lookups::is_directory(&path) => {
                mount(c"tmpfs", &path, libc::MS_NOSUID, c"mode=711,size=4k")?
            }
            Layer::Cover => {}
            Layer::Directory => mount(c"tmpfs", &path, libc::MS_NOSUID, c"mode=755,size=4k")?,
            Layer::Link(target) => symlink(target, &path)?,
        }
    }
    volumes
        .iter()
        .try_for_each(|volume| volume.attach(&needed, user))?;
    Ok(temporary)
}

/// Replaces the mount that a copy is about to cover by an empty one, if it is the copy's original. Mounting on a directory takes
/// its lock, which any process holds while it hangs in a lookup there.
///
/// The empty mount takes the machine's unmounts, which would otherwise remove the copy.
fn replace_original(tree: &File, path: &Path) -> io::Result<()> {
    let device_of_mount = || {
        let status = lookups::status_of_path(path).ok()?;
        let is_mount = status.stx_attributes.contains(StatxAttributes::MOUNT_ROOT);
        is_mount.then(|| lookups::device(&status))
    };
    let Some(device) = device_of_mount() else {
        return Ok(());
    };
    let is_original = device == lookups::device(&lookups::status_of_file(tree)?);
    if !is_original || !lookups::is_open_directory(tree)? {
        return Ok(());
    }

    let target = text(path)?;
    // SAFETY: a null-terminated string.
    let unmount = || unsafe { libc::umount2(target.as_ptr(), libc::MNT_DETACH) == 0 };
    // Mounts may be stacked. In a user namespace, the kernel refuses to remove the machine's.
    while device_of_mount().is_some() && unmount() {}

    mount(c"tmpfs", path, libc::MS_NOSUID, c"mode=711,size=4k")
}

/// Keeps the calling thread's mounts from reaching the machine. The machine's automounts still arrive.
pub(super) fn stop_propagation() -> io::Result<()> {
    mount(c"none", "/", libc::MS_REC | libc::MS_SLAVE, c"")
}

fn enter_root(sandbox: &protocol::Sandbox, overlay: Option<Overlay<'_>>) -> io::Result<()> {
    if let Some(overlay) = &overlay {
        overlay.mount().map_err(during("make the image writable"))?;
    }
    if !sandbox.root.is_empty() {
        let root = if overlay.is_some() {
            overlay::ROOT
        } else {
            &sandbox.root
        };
        change_root(Path::new(root)).map_err(during("enter the image"))?;
    }
    if sandbox.has_writable_root() {
        return Ok(());
    }
    let targets = sandbox.mounts.iter().map(|mount| Path::new(&mount.target));
    let missing: Vec<&Path> = targets
        .filter(|path| path.parent() == Some(Path::new("/")) && !path.exists())
        .collect();
    if !missing.is_empty() {
        extend_root(&missing).map_err(during("add a directory to the root"))?;
    }
    let attributes = [READ_ONLY | NO_SETUID | NO_DEVICES, 0, 0, 0];
    set_attributes(&File::open("/")?, attributes).map_err(during("make the root read-only"))
}

/// Copies what the sandbox takes from the machine before any of it is covered; parents come before their children.
fn layers(
    sandbox: &protocol::Sandbox,
    cgroups: &[ShownCgroup],
) -> io::Result<Vec<(PathBuf, Layer)>> {
    let is_private = |path: &str| sandbox.private_files().iter().any(|file| file.path == path);
    let mut shown: Vec<(PathBuf, u64)> = sandbox
        .readable
        .iter()
        .filter(|path| !is_private(path))
        .map(|path| (path.into(), READ_ONLY))
        .collect();
    shown.extend(sandbox.writable.iter().map(|path| (path.into(), 0)));
    let names: Vec<String> = fs::read_dir("/dev")?
        .flatten()
        .flat_map(|entry| entry.file_name().into_string())
        .collect();
    // A device can be written to on a read-only mount, but its node can't be changed.
    shown.extend(
        devices::shown(&names, &sandbox.gpus)
            .into_iter()
            .map(|name| (Path::new("/dev").join(name), READ_ONLY)),
    );
    let mut layers: Vec<_> = sandbox
        .hidden
        .iter()
        .map(|path| (PathBuf::from(path), Layer::Cover))
        .collect();
    for (path, access) in shown {
        match copy(
            &path,
            access
                | NO_SETUID
                | if path.starts_with("/dev") {
                    0
                } else {
                    NO_DEVICES
                },
        ) {
            Ok(tree) => layers.push((path, Layer::Tree(tree))),
            // A path that was removed must not fail the tasks that don't need it.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(during(format!("share `{}`", path.display()))(error)),
        }
    }
    if !sandbox.root.is_empty() {
        layers.extend(kernel_layers(cgroups).map_err(during("share /proc and /sys"))?);
    }
    for protocol::Mount {
        source,
        target,
        writable,
    } in &sandbox.mounts
    {
        let access = if *writable { 0 } else { READ_ONLY };
        let tree = copy(Path::new(source), access | NO_SETUID | NO_DEVICES)
            .map_err(during(format!("share `{source}`")))?;
        layers.push((target.into(), Layer::Tree(tree)));
    }
    layers.sort_by(|(one, _), (other, _)| one.cmp(other));
    Ok(layers)
}

/// The layers of [`KERNEL`]. These cgroups, if there are any, replace the machine's.
fn kernel_layers(cgroups: &[ShownCgroup]) -> io::Result<Vec<(PathBuf, Layer)>> {
    let attributes = READ_ONLY | NO_SETUID | NO_DEVICES;
    let mut layers = vec![(PROC.into(), Layer::Tree(copy(PROC.as_ref(), attributes)?))];
    if cgroups.is_empty() {
        match copy(SYS.as_ref(), attributes) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            tree => layers.push((SYS.into(), Layer::Tree(tree?))),
        }
        return Ok(layers);
    }

    // Programs look their cgroups up in `mountinfo`, which would list the machine's even if they were covered. In a user
    // namespace, the kernel refuses to leave them out.
    let sys = copy_alone(SYS.as_ref(), attributes).or_else(|_| copy(SYS.as_ref(), attributes))?;
    layers.push((SYS.into(), Layer::Tree(sys)));

    let is_split = cgroups.iter().any(|cgroup| !cgroup.controllers.is_empty());
    if is_split {
        layers.push((CGROUPS.into(), Layer::Directory));
    }
    for ShownCgroup {
        controllers,
        directory,
    } in cgroups
    {
        let tree = copy_alone(directory, attributes)?;
        layers.push((Path::new(CGROUPS).join(controllers), Layer::Tree(tree)));

        for name in controllers.split(',').filter(|name| name != controllers) {
            let link = Layer::Link(controllers.clone());
            layers.push((Path::new(CGROUPS).join(name), link));
        }
    }
    Ok(layers)
}

/// Makes a folder the root of the calling thread, and takes the machine's tree out of its namespace.
fn change_root(root: &Path) -> io::Result<()> {
    let tree = copy(root, NO_SETUID | NO_DEVICES)?;
    attach(&tree, root)?;
    rustix::process::fchdir(&tree)?;
    // The old root ends up on top of the new one: see the notes of pivot_root(2).
    rustix::process::pivot_root(".", ".")?;
    // SAFETY: a null-terminated string.
    checked(unsafe { libc::umount2(c".".as_ptr(), libc::MNT_DETACH) })?;
    Ok(rustix::process::chdir("/")?)
}

/// Replaces the root by a tmpfs that has the same entries and these directories. The root itself must not be changed: it
/// is the machine's or an image's.
fn extend_root(directories: &[&Path]) -> io::Result<()> {
    use io::ErrorKind::{NotConnected, NotFound, PermissionDenied, StaleNetworkFileHandle};
    let mut trees = Vec::new();
    let mut links = Vec::new();
    for entry in fs::read_dir("/")? {
        let entry = entry?;
        let place = Path::new("/tmp").join(entry.file_name());
        if entry.file_type()?.is_symlink() {
            links.push((fs::read_link(entry.path())?, place));
            continue;
        }
        match copy(&entry.path(), READ_ONLY) {
            Ok(tree) => trees.push((tree, place)),
            // A broken mount must not fail the tasks that don't need it.
            Err(error)
                if matches!(
                    error.kind(),
                    NotConnected | NotFound | PermissionDenied | StaleNetworkFileHandle
                ) => {}
            Err(error) => return Err(error),
        }
    }
    mount(
        c"tmpfs",
        "/tmp",
        libc::MS_NOSUID | libc::MS_NODEV,
        c"mode=755",
    )?;
    trees
        .iter()
        .try_for_each(|(tree, place)| attach(tree, place))?;
    links
        .iter()
        .try_for_each(|(target, place)| symlink(target, place))?;
    for name in directories.iter().filter_map(|path| path.file_name()) {
        fs::create_dir_all(Path::new("/tmp").join(name))?;
    }
    change_root(Path::new("/tmp"))
}

/// `writer` may add entries, such as the socket `/dev/log`.
fn make_dev(writer: Option<u32>) -> io::Result<()> {
    let options = match writer {
        // The sticky bit protects `/dev/ptmx`, which the keeper opens for guests.
        Some(user) => format!("mode=1775,gid={user},size=64k"),
        None => "mode=755,size=64k".to_owned(),
    };
    let flags = libc::MS_NOSUID | libc::MS_NOEXEC;
    mount(c"tmpfs", "/dev", flags, &CString::new(options)?)?;
    ["/dev/pts", SHM, QUEUES]
        .iter()
        .try_for_each(|path| DirBuilder::new().mode(0o755).create(path))?;
    mount(
        c"devpts",
        "/dev/pts",
        flags,
        c"newinstance,ptmxmode=666,mode=600,max=64",
    )?;
    mount(c"mqueue", QUEUES, flags, c"")?;
    LINKS
        .iter()
        .try_for_each(|(link, target)| symlink(target, link))
}

fn make_temporary(sandbox: &protocol::Sandbox, tenant: Tenant) -> io::Result<File> {
    let shared = (!sandbox.has_writable_root())
        .then(mount_temporary)
        .transpose()?;
    if shared.is_none() || sandbox.shm_mib > 0 {
        let size = if sandbox.shm_mib > 0 {
            format!("size={}m", sandbox.shm_mib)
        } else {
            String::new()
        };
        mount(
            c"tmpfs",
            SHM,
            libc::MS_NOSUID | libc::MS_NODEV,
            &CString::new(size)?,
        )?;
    }
    if let Some(shared) = shared {
        return Ok(shared);
    }
    for path in TEMPORARY {
        // Setting a mode copies the directory into the overlay, which is slow. A fork server needs the copy, because a later
        // one would count as a task's change.
        let is_ready = fs::metadata(path)?.mode() & 0o7777 == TEMPORARY_MODE;
        if !is_ready || tenant == Tenant::Server {
            fs::set_permissions(path, Permissions::from_mode(TEMPORARY_MODE))?;
        }
    }
    File::open(SHM)
}

/// Puts all of [`TEMPORARY`] on one tmpfs, and returns its root.
fn mount_temporary() -> io::Result<File> {
    mount(
        c"tmpfs",
        "/tmp",
        libc::MS_NOSUID | libc::MS_NODEV,
        c"mode=755",
    )?;
    let root = File::open("/tmp")?;
    // `/tmp` itself comes last, since it covers the root of the tmpfs.
    for (number, path) in TEMPORARY.iter().map(Path::new).enumerate().rev() {
        if path.is_dir() && !path.is_symlink() {
            let folder = PathBuf::from(format!("/tmp/{number}"));
            DirBuilder::new().mode(TEMPORARY_MODE).create(&folder)?;
            attach(&copy(&folder, NO_SETUID)?, path)?;
        }
    }
    Ok(root)
}

pub(super) fn mount(
    kind: &CStr,
    path: impl AsRef<Path>,
    flags: c_ulong,
    options: &CStr,
) -> io::Result<()> {
    let target = text(path.as_ref())?;
    // SAFETY: null-terminated strings.
    let result = unsafe {
        libc::mount(
            kind.as_ptr(),
            target.as_ptr(),
            kind.as_ptr(),
            flags,
            options.as_ptr().cast(),
        )
    };
    checked(result)
        .map(drop)
        .map_err(during(format!("mount `{}`", path.as_ref().display())))
}

/// A detached copy of the mounts at and below a path, with these restrictions.
pub(super) fn copy(path: &Path, attributes: u64) -> io::Result<File> {
    let tree = clone_tree(libc::AT_FDCWD, &text(path)?, libc::AT_RECURSIVE)?;
    set_attributes(&tree, [attributes, 0, 0, 0]).map(|()| tree)
}

/// Like [`copy`], without the mounts below the path.
fn copy_alone(path: &Path, attributes: u64) -> io::Result<File> {
    let tree = clone_tree(libc::AT_FDCWD, &text(path)?, 0)?;
    set_attributes(&tree, [attributes, 0, PRIVATE, 0]).map(|()| tree)
}

/// Like [`copy`], of an open file or directory. The machine's later mounts don't appear in it, since they would be writable.
pub(super) fn copy_private(source: &OwnedFd, access: u64) -> io::Result<File> {
    let flags = libc::AT_EMPTY_PATH | libc::AT_RECURSIVE;
    let tree = clone_tree(source.as_raw_fd(), c"", flags)?;
    set_attributes(&tree, [access | NO_SETUID | NO_DEVICES, 0, PRIVATE, 0]).map(|()| tree)
}

fn clone_tree(directory: RawFd, path: &CStr, flags: c_int) -> io::Result<File> {
    let flags = flags | OPEN_TREE_CLONE | libc::O_CLOEXEC;
    // SAFETY: a null-terminated string; the result is a new descriptor.
    Ok(unsafe {
        File::from_raw_fd(checked(libc::syscall(
            libc::SYS_open_tree,
            directory,
            path.as_ptr(),
            flags,
        ))?)
    })
}

/// Translates the owners of a detached copy's files by the map of a user namespace.
pub(super) fn map_ids(tree: &File, namespace: &File) -> io::Result<()> {
    set_attributes(tree, [ID_MAPPED, 0, 0, namespace.as_raw_fd() as u64])
        .map_err(during("make an idmapped mount"))
}

/// `change` holds the attributes to set, those to clear, the propagation and a user namespace.
fn set_attributes(tree: &File, change: [u64; 4]) -> io::Result<()> {
    let flags = libc::AT_EMPTY_PATH | libc::AT_RECURSIVE;
    // SAFETY: `change` has the layout of `struct mount_attr`, and its size is passed.
    checked(unsafe {
        libc::syscall(
            libc::SYS_mount_setattr,
            tree.as_raw_fd(),
            c"".as_ptr(),
            flags,
            &change,
            size_of_val(&change),
        )
    })
    .map(drop)
}

/// Mounts a copy. The mount point is made if it lies below one of the sandbox's own empty folders.
pub(super) fn attach(tree: &File, path: &Path) -> io::Result<()> {
    if lookups::status_of_path(path).is_err() {
        let make = |folder: &Path| DirBuilder::new().recursive(true).mode(0o711).create(folder);
        if lookups::is_open_directory(tree)? {
            make(path)?;
        } else {
            path.parent().map_or(Ok(()), make)?;
            File::create_new(path)?;
        }
    }
    move_mount(tree, libc::AT_FDCWD, &text(path)?, MOVE_MOUNT_T_SYMLINKS)
}

/// Mounts a copy on an open file or directory.
pub(super) fn attach_at(tree: &File, place: &OwnedFd) -> io::Result<()> {
    move_mount(tree, place.as_raw_fd(), c"", MOVE_MOUNT_T_EMPTY_PATH)
}

fn move_mount(tree: &File, directory: RawFd, path: &CStr, flags: c_int) -> io::Result<()> {
    let flags = flags | MOVE_MOUNT_F_EMPTY_PATH;
    // SAFETY: an open descriptor and null-terminated strings.
    checked(unsafe {
        libc::syscall(
            libc::SYS_move_mount,
            tree.as_raw_fd(),
            c"".as_ptr(),
            directory,
            path.as_ptr(),
            flags,
        )
    })
    .map(drop)
}

fn text(path: &Path) -> io::Result<CString> {
    Ok(CString::new(path.as_os_str().as_bytes())?)
}
