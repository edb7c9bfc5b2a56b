//! Fixtures of the image tests: Debian's registry, and a root made by debootstrap. Nothing is installed on the machine.

use std::{fs, os::unix::fs::MetadataExt};

use super::{
    infrastructure::{DEBIAN_ROOT, made, unpacking},
    steps::Surroundings,
};
use crate::python::on_path;

/// Puts both below the target folder. Without root or apt it does nothing, and the test says that it is skipped.
pub fn prepare(surroundings: &Surroundings) -> anyhow::Result<()> {
    if fs::metadata("/proc/self")?.uid() == 0 && on_path("apt-get").is_some() {
        let cache = surroundings.workspace.target.join("xtask");
        let tools = made(surroundings, &cache.join("image-tools"), &unpacking("debootstrap docker-registry"), &[])?;
        made(surroundings, &cache.join("debian-root"), DEBIAN_ROOT, &[&tools])?;
    }
    Ok(())
}
