//! `--ship`, `--uv` and `--requirements`.

use std::{
    fs,
    path::{Path, PathBuf},
};

use clap::builder::FalseyValueParser;
use proto::{archives::PROJECT_PATH, v1::PythonEnvironment};

use crate::{failure::Failure, grammar::staging::StagedInput};

/// The project that goes with a job, and its Python environment.
#[derive(Debug, Clone, Default, clap::Args)]
pub struct Project {
    /// Upload this directory, without what .gitignore and .millgridignore list; each task starts in its own copy
    #[arg(long, env = "MILLGRID_SUBMIT_SHIP", hide_env = true, value_name = "DIR", help_heading = "Environment")]
    pub ship: Option<PathBuf>,
    /// Run in the Python environment of the shipped uv.lock or pyproject.toml, built once per worker
    #[arg(long, env = "MILLGRID_SUBMIT_UV", hide_env = true, value_parser = FalseyValueParser::new(), action = clap::ArgAction::SetTrue, help_heading = "Environment")]
    pub uv: bool,
    /// Run in a Python environment with the packages of this requirements file, built once per worker
    #[arg(
        long,
        env = "MILLGRID_SUBMIT_REQUIREMENTS",
        hide_env = true,
        value_name = "FILE",
        help_heading = "Environment"
    )]
    pub requirements: Option<PathBuf>,
    /// Only in job files: the earlier job whose project is used.
    #[arg(skip)]
    pub ship_of: Option<u64>,
    /// Only in job files: the earlier job whose Python environment is used.
    #[arg(skip)]
    pub environment_of: Option<u64>,
}

impl Project {
    /// Merges these options with the script's; these take precedence.
    pub fn over(self, script: Self) -> Self {
        let has_project = self.ship.is_some() || self.ship_of.is_some();
        let has_environment = self.uv || self.requirements.is_some() || self.environment_of.is_some();
        let Self { ship, ship_of, .. } = if has_project { self.clone() } else { script.clone() };
        Self { ship, ship_of, ..if has_environment { self } else { script } }
    }

    /// Checks the options, and returns the job's environment. The files that it needs are added to `inputs`.
    pub fn environment(&self, inputs: &mut Vec<StagedInput>) -> Result<Option<PythonEnvironment>, Failure> {
        let project = self.ship.as_deref().map(directory).transpose()?;
        inputs.extend(self.ship_of.map(|job| StagedInput::Former { job, path: PROJECT_PATH.to_owned() }));
        let Some(file) = &self.requirements else {
            return self.uv.then(|| self.check_uv().map(|()| PythonEnvironment::default())).transpose();
        };
        if self.uv {
            return Err(Failure::usage("uv", "`--uv` and `--requirements` each name an environment")
                .hint("use only one of them"));
        }
        let path = place_of(file, project.as_deref())?;
        // The file is sent by itself, so that it also arrives without a project, or if it is ignored.
        let input = StagedInput::Local { file: file.clone(), path: path.clone() };
        if !inputs.contains(&input) {
            inputs.push(input);
        }
        Ok(Some(PythonEnvironment { requirements: path, python: String::new() }))
    }

    fn check_uv(&self) -> Result<(), Failure> {
        match &self.ship {
            Some(project) if !project.join("pyproject.toml").is_file() => {
                Err(Failure::usage("uv", format!("there is no `pyproject.toml` in `{}`", project.display()))
                    .hint("ship the directory that has it, or name a requirements file with `--requirements`"))
            }
            None if self.ship_of.is_none() => {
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
