//! The submitter's environment, which a batch job of Slurm has too: as a script for `sh`, that sets it on the worker.

use std::{
    collections::BTreeMap,
    env,
    ffi::{OsStr, OsString},
    os::unix::ffi::OsStrExt,
};

use cli_base::grammar::Malformed;
use proto::secrets::is_variable;
use serde::{Deserialize, Serialize};

use super::{
    limits::UMASK,
    threads::{self, DEFAULT_THREADS, THREADS},
};

/// The variables that are passed to the job: the value of `--export`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Export {
    all: bool,
    /// Variables by name; one without a value takes the submitter's.
    named: Vec<(String, Option<String>)>,
}

impl Export {
    /// Whether the submitter's whole environment is passed on.
    pub fn is_all(&self) -> bool {
        self.all
    }

    /// `ALL`, `NONE`, `ALL,A=1,B`, `A,B`.
    pub fn parse(text: &str) -> Result<Self, Malformed> {
        let mut export = Self {
            all: false,
            named: Vec::new(),
        };
        // As in Slurm, quotes protect commas and stay in the value.
        let mut quote = None;
        let mut previous = ',';
        let separates = |letter: char| {
            match quote {
                None if previous == '=' && matches!(letter, '"' | '\'') => quote = Some(letter),
                Some(open) if letter == open => quote = None,
                _ => {}
            }
            previous = letter;
            letter == ',' && quote.is_none()
        };
        for part in text.split(separates).filter(|part| !part.is_empty()) {
            let (name, value) = part
                .split_once('=')
                .map_or((part, None), |(name, value)| (name, Some(value)));
            match part.to_ascii_uppercase().as_str() {
                "ALL" => export.all = true,
                "NONE" | "NIL" => {}
                _ if is_variable(name) => export
                    .named
                    .push((name.to_owned(), value.map(str::to_owned))),
                _ => {
                    return Err(Malformed::new(format!(
                        "`{part}` is no variable; write `ALL,NAME=VALUE,NAME`"
                    )));
                }
            }
        }
        Ok(export)
    }

    /// Turns the environment of `srun` into that of a step. With `ALL`, Slurm lets a variable that is set keep its value.
    pub fn apply(
        &self,
        variables: &mut BTreeMap<OsString, OsString>,
        is_kept: impl Fn(&OsString) -> bool,
    ) {
        let is_named = |name: &OsStr| {
            self.named
                .iter()
                .any(|(one, value)| name == one.as_str() && value.is_none())
        };
        variables.retain(|name, value| {
            let is_needed =
                name == "PATH" || name == "TMPDIR" || stays(name) || belongs_to_node(name, value);
            self.all || is_needed || is_kept(name) || is_named(name) || belongs_to_job(name, value)
        });
        for (name, value) in &self.named {
            if let Some(value) = value
                && !(self.all && variables.contains_key(OsStr::new(name)))
            {
                variables.insert(name.into(), value.into());
            }
        }
    }
}

impl Default for Export {
    fn default() -> Self {
        Self {
            all: true,
            named: Vec::new(),
        }
    }
}

/// The variables that choose GPUs. The worker sets them for a job that has GPUs.
const GPU_VARIABLES: [&str; 2] = ["CUDA_VISIBLE_DEVICES", "CUDA_DEVICE_ORDER"];

/// Whether this process is part of a job that has GPUs.
pub fn has_gpus() -> bool {
    env::var_os("MILLGRID_GPUS").is_some_and(|count| count != "0")
}

/// Whether a variable is left out of `ALL`: the shell's own, Slurm's, Millgrid's identity and endpoints, and the numbers
/// of the submitter's GPUs, which [`gpu_lines`] passes on.
fn stays(name: &OsStr) -> bool {
    let name = name.as_bytes();
    let theirs = |prefix: &&[u8]| name.starts_with(prefix);
    matches!(name, b"_" | b"SHLVL" | b"PWD" | b"OLDPWD")
        || GPU_VARIABLES.iter().any(|one| name == one.as_bytes())
        || [b"SLURM".as_slice(), b"SBATCH_", b"MILLGRID_"]
            .iter()
            .any(theirs)
}

