//! Command, environment, user and directory of a task: as its image says, unless its job says otherwise.

use std::{fs::File, io::Read, path::Path};

use bytes::Bytes;
use proto::v1::JobSpec;
use rustix::fs::{OFlags, ResolveFlags};
use worker_keeper::protocol::Alias;

use super::{ImageError, manifest::Resolved, root};
use crate::{attempt::launch::Launch, files};

/// Docker's default `PATH`, for an image that sets none.
const PATH: &str = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// Variables of the worker that describe the machine's own files.
const MACHINE_VARIABLES: [&str; 2] = ["LANG", "MILLGRID_DEV"];
const USERS: &str = "etc/passwd";
const GROUPS: &str = "etc/group";
/// The most bytes read of an image's user or group file.
const TABLE_BYTES: u64 = 1 << 20;

/// A user of an image.
pub struct Account {
    pub alias: Alias,
    name: String,
}

/// Looks `USER[:GROUP]` up in a root; `None` for an empty text. A number without an entry has group 0, as with Docker.
pub fn account(tree: &Path, wanted: &str) -> Result<Option<Account>, ImageError> {
    if wanted.is_empty() {
        return Ok(None);
    }
    let (user, group) = wanted.split_once(':').unwrap_or((wanted, ""));
    let id = |file, name: &str, row: &[String]| {
        let found = number(row.get(2).map_or(name, String::as_str));
        found.or((name == "root").then_some(0)).ok_or_else(|| ImageError::Account { file, name: name.to_owned() })
    };
    let listed = row(tree, USERS, user).unwrap_or_default();
    let group = match group {
        "" => listed.get(3).and_then(|text| number(text)).unwrap_or(0),
        name => id(GROUPS, name, &row(tree, GROUPS, name).unwrap_or_default())?,
    };
    let name = listed.first().map_or(user, String::as_str).chars().take(256).collect();
    Ok(Some(Account { alias: Alias { user: id(USERS, user, &listed)?, group }, name }))
}

/// The first fields of the line with this name or number.
fn row(tree: &Path, file: &str, wanted: &str) -> Option<Vec<String>> {
    let file =
        root::open(&files::directory(tree).ok()?, file.as_bytes(), OFlags::RDONLY, ResolveFlags::NO_MAGICLINKS).ok()?;
    let mut table = Vec::new();
    File::from(file).take(TABLE_BYTES).read_to_end(&mut table).ok()?;
    let (table, column) = (String::from_utf8_lossy(&table), if number(wanted).is_some() { 2 } else { 0 });
    let line = table.lines().find(|line| line.split(':').nth(column) == Some(wanted))?;
    Some(line.split(':').take(4).map(str::to_owned).collect())
}

/// The highest number means "unchanged" to the kernel.
fn number(text: &str) -> Option<u32> {
    text.parse().ok().filter(|id| *id != u32::MAX)
}

/// Changes a launch that was made for the machine. `work` is the attempt's directory; `has_home`: it has a home beside that.
pub fn adapt(
    launch: &mut Launch,
    spec: &JobSpec,
    image: &Resolved,
    account: Option<&Account>,
    work: &Path,
    has_home: bool,
) -> Result<(), ImageError> {
    let config = &image.config;
    let mut words = match spec.image.as_ref().and_then(|wanted| wanted.entrypoint.clone()) {
        Some(program) => vec![program],
        None => {
            let command = config.cmd.iter().filter(|_| launch.argv.is_empty());
            config.entrypoint.iter().chain(command).flatten().cloned().collect()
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
        return Err(ImageError::Invalid { why: "neither it nor the job has a command; pass one after `--`" });
    }

    let is_own = |name: &str| spec.env.contains_key(name) || spec.secrets.contains_key(name);
    let stays = |entry: &Bytes| {
        let name = entry.split(|byte| *byte == b'=').next();
        MACHINE_VARIABLES.into_iter().all(|dropped| name != Some(dropped.as_bytes()) || is_own(dropped))
    };
    launch.env.retain(stays);
    let mut variables = vec![PATH.to_owned()];
    variables.extend((!has_home).then(|| "HOME=/tmp".to_owned()));
    variables
        .extend(account.iter().flat_map(|Account { name, .. }| [format!("USER={name}"), format!("LOGNAME={name}")]));
    variables.extend(config.env.iter().flatten().filter(|entry| !entry.starts_with("MILLGRID_")).cloned());
    variables.push(format!("MILLGRID_IMAGE_DIGEST={}", image.digest));
    variables.retain(|entry| entry.split_once('=').is_some_and(|(name, _)| !is_own(name)));
    let mut variables: Vec<Bytes> = variables.into_iter().map(Bytes::from).collect();
    if let Some(server) = &mut launch.fork_server {
        server.adapt(stays, &variables);
    }
    if !is_own("MILLGRID_WORK") {
        variables.push(format!("MILLGRID_WORK={}", work.display()).into());
    }
    launch.add(variables);

    // Staged files lie in the attempt's directory, and commands name them by relative paths.
    let stages =
        !(spec.inputs.is_empty() && spec.files.is_empty() && spec.outputs.is_empty() && spec.checkpoint.is_none());
    if spec.chdir.is_empty() && !stages && spec.archives.is_empty() && !config.directory().is_empty() {
        launch.directory = format!("/{}", config.directory());
    }
    Ok(())
}
