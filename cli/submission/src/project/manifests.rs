//! Finds the reasons why a worker would build another environment than the same tool does here.
//!
//! The Python package has the same rules in `_manifests.py`, except the one about ignored files, and only warns of paths.

use std::{
    collections::BTreeSet,
    path::{Component, Path, PathBuf},
};

use cli_base::{failure::Failure, local::files};
use globset::GlobBuilder;
use toml::Value;

use crate::archive;

/// The most local paths that are followed.
const MAX_FILES: usize = 256;
/// The options of a requirements file that take a path. The first four include another such file.
const PATH_OPTIONS: [&str; 8] = [
    "--requirement",
    "--constraint",
    "-r",
    "-c",
    "--editable",
    "--find-links",
    "-e",
    "-f",
];
const FOREIGN_LOCKS: [&str; 4] = ["poetry.lock", "pdm.lock", "Pipfile.lock", "pixi.lock"];

/// Checks a uv project at its canonical path, and returns warnings.
pub fn uv(project: &Path) -> Result<Vec<String>, Failure> {
    if !project.join("pyproject.toml").is_file() {
        return Err(Failure::usage(
            "uv",
            format!("there is no `pyproject.toml` in `{}`", project.display()),
        )
        .hint(
            "ship the directory that has it, or name a requirements file with `--requirements`",
        ));
    }
    // uv explains a malformed file better.
    let Some(manifest) = read(&project.join("pyproject.toml")) else {
        return Ok(Vec::new());
    };
    let has = |key| get(&manifest, key).is_some();
    let mut notes = Vec::new();
    let is_standard = has("project.dependencies")
        || strings(&manifest, "project.dynamic").any(|key| key == "dependencies");
    let poetry = get(&manifest, "tool.poetry.dependencies").and_then(Value::as_table);
    if !is_standard && poetry.is_some_and(|names| names.keys().any(|name| name != "python")) {
        return Err(Failure::usage(
            "uv",
            "this is a Poetry project, and uv would install none of its dependencies",
        )
        .hint(
            "run `poetry export -o requirements.txt`, and pass that file with `--requirements`",
        ));
    }
    if let Some(root) = workspace_of(project).filter(|_| !has("tool.uv.workspace")) {
        let name = get(&manifest, "project.name")
            .and_then(Value::as_str)
            .unwrap_or("NAME");
        let message = format!(
            "the project is a member of the uv workspace `{}`, whose lock file and settings are not shipped",
            root.display()
        );
        let hint = format!("ship that directory, and add `--package {name}`");
        if root.join("uv.lock").exists() {
            return Err(Failure::usage("uv", message).hint(hint));
        }
        notes.push(format!("{message}; {hint}"));
    }
    if !["project", "tool.uv.workspace", "dependency-groups"]
        .into_iter()
        .any(has)
    {
        notes.push("`pyproject.toml` has no `[project]` table, so uv installs nothing; use a requirements file, in which `-e .` installs the project".to_owned());
    }
    if let Some(lock) = FOREIGN_LOCKS
        .iter()
        .find(|lock| project.join(lock).exists() && !project.join("uv.lock").exists())
    {
        notes.push(format!(
            "uv doesn't read `{lock}`, so each worker chooses its own versions; run `uv lock`"
        ));
    }
    let mut paths = get(&manifest, "tool.uv.sources")
        .map(paths_in)
        .unwrap_or_default();
    paths.extend(
        strings(&manifest, "tool.uv.workspace.members")
            .chain(strings(&manifest, "tool.uv.find-links")),
    );
    notes.extend(
        paths
            .iter()
            .take(MAX_FILES)
            .find_map(|path| ignored(project, Path::new(path))),
    );
    notes.extend(outside("pyproject.toml", paths));
    Ok(notes)
}

/// Checks a pixi project, and returns warnings.
pub fn pixi(project: &Path) -> Result<Vec<String>, Failure> {
    let (name, manifest) = if project.join("pixi.toml").is_file() {
        ("pixi.toml", read(&project.join("pixi.toml")))
    } else {
        let table = read(&project.join("pyproject.toml"))
            .and_then(|manifest| get(&manifest, "tool.pixi").cloned());
        let message = format!(
            "there is no `pixi.toml`, or `pyproject.toml` with `[tool.pixi]`, in `{}`",
            project.display()
        );
        (
            "pyproject.toml",
            Some(table.ok_or_else(|| {
                Failure::usage("pixi", message).hint("ship the directory that has it")
            })?),
        )
    };
    Ok(Vec::from_iter(outside(
        name,
        manifest.iter().flat_map(paths_in),
    )))
}

