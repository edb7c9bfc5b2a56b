//! Packages of the project itself. An environment is shared between versions of a project only if it has none of their code.
//!
//! An editable package is a hook in `site-packages` that names a directory of the build's copy of the project. Such hooks are
//! rewritten to name the same directory of the running task's copy.

use std::{
    fs, io,
    path::{Path, PathBuf},
    time::SystemTime,
};

use serde_json::Value;
use walkdir::WalkDir;

use super::recipe::PIXI_FOLDER;
use crate::{files, launch::PROJECT_VARIABLE};

/// The way in which an environment depends on the code of its project.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LocalPackages {
    /// No package of the project is installed.
    None,
    /// All are imported from each task's own copy of the project.
    Editable,
    /// Some code was copied, compiled or generated, so the environment and the build's copy of the project stay as they are.
    Copied,
}

/// Redirects the editable packages of a build that began at `started`, if that frees the environment from its project.
pub(super) fn redirect(
    venv: &Path,
    project: &Path,
    started: SystemTime,
) -> io::Result<LocalPackages> {
    // The build's directory has a random name, which is spelled alike in paths and URLs.
    let marker = project
        .iter()
        .rev()
        .nth(2)
        .unwrap_or_default()
        .to_string_lossy();
    let mut hooks = Vec::new();
    for path in site_packages(venv)? {
        match path.extension().and_then(|suffix| suffix.to_str()) {
            Some("dist-info") if is_copy(&path, &marker) => return Ok(LocalPackages::Copied),
            Some(suffix @ ("pth" | "py")) => {
                let Some(text) = text(&path).filter(|text| text.contains(&*marker)) else {
                    continue;
                };
                // pixi's environment is inside the project, but not inside a task's copy.
                let names_environment = text.contains(&*venv.to_string_lossy());
                let text = rewritten(&text, &project.to_string_lossy(), suffix == "pth");
                if names_environment || text.contains(&*marker) {
                    return Ok(LocalPackages::Copied);
                }
                hooks.push((path.clone(), text));
            }
            _ => {}
        }
    }
    if hooks.is_empty() {
        return Ok(LocalPackages::None);
    }
    if has_new_modules(project, started) {
        return Ok(LocalPackages::Copied);
    }
    hooks
        .iter()
        .try_for_each(|(path, text)| files::write(path, text.as_bytes(), 0o644))?;
    Ok(LocalPackages::Editable)
}

/// The entries of `lib/*/site-packages`, which a conda environment may lack.
fn site_packages(venv: &Path) -> io::Result<Vec<PathBuf>> {
    let mut entries = Vec::new();
    for version in fs::read_dir(venv.join("lib")).into_iter().flatten() {
        entries.extend(
            fs::read_dir(version?.path().join("site-packages"))
                .into_iter()
                .flatten()
                .flatten(),
        );
    }
    Ok(entries.into_iter().map(|entry| entry.path()).collect())
}

/// Whether a distribution was built from the project's sources, and is not editable pure Python. Wheels in the project are
/// part of the definition.
fn is_copy(dist_info: &Path, marker: &str) -> bool {
    let origin = text(&dist_info.join("direct_url.json"))
        .and_then(|text| serde_json::from_str::<Value>(&text).ok());
    let Some(origin) = origin else { return false };
    let is_local = origin["url"]
        .as_str()
        .is_some_and(|url| url.contains(marker) && !url.ends_with(".whl"));
    let is_pure =
        text(&dist_info.join("WHEEL")).is_some_and(|wheel| wheel.contains("Root-Is-Purelib: true"));
    is_local && !(is_pure && origin["dir_info"]["editable"] == true)
}

/// Whether the build has written modules into the project, such as a `_version.py`, which tasks' copies would lack.
fn has_new_modules(project: &Path, started: SystemTime) -> bool {
    WalkDir::new(project)
        .into_iter()
        .filter_entry(|entry| entry.file_name() != PIXI_FOLDER)
        .flatten()
        .any(|entry| {
            let is_module = entry
                .path()
                .extension()
                .is_some_and(|suffix| suffix == "py" || suffix == "so");
            let modified = entry
                .metadata()
                .ok()
                .filter(fs::Metadata::is_file)
                .and_then(|file| file.modified().ok());
            is_module && modified.is_some_and(|modified| modified > started)
        })
}

/// A hook with the variable in place of the path `project`, on the lines of a `.pth` file and in plain string literals.
fn rewritten(hook: &str, project: &str, is_pth: bool) -> String {
    let root = format!("__import__('os').environ.get('{PROJECT_VARIABLE}', '.')");
    let line = |line: &str| match line.strip_prefix(project).filter(|_| is_pth) {
        Some(rest) => format!(
            "import sys; sys.path.append({root} + {})\n",
            Value::from(rest)
        ),
        None => {
            // A literal with a prefix, such as `r'`, begins behind a letter and is left alone.
            let starts = [' ', '(', '[', '=']
                .into_iter()
                .flat_map(|before| ['\'', '"'].map(|quote| (before, quote)));
            let line = starts.fold(line.to_owned(), |line, (before, quote)| {
                line.replace(
                    &format!("{before}{quote}{project}"),
                    &format!("{before}{root} + {quote}"),
                )
            });
            line + "\n"
        }
    };
    hook.lines().map(line).collect()
}

fn text(path: &Path) -> Option<String> {
    files::read(path).and_then(files::text).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hooks_of_common_backends_name_the_tasks_project() {
        let root = "__import__('os').environ.get('MILLGRID_PROJECT', '.')";
        for (hook, is_pth, expected) in [
            (
                "/b/project/src",
                true,
                format!("import sys; sys.path.append({root} + \"/src\")\n"),
            ),
            (
                "/b/project\n/other\n",
                true,
                format!("import sys; sys.path.append({root} + \"\")\n/other\n"),
            ),
            (
                "MAPPING = {'a': '/b/project/a'}\n",
                false,
                format!("MAPPING = {{'a': {root} + '/a'}}\n"),
            ),
            (
                "F.map_module(r'/b/project/a.py')\n",
                false,
                "F.map_module(r'/b/project/a.py')\n".to_owned(),
            ),
        ] {
            assert_eq!(rewritten(hook, "/b/project", is_pth), expected);
        }
    }
}
