//! Landlock closes what a read-only root leaves open: named pipes, file systems that the machine mounts later, and abstract
//! Unix sockets.

use std::{fs::File, io, os::unix::fs::OpenOptionsExt};

use landlock::{
    ABI, AccessFs, BitFlags, CompatLevel, Compatible, PathBeneath, Ruleset, RulesetAttr,
    RulesetCreatedAttr, Scope,
};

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
    let mut rules = Ruleset::default()
        .handle_access(writes)
        .and_then(|rules| rules.scope(Scope::AbstractUnixSocket))
        .and_then(Ruleset::create)
        .map_err(io::Error::other)?;
    for path in writable {
        let place = match File::options()
            .read(true)
            .custom_flags(libc::O_PATH)
            .open(path)
        {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            opened => opened?,
        };
        let allowed = if place.metadata()?.is_dir() {
            writes
        } else {
            writes & AccessFs::from_file(ABI::V3)
        };
        rules = rules
            .add_rule(PathBeneath::new(place, allowed))
            .map_err(io::Error::other)?;
    }
    rules.restrict_self().map(drop).map_err(io::Error::other)
}
