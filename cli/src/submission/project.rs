//! `--ship`, `--uv` and `--requirements`.

use std::{
    fs,
    path::{Path, PathBuf},
};

use proto::{archives::PROJECT_PATH, v1::PythonEnvironment};

use super::options::Options;
use crate::{failure::Failure, grammar::staging::StagedInput};

/// A file or directory that goes with a job.
#[derive(Debug, Clone)]
pub enum Upload {
    /// A path on this machine.
    Local(PathBuf),
    /// Only in job files: the upload of this earlier job.
    Former(u64),
}

impl Upload {
    /// The path, if it is local.
    pub fn local(&self) -> Option<&Path> {
        if let Self::Local(path) = self { Some(path) } else { None }
    }

    /// The earlier job, if there is one.
    pub fn former(&self) -> Option<u64> {
        if let Self::Former(job) = self { Some(*job) } else { None }
    }
}

impl Options {
    /// Checks the project, and returns the job's environment. The files that it needs are added to the inputs.
    pub(super) fn environment(&mut self) -> Result<Option<PythonEnvironment>, Failure> {
        let project = self.ship.as_ref().and_then(Upload::local).map(directory).transpose()?;
        if let Some(Upload::Former(job)) = self.ship {
            self.input.push(StagedInput::Former { job, path: PROJECT_PATH.to_owned() });
        }
        let Some(Upload::Local(file)) = &self.requirements else {
            return self.uv.then(|| self.check_uv().map(|()| PythonEnvironment::default())).transpose();
        };
        if self.uv {
            return Err(Failure::usage("uv", "`--uv` and `--requirements` each name an environment")
                .hint("use only one of them"));
        }
        let path = place_of(file, project.as_deref())?;
        // The file is sent by itself, so that it also arrives without a project, or if it is ignored.
        let input = StagedInput::Local { file: file.clone(), path: path.clone() };
        if !self.input.contains(&input) {
            self.input.push(input);
        }
        Ok(Some(PythonEnvironment { requirements: path, ..Default::default() }))
    }

    fn check_uv(&self) -> Result<(), Failure> {
        match &self.ship {
            Some(Upload::Local(project)) if !project.join("pyproject.toml").is_file() => {
                Err(Failure::usage("uv", format!("there is no `pyproject.toml` in `{}`", project.display()))
                    .hint("ship the directory that has it, or name a requirements file with `--requirements`"))
            }
            None => {
                Err(Failure::usage("uv", "there is no project to build").hint("send it with `--ship`, e.g. `--ship .`"))
            }
            _ => Ok(()),
        }
    }
}

/// The canonical path of a project's directory.
fn directory(path: &Path) -> Result<PathBuf, Failure> {
    let found = fs::canonicalize(path).map_err(|error| Failure::file("read", path, &error).of_option("ship"))?;
    if found.is_dir() {
        return Ok(found);
    }
    Err(Failure::usage("ship", format!("`{}` is not a directory", path.display()))
        .hint("ship the directory that contains it, or send one file with `--in`"))
}

/// The path of a requirements file in the task's directory: its place in the project, or else its name.
fn place_of(file: &Path, project: Option<&Path>) -> Result<String, Failure> {
    let unreadable = |error| Failure::file("read", file, &error).of_option("requirements");
    if fs::metadata(file).map_err(unreadable)?.is_dir() {
        return Err(unreadable(std::io::ErrorKind::IsADirectory.into()));
    }
    let name = Path::new(file.file_name().unwrap_or_default());
    let parent = fs::canonicalize(Path::new(".").join(file).with_file_name("")).map_err(unreadable)?;
    let inside = project.and_then(|project| parent.strip_prefix(project).ok()).unwrap_or(Path::new(""));
    Ok(inside.join(name).to_string_lossy().into_owned())
}
