//! Command, environment and directory of a task: as its image says, unless its job says otherwise.

use std::path::Path;

use bytes::Bytes;
use proto::v1::JobSpec;

use super::{
    ImageError,
    account::Account,
    manifest::{Config, Resolved},
    system_files::host_name,
};
use crate::launch::Launch;

/// Variables of the worker that describe the machine's own files.
const MACHINE_VARIABLES: [&str; 2] = ["LANG", "MILLGRID_DEV"];
/// Open MPI refuses to run as root without these.
const OPEN_MPI_AS_ROOT: [&str; 2] = [
    "OMPI_ALLOW_RUN_AS_ROOT=1",
    "OMPI_ALLOW_RUN_AS_ROOT_CONFIRM=1",
];
/// tini, the entry point of many images, warns at every start that it isn't process 1, unless it has this.
const TINI_AS_CHILD: &str = "TINI_SUBREAPER=1";

/// Puts the entrypoint, and the image's command if the job has none, in front of the job's command.
pub fn complete_command(
    launch: &mut Launch,
    spec: &JobSpec,
    image: &Resolved,
) -> Result<(), ImageError> {
    let config = &image.config;
    let mut words = match spec
        .image
        .as_ref()
        .and_then(|wanted| wanted.entrypoint.clone())
    {
        Some(program) => vec![program],
        None => {
            let command = config.cmd.iter().filter(|_| launch.argv.is_empty());
            config
                .entrypoint
                .iter()
                .chain(command)
                .flatten()
                .cloned()
                .collect()
        }
    };
    // An empty word is how both jobs and Dockerfiles say that there is no entrypoint.
    if words.first().is_some_and(String::is_empty) {
        words.remove(0);
    }
    if !words.is_empty() {
        // An entrypoint prepares each process, and a forked one would miss that.
        launch.fork_server = None;
    }
    launch.argv.splice(..0, words.into_iter().map(Bytes::from));
    if launch.argv.is_empty() {
        return Err(ImageError::Invalid {
            why: "neither it nor the job has a command; pass one after `--`",
        });
    }
    Ok(())
}

/// Changes a launch that was made for the machine. `work` is the attempt's directory; `has_home`: it has a home beside that.
pub fn adapt(
    launch: &mut Launch,
    spec: &JobSpec,
    image: &Resolved,
    account: Option<&Account>,
    work: &Path,
    has_home: bool,
) {
    let config = &image.config;
    let as_docker = spec
        .image
        .as_ref()
        .is_some_and(|wanted| wanted.start_in_workdir);
    choose_directory(launch, spec, config, as_docker);

    let is_own = |name: &str| spec.env.contains_key(name) || spec.secrets.contains_key(name);
    let stays = |entry: &Bytes| {
        let name = entry.split(|byte| *byte == b'=').next();
        MACHINE_VARIABLES
            .into_iter()
            .all(|dropped| name != Some(dropped.as_bytes()) || is_own(dropped))
    };
    launch.env.retain(stays);
    let mut variables = vec![
        format!("PATH={}", config.search_path()),
        format!("HOSTNAME={}", host_name()),
        TINI_AS_CHILD.to_owned(),
    ];
    variables.extend((!has_home).then(|| "HOME=/tmp".to_owned()));

    // A temporary file can be renamed only within its mount, so it must be on that of the task's directory.
    let starts_in_workdir = Path::new(&launch.directory) == Path::new("/").join(config.directory());
    if starts_in_workdir && launch.variable("TMPDIR").is_some() {
        variables.push("TMPDIR=/tmp".to_owned());
    }
    if let Some(Account {
        name,
        home,
        is_default,
        ..
    }) = account
    {
        variables.extend([format!("USER={name}"), format!("LOGNAME={name}")]);
        variables.extend(
            home.iter()
                .filter(|_| as_docker)
                .map(|home| format!("HOME={home}")),
        );
        variables.extend(
            OPEN_MPI_AS_ROOT
                .into_iter()
                .filter(|_| *is_default)
                .map(str::to_owned),
        );
    }
    variables.extend(
        config
            .env
            .iter()
            .flatten()
            .filter(|entry| !entry.starts_with("MILLGRID_"))
            .cloned(),
    );
    variables.push(format!("MILLGRID_IMAGE_DIGEST={}", image.digest));
    variables.retain(|entry| entry.split_once('=').is_some_and(|(name, _)| !is_own(name)));
    let mut variables: Vec<Bytes> = variables.into_iter().map(Bytes::from).collect();
    if let Some(server) = &mut launch.fork_server {
        server.adapt(stays, &variables);
        // A compiled module would count as a change to the image, and so end the server.
        server.adapt(|_| true, &["PYTHONDONTWRITEBYTECODE=1".into()]);
    }
    if !is_own("MILLGRID_WORK") {
        variables.push(format!("MILLGRID_WORK={}", work.display()).into());
    }
    launch.add(variables);
}

/// Moves a launch into the image's `WORKDIR`, unless its job needs another directory.
fn choose_directory(launch: &mut Launch, spec: &JobSpec, config: &Config, as_docker: bool) {
    // Staged files lie in the attempt's directory, and commands name them by relative paths.
    let stages = !(spec.inputs.is_empty()
        && spec.files.is_empty()
        && spec.outputs.is_empty()
        && spec.checkpoint.is_none());
    if spec.chdir.is_empty()
        && (as_docker || (!stages && spec.archives.is_empty() && !config.directory().is_empty()))
    {
        launch.directory = format!("/{}", config.directory());
    }
}
