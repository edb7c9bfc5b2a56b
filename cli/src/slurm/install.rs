//! `millgrid slurm install DIR`

use std::{
    fs, io,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
};

use cli_base::{connection::context::Context, failure::Failure, local::files, view::output};

use super::NAMES;

/// The verbs of slurm.
#[derive(Debug, Clone, clap::Subcommand)]
#[command(before_help = "Examples:
  millgrid slurm install ~/bin        # then: sbatch job.sh")]
pub enum Verb {
    /// Put sbatch, srun, squeue, sacct, scancel, sinfo and scontrol into a folder, for tools that call them
    Install {
        /// A folder of your PATH; it is made if it isn't there
        #[arg(value_name = "DIR")]
        directory: PathBuf,
        /// Also sacctmgr and sshare, which list nothing: Snakemake calls them when it has a `slurm_account`
        #[arg(long)]
        accounts: bool,
    },
}

/// Makes the links.
pub fn run(verb: &Verb, context: &Context) -> Result<(), Failure> {
    let Verb::Install {
        directory,
        accounts,
    } = verb;
    let account_names = super::accounts::NAMES.into_iter().filter(|_| *accounts);
    let names = NAMES.into_iter().chain(account_names);
    let paths: Vec<PathBuf> = names.map(|name| directory.join(name)).collect();

    let program = std::env::current_exe()
        .map_err(|error| Failure::local(format!("can't find this program: {error}")))?;
    fs::create_dir_all(directory)
        .map_err(|error| Failure::file("create the directory", directory, &error))?;
    refuse_foreign_files(&paths, &program)?;

    for path in &paths {
        link(&program, path)?;
        output::line(&path.display().to_string())?;
    }

    if !is_sbatch_on_path(directory) {
        context.note(&format!(
            "`sbatch` is not on your PATH yet: put `{}` at the front of it",
            directory.display()
        ));
    }
    Ok(())
}

/// Checks all paths before any link is made, so that a refusal leaves no partial installation.
fn refuse_foreign_files(paths: &[PathBuf], program: &Path) -> Result<(), Failure> {
    let Some(taken) = paths.iter().find(|path| !is_free(path, program)) else {
        return Ok(());
    };

    Err(Failure::conflict(format!(
        "`{}` already exists, and was not installed by Millgrid",
        taken.display()
    ))
    .hint("choose another directory, or remove the file"))
}

/// Whether nothing is there, or a link to this program or to one of its name.
fn is_free(path: &Path, program: &Path) -> bool {
    match fs::read_link(path) {
        Ok(target) => target.file_name() == program.file_name(),
        Err(error) => error.kind() == io::ErrorKind::NotFound,
    }
}

fn link(program: &Path, path: &Path) -> Result<(), Failure> {
    let failed = |error: io::Error| Failure::file("make the link", path, &error);
    files::if_there(fs::remove_file(path)).map_err(failed)?;
    symlink(program, path).map_err(failed)
}

/// Whether the first `sbatch` on the `PATH` is the same program as the one in `directory`.
fn is_sbatch_on_path(directory: &Path) -> bool {
    let Some(search_path) = std::env::var_os("PATH") else {
        return false;
    };

    let installed = fs::canonicalize(directory.join("sbatch")).ok();
    std::env::split_paths(&search_path)
        .map(|entry| entry.join("sbatch"))
        .find(|path| path.exists())
        .is_some_and(|first| fs::canonicalize(first).ok() == installed)
}
