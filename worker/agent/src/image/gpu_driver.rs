//! Mounts the machine's NVIDIA driver into the images of tasks with GPUs.
//!
//! An image brings its own CUDA toolkit, but the driver's libraries must match the kernel module, so no image has them.
//! They appear where NVIDIA's CUDA images already look. An image is read-only, so `LD_LIBRARY_PATH` leads there
//! instead of the loader's cache.

use std::{
    collections::BTreeMap,
    env,
    fs::{self, Permissions},
    io,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    sync::{Mutex, PoisonError},
};

use bytes::Bytes;
use worker_keeper::protocol::{Mount, Sandbox};

use crate::{files, launch::Launch};

/// The driver's directory in an image.
pub const TARGET: &str = "/usr/local/nvidia";
const LIBRARIES: &str = "lib64";
const PROGRAMS: &str = "bin";
/// The library that every driver has. It is a link to `libcuda.so.VERSION`.
const CUDA: &str = "libcuda.so.1";
/// The library of `nvidia-smi`. CUDA's `compat` directory has a newer [`CUDA`], but lacks this one.
const NVML: &str = "libnvidia-ml.so.1";
const PROGRAM_NAMES: [&str; 4] = [
    "nvidia-smi",
    "nvidia-debugdump",
    "nvidia-cuda-mps-control",
    "nvidia-cuda-mps-server",
];

/// The files of the machine's driver.
#[derive(Debug)]
pub struct GpuDriver {
    state_dir: PathBuf,
    mounts: Mutex<Vec<Mount>>,
}

impl GpuDriver {
    /// Looks for a driver, and creates the mount points for its files below `state_dir`.
    pub fn find(state_dir: &Path) -> io::Result<Option<Self>> {
        let driver = Self::find_mounts(state_dir)?.map(|mounts| Self {
            state_dir: state_dir.to_owned(),
            mounts: Mutex::new(mounts),
        });
        Ok(driver)
    }

    /// The mounts of the driver that is installed now. An upgrade removes the files of the previous one.
    fn current_mounts(&self) -> Vec<Mount> {
        let mut mounts = self.mounts.lock().unwrap_or_else(PoisonError::into_inner);

        let is_stale = mounts
            .iter()
            .any(|mount| !Path::new(&mount.source).exists());
        if is_stale && let Ok(Some(found)) = Self::find_mounts(&self.state_dir) {
            *mounts = found;
        }
        mounts.clone()
    }

    fn find_mounts(state_dir: &Path) -> io::Result<Option<Vec<Mount>>> {
        let search_path =
            |name| env::split_paths(&env::var_os(name).unwrap_or_default()).collect::<Vec<_>>();
        let mut directories = search_path("LD_LIBRARY_PATH");
        let multiarch = format!("/usr/lib/{}-linux-gnu", env::consts::ARCH);
        directories.extend(
            [
                "/usr/lib64",
                &multiarch,
                "/usr/lib",
                "/usr/local/nvidia/lib64",
            ]
            .map(PathBuf::from),
        );
        let Some(mut found) = first_libraries(&directories) else {
            return Ok(None);
        };
        let path = search_path("PATH");
        for name in PROGRAM_NAMES {
            let program = path
                .iter()
                .find_map(|directory| real_file(&directory.join(name)));
            found.extend(program.map(|program| (format!("{PROGRAMS}/{name}"), program)));
        }
        let mut mounts = vec![mount(
            &make_mount_points(state_dir, &found)?,
            TARGET.to_owned(),
        )];
        mounts.extend(
            found
                .iter()
                .map(|(name, file)| mount(file, format!("{TARGET}/{name}"))),
        );
        Ok(Some(mounts))
    }

    /// Adds the driver to a task's sandbox, and to the end of its search paths.
    pub fn apply(&self, launch: &mut Launch, sandbox: &mut Sandbox) {
        sandbox.mounts.extend(self.current_mounts());
        let extended = |(name, directory): (&str, &str)| {
            let old = launch.variable(name).unwrap_or_default();
            // An empty entry would stand for the working directory.
            let separator = if old.is_empty() { "" } else { ":" };
            let added = format!("{separator}{TARGET}/{directory}");
            Bytes::from([name.as_bytes(), b"=", old, added.as_bytes()].concat())
        };
        let variables = [("LD_LIBRARY_PATH", LIBRARIES), ("PATH", PROGRAMS)].map(extended);
        if let Some(server) = &mut launch.fork_server {
            server.adapt(|_| true, &variables);
        }
        launch.add(variables.into());
    }
}

/// The libraries of the first directory that has a driver's, completed from later ones until [`NVML`] is among them.
fn first_libraries(directories: &[PathBuf]) -> Option<BTreeMap<String, PathBuf>> {
    let mut drivers = directories
        .iter()
        .filter_map(|directory| libraries(directory));
    let mut found = drivers.next()?;

    while !found.contains_key(&format!("{LIBRARIES}/{NVML}"))
        && let Some(later) = drivers.next()
    {
        for (name, file) in later {
            found.entry(name).or_insert(file);
        }
    }
    Some(found)
}