/// The variables by which the worker tells each node of a multi-node job its own rank.
const NODE_VARIABLES: [&str; 7] = [
    "RANK",
    "NODE_RANK",
    "PET_NODE_RANK",
    "USER",
    "LOGNAME",
    "SLURM_TASK_PID",
    "PWD",
];
/// The variables, and prefixes of variables, by which the worker describes a multi-node job to PyTorch and MPI.
const JOB_VARIABLES: [&str; 8] = [
    "WORLD_SIZE",
    "LOCAL_RANK",
    "MASTER_ADDR",
    "MASTER_PORT",
    "PET_",
    "OMPI_MCA_",
    "PRTE_MCA_",
    "HYDRA_",
];

/// Whether a variable of this process would be wrong on another node of its job.
pub fn belongs_to_node(name: &OsStr, value: &OsStr) -> bool {
    let is_interface = name.as_bytes().ends_with(b"_SOCKET_IFNAME");
    name.as_bytes().starts_with(b"MILLGRID_")
        || NODE_VARIABLES.iter().any(|one| name == *one)
        || (name == "CUDA_VISIBLE_DEVICES" && has_gpus())
        || (is_interface && env::var_os("MILLGRID_INTERFACE").is_some_and(|own| own == value))
}

/// Whether a variable describes the multi-node job that this process is part of, and so would mislead a new job.
fn belongs_to_job(name: &OsStr, value: &OsStr) -> bool {
    let is_meant = |one: &&str| {
        name == *one || (one.ends_with('_') && name.as_bytes().starts_with(one.as_bytes()))
    };
    env::var_os("MILLGRID_NODES").is_some()
        && (belongs_to_node(name, value) || JOB_VARIABLES.iter().any(is_meant))
}

/// The script. It ends with a function, `slurm_start`, which becomes the program that it is given.
pub fn script(export: &Export) -> Vec<u8> {
    // Equal environments are stored once, whatever order they had.
    let mut variables = BTreeMap::new();
    let mut lines = Vec::new();
    if export.all {
        lines.extend(gpu_lines());
        variables.extend(env::vars_os().filter(|(name, value)| is_inherited(name, value)));
    }

    for (name, value) in &export.named {
        let value = value
            .clone()
            .map(OsString::from)
            .or_else(|| env::var_os(name));
        variables.extend(value.map(|value| (OsString::from(name), value)));
    }

    if variables.contains_key(OsStr::new(THREADS)) {
        variables.insert(DEFAULT_THREADS.into(), OsString::new());
    }
    lines.extend(write(&Vec::from_iter(variables)));
    lines
}