/// Looks for paths in a requirements or conda file that workers won't have. Fails if the build can't succeed, and otherwise
/// warns of the first. `place` is the file's own path on the workers.
pub fn listed(file: &Path, place: &str, project: Option<&Path>) -> Result<Option<String>, Failure> {
    let is_yaml = |path: &Path| {
        path.extension()
            .is_some_and(|suffix| suffix == "yml" || suffix == "yaml")
    };
    let place = PathBuf::from(place);
    // Packages are relative to the installer's directory. conda starts pip beside the environment's file.
    let start = if is_yaml(&place) {
        place.with_file_name("")
    } else {
        PathBuf::new()
    };
    let mut warning = None;
    let mut seen = BTreeSet::new();
    let mut pending = vec![(file.to_owned(), place)];
    while let Some((file, place)) = pending.pop() {
        for line in text(&file).unwrap_or_default().lines() {
            let line = if is_yaml(&place) {
                line.trim().strip_prefix("- ").unwrap_or_default()
            } else {
                line
            };
            let Some((path, is_include)) = path_of(line) else {
                continue;
            };
            let beside = place.with_file_name("").join(path);
            let from_start = start.join(path);
            // uv looks for a directory of `--find-links` in both places.
            let is_links = ["-f", "--find-links"]
                .iter()
                .any(|option| line.trim().starts_with(option));
            let shipped = |path: &Path| {
                below(path)
                    .zip(project)
                    .map(|(path, root)| (root.join(&path), path))
                    .filter(|(file, _)| file.exists())
            };
            let found = shipped(&beside)
                .filter(|_| is_include || is_links)
                .or_else(|| shipped(&from_start).filter(|_| !is_include));
            let Some(next) = found else {
                let may_be_channel = is_yaml(&place) && !line.starts_with('-');
                let place = place.to_string_lossy();
                if !is_links && !may_be_channel && is_always_needed(line, path) {
                    return Err(missing_for_build(&place, path));
                }
                warning.get_or_insert_with(|| not_shipped(&place, path));
                continue;
            };
            if seen.len() == MAX_FILES || !seen.insert(next.1.clone()) {
                continue;
            }
            warning = warning.or_else(|| ignored(project?, &next.1));
            pending.extend(is_include.then_some(next));
        }
    }
    Ok(warning)
}

/// Whether the build reads this path of a line in any case, and can only find it among the files that are sent. Workers may
/// have an absolute path, and a marker may exclude them.
fn is_always_needed(line: &str, path: &str) -> bool {
    let is_relative = !path.is_empty() && !path.starts_with(['/', '~']) && !path.contains('%');
    is_relative && !line.contains(';')
}

fn missing_for_build(file: &str, path: &str) -> Failure {
    let message = format!(
        "`{file}` names `{path}`, which is not sent to the workers, so they can't build the environment"
    );
    Failure::usage("", message)
        .hint("ship a directory that contains both, with `--ship DIR`, or replace that line with the packages themselves")
}

/// The local path on a line of a requirements file, and whether it is another such file.
fn path_of(line: &str) -> Option<(&str, bool)> {
    let line = line
        .split(['#', ';', '['])
        .next()?
        .split(" --")
        .next()?
        .trim_matches([' ', '\t', '"', '\'', '\\']);
    let option = PATH_OPTIONS
        .iter()
        .enumerate()
        .find_map(|(at, option)| Some((line.strip_prefix(option)?, at < 4)));
    let (value, is_include) = option.unwrap_or((
        line.split_once('@').map_or(line, |(_, source)| source),
        false,
    ));
    let value = value.trim_start_matches([' ', '\t', '=', '"', '\'']);
    let path = value
        .trim_start_matches("file://")
        .trim_start_matches("file:");
    let is_path = option.is_some()
        || path.starts_with(['.', '/'])
        || (path.ends_with(".whl") && !line.contains("://"));
    (is_path && !path.contains([':', '$'])).then_some((path, is_include))
}

