//! The programs that go onto the machines, and whether Amazon Linux 2023 can run them.

mod location;
mod package;
pub mod search;

use std::collections::BTreeMap;

use cli_base::failure::Failure;
use elf::{ElfBytes, ParseError, abi, endian::AnyEndian};
use regex_automata::meta::Regex;

use self::location::Location;
use super::architecture::Architecture;

/// The programs of a release.
pub const NAMES: [&str; 4] = [
    "millgrid",
    "millgrid-coordinator",
    "millgrid-machine",
    "millgrid-worker",
];
/// Amazon Linux 2023 has glibc 2.34.
const GLIBC_MINOR: u32 = 34;
/// The largest program that is read.
const MAX_PROGRAM_BYTES: usize = 2 << 30;

const VERSION: &str = env!("CARGO_PKG_VERSION");
const HINT: &str =
    "pass a Linux release of Millgrid (its tarball, wheel, directory or URL) as `--programs`";
const BUILD_HINT: &str =
    "on Linux, `cargo xtask package --target amd64` or `--target arm64` builds one";

/// The bytes of programs, by name.
type Contents = BTreeMap<&'static str, Vec<u8>>;

/// All programs of a release, which Amazon Linux can run. They are never run on this machine.
/// It may be a Mac, so every check reads their bytes instead.
pub struct Programs {
    /// The path or URL that they were read from.
    pub origin: String,
    /// The architecture of all of them.
    pub architecture: Architecture,
    /// The programs themselves.
    pub contents: Contents,
}

impl Programs {
    fn check(origin: &Location, contents: Contents) -> Result<Self, Failure> {
        let mut architectures = Vec::new();
        for name in NAMES {
            let content = contents
                .get(name)
                .ok_or_else(|| unusable(&origin.join(name), "is missing"))?;
            architectures.push(check(&origin.join(name), content)?);
        }
        if architectures.iter().any(|other| *other != architectures[0]) {
            return Err(unusable(origin, "has programs for different architectures"));
        }
        Ok(Self {
            origin: origin.to_string(),
            architecture: architectures[0],
            contents,
        })
    }

    /// The first program that doesn't contain this text. Each contains what its `--version` prints after its name.
    fn first_without(&self, text: &str) -> Option<&'static str> {
        let literal =
            Regex::new(&text.escape_unicode().to_string()).expect("every character is escaped");
        self.contents
            .iter()
            .find(|(_, content)| !literal.is_match(content.as_slice()))
            .map(|(name, _)| *name)
    }
}

fn check(file: &Location, content: &[u8]) -> Result<Architecture, Failure> {
    let (machine, glibc_minor) =
        inspect(content).map_err(|_| unusable(file, "is not a Linux program"))?;
    if glibc_minor > GLIBC_MINOR {
        let problem =
            format!("needs glibc 2.{glibc_minor}, but Amazon Linux 2023 has 2.{GLIBC_MINOR}");
        return Err(unusable(file, &problem).hint(format!("{HINT}; {BUILD_HINT}")));
    }
    match machine {
        abi::EM_X86_64 => Ok(Architecture::Amd64),
        abi::EM_AARCH64 => Ok(Architecture::Arm64),
        _ => Err(unusable(file, "is neither for x86-64 nor for arm64")),
    }
}

fn unusable(location: &Location, problem: &str) -> Failure {
    Failure::usage("", format!("`{location}` {problem}")).hint(HINT)
}

/// The ELF machine, and the highest N of the symbol versions `GLIBC_2.N` without which the program doesn't start. That
/// is often lower than the glibc of the system that built it.
fn inspect(content: &[u8]) -> Result<(u16, u32), ParseError> {
    let program = ElfBytes::<AnyEndian>::minimal_parse(content)?;
    let mut newest: u32 = 0;
    if let (Some((symbols, _)), Some(versions)) = (
        program.dynamic_symbol_table()?,
        program.symbol_version_table()?,
    ) {
        for index in 0..symbols.len() {
            let needed = versions
                .get_requirement(index)?
                .filter(|needed| needed.flags & abi::VER_FLG_WEAK == 0);
            let minor = needed.and_then(|needed| {
                needed
                    .name
                    .strip_prefix("GLIBC_2.")?
                    .split('.')
                    .next()?
                    .parse()
                    .ok()
            });
            newest = newest.max(minor.unwrap_or(0));
        }
    }
    Ok((program.ehdr.e_machine, newest))
}