/// The lines that give the submitter's [`GPU_VARIABLES`] to a job without GPUs. The script decides, because a job's GPUs
/// aren't settled when it is written.
fn gpu_lines() -> Vec<u8> {
    let mut lines = Vec::new();
    for name in GPU_VARIABLES {
        if let Some(value) = env::var_os(name) {
            lines.extend(br#"[ "${MILLGRID_GPUS:-0}" != 0 ] || "#);
            lines.extend(export_line(name, value.as_bytes()));
        }
    }
    lines
}

/// The script's lines for the submitter's settings of Slurm's commands, such as `SBATCH_ACCOUNT` and `SLURM_MPI_TYPE`.
/// They never replace the variables that describe the job.
pub fn settings_script() -> Vec<u8> {
    // Within a job, the `SLURM_` variables describe that job, and would mislead the new one.
    let is_in_job = env::var_os("SLURM_JOB_ID").is_some();
    let is_setting = |name: &str| {
        name.starts_with("SBATCH_") || (name.starts_with("SLURM_") && name != UMASK && !is_in_job)
    };

    let mut lines = Vec::new();
    for (name, value) in BTreeMap::from_iter(env::vars_os()) {
        if let Some(name) = name
            .to_str()
            .filter(|name| is_variable(name) && is_setting(name))
        {
            lines.extend(format!("[ -n \"${name}\" ] || ").into_bytes());
            lines.extend(export_line(name, value.as_bytes()));
        }
    }
    lines
}

/// Whether `--export=ALL` passes one of the submitter's variables to a job.
fn is_inherited(name: &OsStr, value: &OsStr) -> bool {
    let counts_own_cpus = name == THREADS && threads::unchanged().is_some();
    !stays(name) && !belongs_to_job(name, value) && !counts_own_cpus
}

fn write(variables: &[(OsString, OsString)]) -> Vec<u8> {
    let mut lines = Vec::new();
    let mut env_arguments = Vec::new();
    for (name, value) in variables {
        match name.to_str().filter(|name| is_variable(name)) {
            Some(name) => lines.extend(export_line(name, value.as_bytes())),
            // Functions of bash, for example: `sh` can't export them, `env` can.
            None => {
                env_arguments.push(b' ');
                env_arguments.extend(quoted(&[name.as_bytes(), b"=", value.as_bytes()].concat()));
            }
        }
    }

    lines.extend(b"slurm_start() { exec");
    if !env_arguments.is_empty() {
        lines.extend(b" env");
        lines.extend(env_arguments);
    }
    lines.extend(b" \"$@\"; }\n");
    lines
}

/// The line of `sh` that exports a variable.
fn export_line(name: &str, value: &[u8]) -> Vec<u8> {
    let value = quoted(value);
    let required_tests: &[&str] = match name {
        // If the submitter's directory doesn't exist on the worker, the worker's value is kept.
        "HOME" => &["-d"],
        // Slurm too replaces a `TMPDIR` that the job can't write to.
        "TMPDIR" => &["-d", "-w"],
        _ => &[],
    };

    let mut line = Vec::new();
    for test in required_tests {
        line.extend(format!("[ ! {test} ").into_bytes());
        line.extend(&value);
        line.extend(b" ] || ");
    }

    line.extend(format!("export {name}=").into_bytes());
    line.extend(value);
    if name == "PATH" {
        // The worker's `PATH` is appended to the submitter's.
        line.extend(b"\"${PATH:+:$PATH}\"");
    }
    line.push(b'\n');
    line
}

/// Quotes a word for `sh`. Only zero bytes can't be quoted, and an environment has none.
fn quoted(value: &[u8]) -> Vec<u8> {
    shlex::bytes::try_quote(value)
        .map(std::borrow::Cow::into_owned)
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn what_is_exported_can_be_chosen() {
        let export = |text| Export::parse(text).map(|export| (export.all, export.named.len()));
        assert_eq!(export("ALL"), Ok((true, 0)));
        assert_eq!(export("NONE"), Ok((false, 0)));
        assert_eq!(export("ALL,A=1,B"), Ok((true, 2)));
        assert_eq!(export("A="), Ok((false, 1)));
        assert!(export("A B").is_err());
    }

    #[test]
    fn a_shell_sets_every_variable_as_it_was() {
        let set = |name: &str, value: &str| (OsString::from(name), OsString::from(value));
        let function = "() {  echo \"it's\"\n}";
        let variables = [
            set("A", "it's \"$HOME\" `id` \\ {index}\nsecond line"),
            set("BASH_FUNC_greet%%", function),
            set("HOME", "/no/such/home"),
            set("PATH", "/mine"),
            // Not even root may write to this directory.
            set("TMPDIR", "/proc/sys"),
        ];
        let folder = tempfile::tempdir().unwrap();
        let script = folder.path().join("environment");
        std::fs::write(&script, write(&variables)).unwrap();
        let mut shell = Command::new("/bin/sh");
        shell
            .arg("-c")
            .arg(". \"$0\"; slurm_start /usr/bin/env -0")
            .arg(&script);
        let output = shell
            .env_clear()
            .env("PATH", "/usr/bin:/bin")
            .env("HOME", "/worker")
            .output()
            .unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        let found = |name: &str| {
            text.split('\0')
                .find_map(|line| line.strip_prefix(name)?.strip_prefix('='))
        };
        assert_eq!(found("A"), variables[0].1.to_str());
        assert_eq!(found("BASH_FUNC_greet%%"), Some(function));
        assert_eq!(found("TMPDIR"), None);
        assert_eq!(
            (found("HOME"), found("PATH")),
            (Some("/worker"), Some("/mine:/usr/bin:/bin"))
        );
    }
}