/// The root of the uv workspace that has the project as a member. As in uv, only the nearest manifest above it counts.
fn workspace_of(project: &Path) -> Option<&Path> {
    let root = project
        .ancestors()
        .skip(1)
        .find(|folder| folder.join("pyproject.toml").is_file())?;
    let manifest = read(&root.join("pyproject.toml"))?;
    let member = project.strip_prefix(root).ok()?;
    let lists = |key| {
        let patterns = strings(&manifest, key).filter_map(|pattern| below(Path::new(pattern)));
        let mut globs = patterns.flat_map(|pattern| {
            GlobBuilder::new(&pattern.to_string_lossy())
                .literal_separator(true)
                .build()
        });
        globs.any(|glob| glob.compile_matcher().is_match(member))
    };
    (lists("tool.uv.workspace.members") && !lists("tool.uv.workspace.exclude")).then_some(root)
}

fn outside<'a>(file: &str, paths: impl IntoIterator<Item = &'a str>) -> Option<String> {
    paths
        .into_iter()
        .find(|path| below(Path::new(path)).is_none())
        .map(|path| not_shipped(file, path))
}

fn ignored(project: &Path, path: &Path) -> Option<String> {
    let lines = archive::lines_to_ship(project, path).filter(|lines| !lines.is_empty())?;
    let lines = Vec::from_iter(
        lines
            .iter()
            .map(|(line, file)| format!("`{line}` to `{}`", file.display())),
    );
    Some(format!(
        "the environment needs `{}`, which is left out of the project; add {}",
        path.display(),
        lines.join(" and ")
    ))
}

fn not_shipped(file: &str, path: &str) -> String {
    format!(
        "`{file}` names `{path}`, which is not sent to the workers; ship a directory that contains both, and use a relative path"
    )
}

/// A relative path without `.` and `..`; `None` if it leaves its directory.
fn below(path: &Path) -> Option<PathBuf> {
    path.components()
        .try_fold(PathBuf::new(), |mut below, part| match part {
            Component::Normal(name) => Some(below.join(name)),
            Component::CurDir => Some(below),
            Component::ParentDir => below.pop().then_some(below),
            Component::RootDir | Component::Prefix(_) => None,
        })
}

/// The values of all keys `path`, at any depth.
fn paths_in(value: &Value) -> Vec<&str> {
    match value {
        Value::Table(table) => table
            .get("path")
            .and_then(Value::as_str)
            .into_iter()
            .chain(table.values().flat_map(paths_in))
            .collect(),
        Value::Array(values) => values.iter().flat_map(paths_in).collect(),
        _ => Vec::new(),
    }
}

fn get<'a>(manifest: &'a Value, key: &str) -> Option<&'a Value> {
    key.split('.')
        .try_fold(manifest, |value, name| value.get(name))
}

fn strings<'a>(manifest: &'a Value, key: &str) -> impl Iterator<Item = &'a str> + use<'a> {
    get(manifest, key)
        .and_then(Value::as_array)
        .into_iter()
        .flatten()
        .filter_map(Value::as_str)
}

fn read(file: &Path) -> Option<Value> {
    toml::from_str(&text(file)?).ok()
}

/// The text of a regular file of a settings file's size. A pipe must keep its content for the upload.
fn text(file: &Path) -> Option<String> {
    let content = file.is_file().then(|| files::read_settings(file))?.ok()?;
    Some(encoding_rs::UTF_8.decode(&content).0.into_owned())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_path_that_the_build_cannot_do_without_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        let project = folder.path().canonicalize().unwrap();
        let file = project.join("r.txt");
        fs::write(project.join("base.txt"), "").unwrap();
        let check = |text: &str, project: Option<&Path>| {
            fs::write(&file, text).unwrap();
            listed(&file, "r.txt", project)
        };

        assert_eq!(check("-r base.txt", Some(&project)).unwrap(), None);
        let refused = check("-r base.txt", None).unwrap_err().to_string();
        assert!(refused.contains("`base.txt`"), "{refused}");
        assert!(check("-e /opt/lib\n-e ../lib", Some(&project)).is_err());

        for text in ["-e /opt/lib", "-e ../lib ; os_name == 'nt'", "-f ../wheels"] {
            assert!(check(text, Some(&project)).unwrap().is_some(), "{text}");
        }
    }
}
