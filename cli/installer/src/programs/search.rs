//! Finds the programs: where the user says, or else where this program came from.
//!
//! A wheel with the programs of both architectures would need no search, but every user would then download programs
//! that only a grid's admin needs.

use std::{
    env, fs,
    path::{Path, PathBuf},
};

use cli_base::{connection::config::project, failure::Failure};
use millgrid_config::release;

use super::{
    BUILD_HINT, Contents, HINT, MAX_PROGRAM_BYTES, NAMES, Programs, VERSION,
    location::Location,
    package::{self, CHECKSUMS},
    unusable,
};
use crate::{architecture::Architecture, console::Console};

/// Why a location is searched.
#[derive(Clone, Copy)]
enum Source {
    /// It is a value of `--programs`.
    Given,
    /// It is the directory of this program.
    Beside,
    /// It is the directory of a release that this program came from.
    Release,
}

/// The programs of the first location that has any of the architectures, which are in order of preference. `given` are
/// the values of `--programs`; they may have another version, as for a rollback.
pub async fn find(
    given: &[PathBuf],
    wanted: &[Architecture],
    console: Console,
) -> Result<Programs, Failure> {
    let mut problems = Vec::new();
    for (source, location) in &locations(given)? {
        let _step = matches!(location, Location::Url(_))
            .then(|| console.step(&format!("Downloading from {location}")));
        let found = match source {
            Source::Given => Ok(read_given(location, wanted).await?),
            Source::Beside => read_directory(location)
                .await
                .and_then(of_this_version)
                .map(Some),
            Source::Release => read_own_release(location, wanted).await,
        };
        problems.push(match found {
            Ok(Some(programs)) if wanted.contains(&programs.architecture) => {
                let release = release::name();
                if let Some(name) = programs.first_without(release) {
                    console.warn(&format!(
                        "`{name}` in `{}` is not of this release, {release}",
                        programs.origin
                    ));
                }
                return Ok(programs);
            }
            Ok(Some(programs)) => format!(
                "those in `{}` are for {}",
                programs.origin, programs.architecture
            ),
            Ok(None) => format!(
                "`{location}` has no such tarball or wheel of version {VERSION} with a checksum"
            ),
            Err(failure) => failure.to_string(),
        });
    }
    let wanted = wanted
        .iter()
        .map(ToString::to_string)
        .collect::<Vec<_>>()
        .join(" or ");
    Err(Failure::usage(
        "",
        format!(
            "can't find the Linux programs for {wanted}: {}",
            problems.join("; ")
        ),
    )
    .hint(format!(
        "{HINT}, once for each of the grid's architectures; {BUILD_HINT}"
    )))
}

fn locations(given: &[PathBuf]) -> Result<Vec<(Source, Location)>, Failure> {
    if !given.is_empty() {
        return given
            .iter()
            .map(|path| Ok((Source::Given, Location::parse(path)?)))
            .collect();
    }
    let this = env::current_exe().and_then(fs::canonicalize);
    let this = this.map_err(|error| Failure::local(format!("can't locate `millgrid`: {error}")))?;
    let mut locations = vec![(Source::Beside, Location::Path(this.with_file_name("")))];
    locations.extend(Location::releases_of(&this).map(|release| (Source::Release, release)));
    Ok(locations)
}

/// The programs in a tarball, a wheel, a release's directory, or a directory or its `bin`.
async fn read_given(
    location: &Location,
    wanted: &[Architecture],
) -> Result<Option<Programs>, Failure> {
    let has_programs = |directory: &Path| directory.join(NAMES[0]).is_file();
    let is_package = [".tar.gz", ".whl"]
        .iter()
        .any(|suffix| location.name().ends_with(suffix));
    match location {
        Location::Path(path) if !path.is_dir() => package::open(location).await.map(Some),
        Location::Path(path) if has_programs(&path.join("bin")) => {
            read_directory(&location.join("bin")).await.map(Some)
        }
        Location::Path(path) if has_programs(path) => read_directory(location).await.map(Some),
        Location::Path(path) if !path.join(CHECKSUMS).exists() => Err(unusable(
            location,
            &format!("has neither the programs nor a release's `{CHECKSUMS}`"),
        )),
        Location::Url(_) if is_package => package::open(location).await.map(Some),
        _ => package::choose(location, wanted).await,
    }
}

async fn read_directory(directory: &Location) -> Result<Programs, Failure> {
    let mut contents = Contents::new();
    for name in NAMES {
        contents.extend(
            directory
                .join(name)
                .read(MAX_PROGRAM_BYTES)
                .await?
                .map(|content| (name, content)),
        );
    }
    Programs::check(directory, contents)
}

async fn read_own_release(
    directory: &Location,
    wanted: &[Architecture],
) -> Result<Option<Programs>, Failure> {
    let list = directory.join(CHECKSUMS);
    // Anyone can put a release beside a wheel in `/tmp`.
    if let Location::Path(path) = &list
        && !project::is_own(path)
    {
        let problem = if path.exists() {
            "or its directory belongs to another user"
        } else {
            "is missing"
        };
        return Err(unusable(&list, problem));
    }
    package::choose(directory, wanted)
        .await?
        .map(of_this_version)
        .transpose()
}

fn of_this_version(programs: Programs) -> Result<Programs, Failure> {
    match programs.first_without(&format!("{VERSION} (")) {
        Some(name) => Err(Failure::usage(
            "",
            format!("`{name}` in `{}` is not version {VERSION}", programs.origin),
        )),
        None => Ok(programs),
    }
}