/// The driver's libraries in a directory, by each of their names below [`TARGET`]. `None` if it has no driver.
fn libraries(directory: &Path) -> Option<BTreeMap<String, PathBuf>> {
    let cuda = real_file(&directory.join(CUDA))?;
    let version = cuda.file_name()?.to_str()?.strip_prefix("libcuda")?;
    let mut found = BTreeMap::new();
    // Debian keeps the files in a subdirectory, and links only to some.
    for entry in [directory, cuda.parent()?]
        .into_iter()
        .flat_map(fs::read_dir)
        .flatten()
        .flatten()
    {
        let Ok(name) = entry.file_name().into_string() else {
            continue;
        };
        if (name.starts_with("libcuda") || name.starts_with("libnv"))
            && let Some(file) = real_file(&entry.path())
            // The version tells the driver's libraries from those of a CUDA toolkit. NVVM has a version of its own.
            && (file.to_string_lossy().ends_with(version) || name.starts_with("libnvidia-nvvm"))
        {
            found.insert(format!("{LIBRARIES}/{name}"), file);
        }
    }
    // Compilers that run in a task, such as Triton, link with `-lcuda`.
    found.insert(format!("{LIBRARIES}/libcuda.so"), cuda);
    Some(found)
}

fn real_file(path: &Path) -> Option<PathBuf> {
    fs::canonicalize(path)
        .ok()
        .filter(|file| path.is_absolute() && file.is_file())
}

/// Returns a directory with an empty file for each name. Every set of names has its own, and none is ever removed:
/// removing a mount point would unmount the file in running tasks.
fn make_mount_points(state_dir: &Path, found: &BTreeMap<String, PathBuf>) -> io::Result<PathBuf> {
    let names: Vec<&str> = found.keys().map(String::as_str).collect();
    let name = format!(
        "gpu-driver-{}",
        &blake3::hash(names.join("\n").as_bytes()).to_hex()[..16]
    );
    for path in [&[&*name][..], &[&*name, LIBRARIES], &[&*name, PROGRAMS]] {
        fs::File::from(files::folders(state_dir, path)?)
            .set_permissions(Permissions::from_mode(0o755))?;
    }
    let directory = state_dir.join(name);
    names
        .iter()
        .try_for_each(|name| files::write(&directory.join(name), b"", 0o644))?;
    Ok(directory)
}

fn mount(source: &Path, target: String) -> Mount {
    Mount {
        source: source.to_string_lossy().into_owned(),
        target,
        writable: false,
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn a_compat_directory_does_not_hide_nvml() -> io::Result<()> {
        let root = tempfile::tempdir()?;
        let directories = ["compat", "lib"].map(|name| root.path().join(name));
        for (directory, version) in directories.iter().zip(["580.1", "535.2"]) {
            fs::create_dir(directory)?;
            fs::write(directory.join(format!("libcuda.so.{version}")), "")?;
            symlink(format!("libcuda.so.{version}"), directory.join(CUDA))?;
        }
        fs::write(directories[1].join("libnvidia-ml.so.535.2"), "")?;
        symlink("libnvidia-ml.so.535.2", directories[1].join(NVML))?;

        let found = first_libraries(&directories).unwrap_or_default();
        assert!(found["lib64/libcuda.so.1"].ends_with("compat/libcuda.so.580.1"));
        assert!(found["lib64/libnvidia-ml.so.1"].ends_with("lib/libnvidia-ml.so.535.2"));
        Ok(())
    }

    #[test]
    fn only_the_libraries_of_the_current_driver_are_found() -> io::Result<()> {
        let directory = tempfile::tempdir()?;
        let at = |name: &str| directory.path().join(name);
        assert_eq!(libraries(directory.path()), None);

        fs::create_dir(at("current"))?;
        let driver = [
            "current/libcuda.so.580.1",
            "current/libnvidia-gpucomp.so.580.1",
            "libnvidia-nvvm70.so.4",
        ];
        for name in
            driver
                .into_iter()
                .chain(["libcudart.so.12", "libnvidia-ml.so.535.2", "libc.so.6"])
        {
            fs::write(at(name), "")?;
        }
        symlink(driver[0], at(CUDA))?;
        symlink("gone.so.580.1", at("libnvidia-cfg.so.1"))?;
        let found = libraries(directory.path()).unwrap_or_default();
        let names: Vec<&str> = found
            .keys()
            .filter_map(|name| name.strip_prefix("lib64/"))
            .collect();
        let expected = "libcuda.so libcuda.so.1 libcuda.so.580.1 libnvidia-gpucomp.so.580.1 libnvidia-nvvm70.so.4";
        assert_eq!(names.join(" "), expected);
        assert_eq!(
            found["lib64/libcuda.so.1"],
            fs::canonicalize(at(driver[0]))?
        );
        Ok(())
    }
}
