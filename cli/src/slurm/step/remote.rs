//! The part of a step that runs on another node. The launch agent starts one `srun` there, which reads its orders as a
//! line of JSON from stdin and starts that node's processes.

use std::{
    env,
    ffi::OsString,
    io::{self, BufRead, Read},
    path::PathBuf,
    process::{Command, Stdio},
};

use cli_base::{failure::Failure, terminal::tell};
use rustix::fs::{Access, access};
use serde::{Deserialize, Serialize};

use super::{
    JobStep,
    processes::{self, Member},
    streams,
};
use crate::slurm::environment::belongs_to_node;

/// The only argument of the `srun` on the other node.
pub const FLAG: &str = "--millgrid-node";
/// The shell's word for the `srun` that the worker provides on every node.
pub const SRUN: &str = "\"${MILLGRID_RSH%/*}/srun\"";
/// Variables that name a directory. They apply only on nodes where it can be written.
pub const DIRECTORIES: [&str; 2] = ["HOME", "TMPDIR"];
/// Bytes of the orders, which is more than any command and environment need.
const MAX_ORDER_BYTES: u64 = 64 << 20;

/// Names and values of environment variables.
pub type Variables = Vec<(OsString, OsString)>;

/// The orders for an `srun` that another one has launched.
#[derive(Debug, Serialize, Deserialize)]
pub struct RemoteStep {
    step: JobStep,
    /// The caller's working directory.
    directory: OsString,
}

impl RemoteStep {
    /// The orders as JSON. Files that all processes share are left to the caller, since the nodes may have no shared
    /// file system.
    pub fn write(step: &JobStep, environment: Variables) -> Result<String, Failure> {
        let own = |name: &String| {
            if streams::is_shared(name) {
                String::new()
            } else {
                name.clone()
            }
        };
        let output = own(&step.output);
        let error = own(&step.error);
        let input = own(&step.input);
        let step = JobStep {
            output,
            error,
            input,
            environment,
            ..step.clone()
        };
        let directory = env::current_dir().unwrap_or_default().into_os_string();
        Ok(serde_json::to_string(&Self { step, directory }).map_err(io::Error::from)?)
    }

    /// Reads orders, and takes over the caller's directory, umask and limits.
    pub fn accept(text: &str) -> Result<JobStep, Failure> {
        let Self {
            mut step,
            directory,
        } = serde_json::from_str(text).map_err(|error| {
            Failure::local(format!(
                "can't read the step from the calling srun: {error}"
            ))
            .hint("install the same release of Millgrid on all workers")
        })?;
        if let Err(error) = env::set_current_dir(&directory) {
            let directory = PathBuf::from(directory);
            tell!(
                "srun: can't enter {} on another node ({error}); using the task's directory",
                directory.display()
            );
        }
        let is_directory = |name: &OsString| DIRECTORIES.iter().any(|one| name == one);
        step.environment
            .retain(|(name, value)| !is_directory(name) || access(value, Access::WRITE_OK).is_ok());

        step.settings.limits.apply()?;
        Ok(step)
    }
}

/// This process's variables, without those of which each node has its own.
pub fn portable_variables() -> Variables {
    env::vars_os()
        .filter(|(name, value)| !belongs_to_node(name, value))
        .collect()
}

/// The launcher of the processes on the node at a position.
pub fn member(step: &JobStep, position: u32) -> Result<Member, Failure> {
    let command = on_node(
        step.layout.nodes[position as usize].rank,
        &format!("exec {SRUN} {FLAG}"),
    )?;
    let header = format!(
        "{position} {}\n",
        RemoteStep::write(step, portable_variables())?
    );
    Ok(Member::Launcher {
        command,
        header,
        first_rank: step.layout.ranks(position).next().unwrap_or_default(),
    })
}

/// Runs this node's processes of a step that another node has started.
pub fn serve() -> Result<u8, Failure> {
    let mut header = String::new();
    io::stdin()
        .lock()
        .take(MAX_ORDER_BYTES)
        .read_line(&mut header)?;
    let (position, orders) = header.split_once(' ').unwrap_or_default();
    let step = RemoteStep::accept(orders)?;
    let position = position
        .parse()
        .map_err(|_| Failure::local("the calling srun named no node"))?;
    processes::supervise(
        &step,
        step.layout.ranks(position).map(Member::Rank).collect(),
        true,
    )
}

/// A command that runs a shell script on the first node; `None` if this is the first node or the job's only one.
pub fn on_first_node(script: &str) -> Result<Option<Command>, Failure> {
    env::var("MILLGRID_NODE_RANK")
        .is_ok_and(|rank| rank != "0")
        .then(|| on_node(0, script))
        .transpose()
}

/// A node's host name, with and without its domain; empty if it can't be reached.
pub fn names_of(rank: u32) -> Vec<String> {
    let script = "read -r host < /proc/sys/kernel/hostname; echo $host ${host%%.*}";
    let output = on_node(rank, script)
        .ok()
        .and_then(|mut command| command.stdin(Stdio::null()).output().ok());
    let text = output.map(|output| output.stdout).unwrap_or_default();
    String::from_utf8_lossy(&text)
        .split_whitespace()
        .map(str::to_owned)
        .collect()
}

fn on_node(rank: u32, script: &str) -> Result<Command, Failure> {
    let agent = env::var_os("MILLGRID_RSH").ok_or_else(|| {
        Failure::local("can't reach the job's other nodes: MILLGRID_RSH is not set")
            .hint("keep the MILLGRID_ variables in the environment of srun")
    })?;
    let mut command = Command::new(agent);
    command.arg(format!("node-{rank}")).arg(script);
    Ok(command)
}
