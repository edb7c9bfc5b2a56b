//! The programs of a node: `millgrid` under the names by which MPI and batch scripts start processes on other nodes.
//!
//! An image may have another C library, or an older one. So the program is mounted there together with the machine's loader
//! and libraries, and scripts start it through that loader.

use std::{
    env, io,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use worker_keeper::protocol::{Mount, Sandbox};

use super::make_folder;
use crate::{
    config::{Config, keys::Network},
    files,
    launch::fixed_path::FIXED,
};

/// The name of the launch agent.
pub const RSH: &str = "millgrid-rsh";
const CLIENT: &str = "millgrid";
const ALIASES: [&str; 3] = [RSH, "srun", "scontrol"];
const LOADER: &str = "ld.so";

/// The `millgrid` program of this machine.
#[derive(Debug)]
pub struct Programs {
    client: PathBuf,
    /// The loader and the libraries that the program needs, by their names in `lib`; empty if it is linked statically.
    runtime: Vec<(String, PathBuf)>,
}

impl Programs {
    /// Finds the program, and adds to the worker's labels whether it runs nodes. `None`: it doesn't.
    pub fn open(config: &mut Config) -> Option<Self> {
        let found = match (config.multi_node, config.sandbox.network) {
            (false, _) => None,
            (true, Some(Network::None)) => {
                tracing::warn!("multi-node jobs can't run here: `sandbox_network` is `none`");
                None
            }
            (true, _) => Self::find()
                .inspect_err(|error| tracing::warn!("multi-node jobs can't run here: {error}"))
                .ok(),
        };
        config.labels.insert(
            proto::gang::LABEL.to_owned(),
            if found.is_some() { "on" } else { "off" }.to_owned(),
        );
        found
    }

    fn find() -> io::Result<Self> {
        let path = env::var_os("PATH").unwrap_or_default();
        let on_path = env::split_paths(&path).map(|folder| folder.join(CLIENT));
        let client = std::iter::once(env::current_exe()?.with_file_name(CLIENT))
            .chain(on_path)
            .find(|client| client.is_absolute() && client.is_file())
            .ok_or_else(|| {
                io::Error::other("`millgrid` is neither beside `millgrid-worker` nor on the PATH")
            })?;
        // With this variable the loader lists what it would load, as for `ldd`.
        let mut list = Command::new(&client);
        let listed = list
            .arg("--version")
            .env("LD_TRACE_LOADED_OBJECTS", "1")
            .stdin(Stdio::null())
            .output()?;
        Ok(Self {
            client,
            runtime: runtime(&String::from_utf8_lossy(&listed.stdout)),
        })
    }

    /// Puts the programs into a node's folder, and returns their directory.
    pub(super) fn install(
        &self,
        folder: &Path,
        sandbox: Option<&mut Sandbox>,
    ) -> io::Result<PathBuf> {
        let bin = make_folder(folder, "bin")?;
        let names = ALIASES.into_iter().chain([CLIENT]);
        let Some(sandbox) = sandbox else {
            for name in names {
                symlink(&self.client, bin.join(name))?;
            }
            return Ok(bin);
        };
        let lib = make_folder(folder, "lib")?;
        let shown = format!("{FIXED}/{}/lib", super::FOLDER);
        let runtime = if sandbox.root.is_empty() {
            &[]
        } else {
            self.runtime.as_slice()
        };
        for (name, source) in runtime
            .iter()
            .map(|(name, file)| (name.as_str(), file))
            .chain([(CLIENT, &self.client)])
        {
            files::write(&lib.join(name), b"", 0o644)?;
            let source = source.to_string_lossy().into_owned();
            sandbox.mounts.push(Mount {
                source,
                target: format!("{shown}/{name}"),
                writable: false,
            });
        }
        ALIASES
            .iter()
            .try_for_each(|name| symlink(CLIENT, lib.join(name)))?;
        for name in names {
            if runtime.is_empty() {
                symlink(format!("../lib/{name}"), bin.join(name))?;
                continue;
            }
            // An image's preloaded libraries may not fit the machine's C library. `srun` must pass them on to its processes.
            let unset = if name == "srun" {
                ""
            } else {
                "unset LD_PRELOAD\n"
            };
            let script = format!(
                "#!/bin/sh\n{unset}exec {shown}/{LOADER} --library-path {shown} {shown}/{name} \"$@\"\n"
            );
            files::write(&bin.join(name), script.as_bytes(), 0o755)?;
        }
        Ok(bin)
    }
}

/// Reads the loader's list. Preloaded libraries are left out.
fn runtime(listed: &str) -> Vec<(String, PathBuf)> {
    let entry = |line: &str| {
        let (object, _address) = line.trim().rsplit_once(" (0x")?;
        let (name, file) = object.split_once(" => ").unwrap_or((object, object));
        let is_loader = Path::new(name).file_name()?.to_str()?.starts_with("ld-");
        let name = if is_loader { LOADER } else { name };
        (file.starts_with('/') && !name.contains('/')).then(|| (name.to_owned(), file.into()))
    };
    listed.lines().filter_map(entry).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_loaders_list_names_the_libraries_and_the_loader() {
        let listed = "\tlinux-vdso.so.1 (0x00007f12)\n\t/opt/preloaded.so (0x00007f13)\n\
                      \tlibc.so.6 => /lib64/libc.so.6 (0x00007f14)\n\t/lib64/ld-linux-x86-64.so.2 (0x00007f15)\n";
        let expected = [
            ("libc.so.6", "/lib64/libc.so.6"),
            (LOADER, "/lib64/ld-linux-x86-64.so.2"),
        ];
        assert_eq!(
            runtime(listed),
            expected.map(|(name, file)| (name.to_owned(), PathBuf::from(file)))
        );
        assert!(runtime("millgrid 0.2.0\n").is_empty());
    }
}
