//! The new project, image and variables of a retry, which pass the checks of a submit.

use std::path::Path;

use cli_base::{
    connection::context::Context, failure::Failure, grammar::pairs::Variable, view::warning,
};
use proto::{
    archives::PROJECT_PATH,
    v1::{JobChange, JobSpec, PythonEnvironment},
};

use super::{build, options::Options, overrides, placeholders, project::Upload, script, send};

/// The change that sets variables of the job `spec`.
pub fn variables(env: Vec<Variable>, spec: &JobSpec) -> Result<JobChange, Failure> {
    let new = Options {
        env,
        ..Options::default()
    }
    .spec()?;
    let rows = spec.array.as_ref().and_then(|array| array.rows.as_ref());
    placeholders::check(&new, rows.map_or(&[], |rows| &rows.placeholders))?;
    Ok(JobChange {
        env: new.env,
        ..JobChange::default()
    })
}

/// The warnings for variables of the job `spec` that had a row's value, and lose it by this change.
pub fn variable_warnings(change: &JobChange, spec: &JobSpec) -> Vec<String> {
    let rows = spec.array.as_ref().and_then(|array| array.rows.as_ref());
    let placeholders = rows.iter().flat_map(|rows| &rows.placeholders);
    let columns: Vec<String> = placeholders
        .map(|name| overrides::column_of(name).to_owned())
        .collect();

    let warning = |(name, new_value): (&String, &String)| {
        let column = overrides::lost_column(spec.env.get(name)?, new_value, spec, &columns)?;
        Some(warning::LOST_COLUMN.tag(format!(
            "warning: {name} no longer comes from `{{{column}}}`; `tasks.csv` and a fetch's record get the new value, but \
             `show` keeps the submitted rows"
        )))
    };
    change.env.iter().filter_map(warning).collect()
}

/// A directory that replaces the project of one or more jobs.
pub struct NewProject<'a> {
    directory: &'a Path,
    /// The last upload, and the environment for which it was made.
    stored: Option<(Option<PythonEnvironment>, JobSpec)>,
}

impl<'a> NewProject<'a> {
    /// Reads nothing yet.
    pub fn new(directory: &'a Path) -> Self {
        Self {
            directory,
            stored: None,
        }
    }

    /// Uploads the project and the files of its environment for the job `old`, and adds them to `change`.
    pub async fn add_to(
        &mut self,
        change: &mut JobChange,
        old: &JobSpec,
        grid: &client::Grid,
        context: &Context,
    ) -> Result<(), Failure> {
        let environment = &old.python_environment;
        let new = match self.stored.take() {
            Some((known, new)) if known == *environment => new,
            _ => {
                let built = build::assemble(
                    self.options(environment.as_ref()),
                    None,
                    vec!["true".to_owned()],
                    None,
                )?;
                built.notes.iter().for_each(|note| context.note(note));
                send::store(vec![built], grid, context).await?.remove(0)
            }
        };
        change.project = new.project().cloned();
        if old.fork_server.is_some() {
            context.note(&warning::NOT_REPLACED.tag("warning: Python functions that were sent by value, as from `__main__`, stay as submitted"));
        } else if let Some(script) = self.script(old)? {
            change.script = script.into();
        } else if !old.script.is_empty() {
            context.note(&warning::NOT_REPLACED.tag("warning: the job's script didn't come from its project, and stays as it was submitted"));
        }
        let archives = old
            .archives
            .iter()
            .map(|archive| &archive.path)
            .filter(|path| *path != PROJECT_PATH);
        for path in old.files.iter().map(|file| &file.path).chain(archives) {
            let is_environment = environment
                .as_ref()
                .is_some_and(|one| [&one.requirements, &one.conda].contains(&path));
            match new.files.iter().find(|file| file.path == *path) {
                Some(file) => change.files.push(file.clone()),
                None if is_environment || self.directory.join(path).exists() => {
                    context.note(&warning::NOT_REPLACED.tag(format!(
                        "`{path}` was sent apart from the project, and stays as it was submitted"
                    )));
                }
                None => {}
            }
        }
        self.stored = Some((environment.clone(), new));
        Ok(())
    }

    /// The new text of a job's script, if that came from its project. Its directives aren't applied again.
    fn script(&self, old: &JobSpec) -> Result<Option<Vec<u8>>, Failure> {
        let path = &old.script_path;
        if path.is_empty() {
            return Ok(None);
        }
        let mut script =
            script::read(&self.directory.join(path).to_string_lossy()).map_err(|failure| {
                failure.hint(
                    "the job runs this script of its project; correct it, or submit a new job",
                )
            })?;
        script.choose_interpreter(
            Some(self.directory),
            old.image.is_none() && old.chdir.is_empty(),
        );
        Ok(script.path_in(Some(self.directory)).map(|_| script.body))
    }

    /// The options that would submit this project with such an environment.
    fn options(&self, environment: Option<&PythonEnvironment>) -> Options {
        let options = Options {
            ship: Some(Upload::Local(self.directory.to_owned())),
            ..Options::default()
        };
        let Some(environment) = environment else {
            return options;
        };
        let file = |path: &str| {
            Some(self.directory.join(path))
                .filter(|file| file.is_file())
                .map(Upload::Local)
        };
        Options {
            uv: [
                &environment.requirements,
                &environment.conda,
                &environment.pixi,
            ]
            .iter()
            .all(|name| name.is_empty()),
            requirements: file(&environment.requirements),
            conda: file(&environment.conda),
            pixi: !environment.pixi.is_empty(),
            ..options
        }
    }
}
