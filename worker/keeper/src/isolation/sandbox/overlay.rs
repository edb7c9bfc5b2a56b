//! A writable root: overlayfs on an image whose files appear to belong to the task's user.
//!
//! *Invariant*: the overlay's directory is closed to all but the keeper's user. A task reaches its changes only through the
//! mount, where setuid bits and devices have no effect.
#![allow(unsafe_code)]

use std::{
    ffi::CString,
    fs::{self, DirBuilder, File, Permissions},
    io,
    os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, chown},
    path::Path,
    thread,
};

use rustix::fs::{XattrFlags, setxattr};

use super::{Occupant, checked, mounts};
use crate::{isolation::alias, system::signals};

/// In an overlay's directory: the files that differ from the image.
pub(super) const UPPER: &str = "upper";
/// In an overlay's directory: the mount point of the image, and then of the overlay.
pub(super) const ROOT: &str = "root";
const WORK: &str = "work";
/// Directories that overlayfs creates in [`WORK`] with mode 0.
const LOCKED: [&str; 3] = ["work", "work/incompat", "work/incompat/volatile"];

/// An overlay that is ready to be mounted.
pub(super) struct Overlay<'a> {
    image: &'a Path,
    occupant: &'a Occupant,
    /// A user namespace that maps the image's owner to the task's user; `None` if they are the same.
    id_map: Option<File>,
}

impl<'a> Overlay<'a> {
    /// Creates the directories. The calling thread must still be in the machine's namespaces.
    pub fn prepare(image: &'a Path, occupant: &'a Occupant) -> io::Result<Self> {
        let Occupant {
            user,
            overlay: directory,
            ..
        } = occupant;
        for name in [UPPER, WORK, ROOT] {
            DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(directory.join(name))?;
        }
        fs::set_permissions(directory.join(UPPER), Permissions::from_mode(0o755))?;
        if *user == 0 {
            return Ok(Self {
                image,
                occupant,
                id_map: None,
            });
        }
        chown(directory.join(UPPER), Some(*user), Some(*user))?;
        let owner = image.metadata()?;
        Ok(Self {
            image,
            occupant,
            id_map: Some(alias::namespace([owner.uid(), owner.gid()], [*user; 2])?),
        })
    }

    /// Enters the overlay's directory, and mounts the overlay at [`ROOT`] there. Relative paths need no escaping in options.
    pub fn mount(&self) -> io::Result<()> {
        rustix::process::chdir(&self.occupant.overlay)?;
        let image = mounts::copy(self.image, mounts::READ_ONLY)?;
        self.id_map
            .iter()
            .try_for_each(|id_map| mounts::map_ids(&image, id_map))?;
        // Older kernels accept only a layer that is attached.
        mounts::attach(&image, Path::new(ROOT))?;
        // Renaming a directory of the image needs trusted attributes, which the root of a user namespace can't set.
        let is_trusted = setxattr(WORK, "trusted.millgrid", b"", XattrFlags::empty()).is_ok();
        if !is_trusted {
            // Without any attributes the mount would succeed, but a deleted directory couldn't be created again.
            setxattr(WORK, "user.millgrid", b"", XattrFlags::empty())?;
        }
        let attributes = if is_trusted {
            "redirect_dir=on"
        } else {
            "userxattr"
        };
        // Without `volatile`, each unmount would sync the whole disk.
        let options = format!(
            "lowerdir={ROOT},upperdir={UPPER},workdir={WORK},index=off,volatile,{attributes}"
        );
        mounts::mount(
            c"overlay",
            ROOT,
            libc::MS_NOSUID | libc::MS_NODEV,
            &CString::new(options)?,
        )?;
        for name in LOCKED.iter().filter(|_| !is_trusted) {
            // The namespace's owner must be able to delete the state directory from outside.
            let _ = fs::set_permissions(Path::new(WORK).join(name), Permissions::from_mode(0o700));
        }
        Ok(())
    }
}

/// Checks that tasks of `user` can have an overlay in `directory` on the image at `image`. The caller removes `directory`.
pub fn probe_overlay(image: &Path, directory: &Path, user: u32) -> io::Result<()> {
    let occupant = Occupant {
        user,
        overlay: directory.to_owned(),
        ..Occupant::default()
    };
    let probe = || {
        signals::block_all();
        let overlay = Overlay::prepare(image, &occupant)?;
        // SAFETY: a plain number.
        checked(unsafe { libc::unshare(libc::CLONE_NEWNS) })?;
        mounts::stop_propagation()?;
        overlay.mount()?;
        // On some file systems overlayfs falls back to a read-only mount.
        fs::write(Path::new(ROOT).join("probe"), "")
    };
    thread::scope(|scope| scope.spawn(probe).join().expect("a panic ends the process"))
}
