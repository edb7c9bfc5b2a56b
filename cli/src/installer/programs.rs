//! The programs that go onto the machines, and whether Amazon Linux 2023 can run them.

use std::{
    env, fs,
    path::{Path, PathBuf},
};

use elf::{ElfBytes, ParseError, abi, endian::AnyEndian};

use super::settings::Architecture;
use crate::{failure::Failure, local::files};

/// The programs of a release.
pub const NAMES: [&str; 4] = ["millgrid", "millgrid-coordinator", "millgrid-machine", "millgrid-worker"];
/// Amazon Linux 2023 has glibc 2.34.
const GLIBC_MINOR: u32 = 34;
/// The largest program that is read.
const MAX_PROGRAM_BYTES: usize = 2 << 30;

const RELEASE_HINT: &str = "unpack a Linux release of Millgrid, and pass its `bin` directory as `--programs`";

/// A directory with all programs, which Amazon Linux can run.
#[derive(Debug)]
pub struct Programs {
    /// The directory.
    pub directory: PathBuf,
    /// The architecture of all of them.
    pub architecture: Architecture,
}

impl Programs {
    /// Checks the programs in the given directory or its `bin`, or else those beside this program.
    pub fn find(given: Option<&Path>) -> Result<Self, Failure> {
        let directory = match given {
            Some(prefix) if prefix.join("bin").join(NAMES[0]).exists() => prefix.join("bin"),
            Some(directory) => directory.to_owned(),
            None => {
                let this = env::current_exe().and_then(fs::canonicalize);
                let this = this.map_err(|error| Failure::local(format!("can't locate `millgrid`: {error}")))?;
                this.with_file_name("")
            }
        };
        let architectures: Vec<_> = NAMES.iter().map(|name| check(&directory.join(name))).collect::<Result<_, _>>()?;
        if architectures.iter().any(|other| *other != architectures[0]) {
            let message = format!("the programs in `{}` are for different architectures", directory.display());
            return Err(Failure::usage("", message).hint(RELEASE_HINT));
        }
        Ok(Self { directory, architecture: architectures[0] })
    }
}

fn check(path: &Path) -> Result<Architecture, Failure> {
    let unusable = |problem: &str| Failure::usage("", format!("`{}` {problem}", path.display())).hint(RELEASE_HINT);
    if !path.is_file() {
        return Err(unusable("is missing"));
    }
    let content =
        files::read_bounded(Some(path), MAX_PROGRAM_BYTES).map_err(|error| Failure::file("read", path, &error))?;
    if content.len() > MAX_PROGRAM_BYTES {
        return Err(unusable(&format!("is larger than {} GiB", MAX_PROGRAM_BYTES >> 30)));
    }
    let (machine, glibc_minor) = inspect(&content).map_err(|_| unusable("is not a Linux program"))?;
    if glibc_minor > GLIBC_MINOR {
        let problem = format!("needs glibc 2.{glibc_minor}, but Amazon Linux 2023 has 2.{GLIBC_MINOR}");
        return Err(unusable(&problem).hint(format!("build on Debian 12 or Ubuntu 22.04, or {RELEASE_HINT}")));
    }
    match machine {
        abi::EM_X86_64 => Ok(Architecture::Amd64),
        abi::EM_AARCH64 => Ok(Architecture::Arm64),
        _ => Err(unusable("is neither for x86-64 nor for arm64")),
    }
}

/// The ELF machine, and the highest N of the symbol versions `GLIBC_2.N` without which the program doesn't start. That
/// is often lower than the glibc of the system that built it.
fn inspect(content: &[u8]) -> Result<(u16, u32), ParseError> {
    let program = ElfBytes::<AnyEndian>::minimal_parse(content)?;
    let mut newest: u32 = 0;
    if let (Some((symbols, _)), Some(versions)) = (program.dynamic_symbol_table()?, program.symbol_version_table()?) {
        for index in 0..symbols.len() {
            let needed = versions.get_requirement(index)?.filter(|needed| needed.flags & abi::VER_FLG_WEAK == 0);
            let minor = needed.and_then(|needed| needed.name.strip_prefix("GLIBC_2.")?.split('.').next()?.parse().ok());
            newest = newest.max(minor.unwrap_or(0));
        }
    }
    Ok((program.ehdr.e_machine, newest))
}
