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
    let names = NAMES
        .into_iter()
        .chain(super::accounts::NAMES.into_iter().filter(|_| *accounts));
    let program = std::env::current_exe()
        .map_err(|error| Failure::local(format!("can't find this program: {error}")))?;
    fs::create_dir_all(directory)
        .map_err(|error| Failure::file("create the directory", directory, &error))?;
    // All paths are checked before any link is made; other programs' files are never replaced.
    let strange = names
        .clone()
        .map(|name| directory.join(name))
        .find(|path| !is_free(path, &program));
    if let Some(path) = strange {
        return Err(Failure::conflict(format!(
            "`{}` already exists, and was not installed by Millgrid",
            path.display()
        ))
        .hint("choose another directory, or remove the file"));
    }
    for name in names {
        link(&program, &directory.join(name))?;
        output::line(&directory.join(name).display().to_string())?;
    }
    let found = std::env::var_os("PATH").and_then(|path| {
        std::env::split_paths(&path)
            .map(|folder| folder.join("sbatch"))
            .find(|path| path.exists())
    });
    let ours = directory.join("sbatch");
    if found.is_none_or(|found| fs::canonicalize(found).ok() != fs::canonicalize(&ours).ok()) {
        context.note(&format!(
            "`sbatch` is not on your PATH yet: put `{}` at the front of it",
            directory.display()
        ));
    }
    Ok(())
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
