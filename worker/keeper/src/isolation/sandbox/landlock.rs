//! Landlock closes what a read-only root leaves open: named pipes, file systems that the machine mounts later, and abstract
//! Unix sockets.

use std::{
    fs::File,
    io,
    os::{
        fd::{AsRawFd, OwnedFd},
        unix::fs::OpenOptionsExt,
    },
};

use landlock::{ABI, AccessFs, BitFlags, CompatLevel, Compatible, Ruleset, RulesetAttr, Scope};

use super::checked;
use crate::system::lookups;

/// Whether the kernel has Landlock from version 2 on: version 1 forbids every rename from one directory to another.
pub(super) fn is_usable() -> bool {
    Ruleset::default()
        .set_compatibility(CompatLevel::HardRequirement)
        .handle_access(AccessFs::Refer)
        .is_ok()
}

/// Lets the calling thread and its children write below these paths alone. Does nothing without Landlock.
pub(super) fn restrict<'a>(writable: impl Iterator<Item = &'a str>) -> io::Result<()> {
    if !is_usable() {
        return Ok(());
    }
    // The library leaves out the rights and scopes that the kernel doesn't know.
    let writes: BitFlags<AccessFs> = AccessFs::from_write(ABI::V3);
    let rules = Ruleset::default()
        .handle_access(writes)
        .and_then(|rules| rules.scope(Scope::AbstractUnixSocket))
        .and_then(Ruleset::create)
        .map_err(io::Error::other)?;
    let ruleset = Option::<OwnedFd>::from(rules.try_clone()?).ok_or(io::ErrorKind::Unsupported)?;

    for path in writable {
        let place = match File::options()
            .read(true)
            .custom_flags(libc::O_PATH)
            .open(path)
        {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            opened => opened?,
        };
        let allowed = if lookups::is_open_directory(&place)? {
            writes
        } else {
            writes & AccessFs::from_file(ABI::V3)
        };
        // A kernel with version 2 refuses the rights that it doesn't know.
        allow(&ruleset, &place, allowed)
            .or_else(|_| allow(&ruleset, &place, allowed & AccessFs::from_write(ABI::V2)))?;
    }
    rules.restrict_self().map(drop).map_err(io::Error::other)
}

/// Adds a rule. The library's function calls `fstat`, which waits for a share that hangs.
#[allow(unsafe_code)]
fn allow(ruleset: &OwnedFd, place: &File, access: BitFlags<AccessFs>) -> io::Result<()> {
    // From linux/landlock.h.
    const RULE_PATH_BENEATH: libc::c_int = 1;
    #[repr(C, packed)]
    struct PathBeneath {
        allowed_access: u64,
        parent_fd: i32,
    }

    let rule = PathBeneath {
        allowed_access: access.bits(),
        parent_fd: place.as_raw_fd(),
    };
    // SAFETY: open descriptors, and a rule with the layout of its kind.
    let result = unsafe {
        libc::syscall(
            libc::SYS_landlock_add_rule,
            ruleset.as_raw_fd(),
            RULE_PATH_BENEATH,
            &raw const rule,
            0,
        )
    };
    checked(result).map(drop)
}
