//! Starting one process of the grid.

use std::{
    env,
    fs::{self, File, OpenOptions},
    io::Read,
    os::unix::process::CommandExt,
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus, Stdio},
};

use rustix::fs::Mode;

use super::{
    error::DevError,
    process::ProcessId,
    record::{Kind, Member, Record},
    settings::REGION,
    spot,
    state::State,
    tree,
};

/// The length of the log's tail that is shown when its process has exited.
const TAIL_BYTES: usize = 2_000;

/// A process that we started and may wait for.
pub struct ChildProcess {
    pub name: String,
    pub id: ProcessId,
    child: Child,
}

/// Starts a coordinator, a worker or the S3 endpoint, and writes it down. It is in a session of its own: neither
/// Ctrl-C nor the end of the terminal reaches it.
pub fn start(state: &State, record: &Record, member: &Member) -> Result<ChildProcess, DevError> {
    let name = &member.name;
    let mut command = match member.kind {
        Kind::Coordinator => with_config(beside("millgrid-coordinator")?, &state.config(name)),
        Kind::Worker if record.machines.contains(name) => {
            let mut command = Command::new("/bin/sh");
            let seconds = format!("{}.{:03}", record.boot_ms / 1_000, record.boot_ms % 1_000);
            command.args(["-c", "sleep \"$1\"; shift; exec \"$@\"", "sh", &seconds]);
            command
                .arg(beside("millgrid-worker")?)
                .arg("--config")
                .arg(state.config(name));
            // The real cards belong to the first permanent worker, so a pool's are pretended.
            command.env("CUDA_VISIBLE_DEVICES", "");
            command
        }
        Kind::Worker => with_config(beside("millgrid-worker")?, &state.config(name)),
        Kind::S3 => {
            let mut command = Command::new(this_program()?);
            let listen = format!("127.0.0.1:{}", record.ports.s3());
            command
                .args(["dev", "s3-server", "--listen", &listen, "--root"])
                .arg(state.s3());
            command
        }
        Kind::Keeper => return Err(DevError::Keeper(name.clone())),
    };
    if member.kind == Kind::Worker && tree::keeper(&state.disk(name)).is_none() {
        // Without its keeper the worker counts as a new machine, to which an old Spot notice doesn't apply.
        spot::withdraw(&state.disk(name))?;
    }
    let log = state.log(name);
    let output = OpenOptions::new()
        .create(true)
        .append(true)
        .open(&log)
        .map_err(DevError::file("write", &log))?;
    let copy = output.try_clone().map_err(DevError::file("write", &log))?;
    set_environment(&mut command, state, record)?;
    command
        .current_dir(state.path())
        .stdin(Stdio::null())
        .stdout(output)
        .stderr(copy);
    own_session(&mut command, record.sandbox);
    let child = command
        .spawn()
        .map_err(DevError::file("start", command.get_program()))?;
    // The child has not been reaped, so its pid can't have been reused even if it exited at once.
    let id =
        ProcessId::of(child.id() as i32).ok_or_else(|| ended(state, name, "at once".to_owned()))?;
    state.change_record(|record| {
        record.processes.insert(name.clone(), id.clone());
        record.stopped = false;
    })?;
    Ok(ChildProcess {
        name: name.clone(),
        id,
        child,
    })
}

impl ChildProcess {
    /// The exit status, if the process has exited.
    pub fn ended(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().ok().flatten()
    }

    /// Fails if the process has exited.
    pub fn check(&mut self, state: &State) -> Result<(), DevError> {
        match self.ended() {
            Some(status) => Err(ended(state, &self.name, status.to_string())),
            None => Ok(()),
        }
    }
}

/// The error of a process that ended by itself, with the end of its log.
fn ended(state: &State, name: &str, how: String) -> DevError {
    let log = state.log(name);
    let text = fs::read(&log).unwrap_or_default();
    let tail = String::from_utf8_lossy(&text[text.len().saturating_sub(TAIL_BYTES)..]);
    let lines: Vec<&str> = tail.lines().collect();
    let tail = lines[lines.len().saturating_sub(5)..].join("\n");
    DevError::Ended {
        name: name.to_owned(),
        how,
        log,
        tail,
    }
}

fn with_config(program: PathBuf, config: &Path) -> Command {
    let mut command = Command::new(program);
    command.arg("--config").arg(config);
    command
}

/// Sets the child's environment, without inherited variables that would override the configuration files.
fn set_environment(command: &mut Command, state: &State, record: &Record) -> Result<(), DevError> {
    for (name, _) in env::vars_os() {
        let text = name.to_string_lossy();
        let foreign = ["MILLGRID_COORDINATOR_", "MILLGRID_WORKER_", "AWS_"]
            .iter()
            .any(|prefix| text.starts_with(prefix));
        // `millgrid dev` doesn't write these keys. Tests of failures and limits set them, and users after a panic.
        let is_passed_on = [
            "MILLGRID_WORKER_OUTAGE_TIMEOUT",
            "MILLGRID_COORDINATOR_MEMORY_MIB",
            "MILLGRID_COORDINATOR_SKIP_PANICS_FROM",
        ]
        .contains(&&*text);
        if foreign && !is_passed_on && !text.starts_with("MILLGRID_COORDINATOR_ACCOUNTING") {
            command.env_remove(&name);
        }
    }
    let credentials = state.s3_credentials()?;
    command
        .env("AWS_ACCESS_KEY_ID", credentials.access_key)
        .env("AWS_SECRET_ACCESS_KEY", credentials.secret_key)
        .env("AWS_REGION", REGION)
        .env("AWS_ENDPOINT_URL_S3", record.s3_url())
        .env("AWS_EC2_METADATA_DISABLED", "true")
        .env("NO_PROXY", "127.0.0.1,localhost");
    if record.sandbox {
        command.env_remove("MILLGRID_DEV");
    } else {
        // This variable tells tasks that they share their submitter's file system.
        command.env("MILLGRID_DEV", "1");
    }
    Ok(())
}

/// Starts the child in a new session. With `is_private`, its umask denies all access to group and others.
#[allow(unsafe_code)]
fn own_session(command: &mut Command, is_private: bool) {
    // SAFETY: setsid and umask are async-signal-safe, and the closure touches nothing else.
    unsafe {
        command.pre_exec(move || {
            if is_private {
                rustix::process::umask(Mode::RWXG | Mode::RWXO);
            }
            rustix::process::setsid().map(drop).map_err(Into::into)
        });
    }
}

/// A program of ours in the folder of this one.
pub fn beside(name: &str) -> Result<PathBuf, DevError> {
    let path = this_program()?.with_file_name(name);
    if path.is_file() {
        Ok(path)
    } else {
        Err(DevError::NoBinary(path))
    }
}

/// The number of cards that a worker finds on this machine.
pub fn count_gpus() -> Result<u32, DevError> {
    let program = beside("millgrid-worker")?;
    let output = Command::new(&program)
        .arg("count-gpus")
        .output()
        .map_err(DevError::file("start", &program))?;

    // A worker of an earlier release doesn't know the command.
    let count = String::from_utf8_lossy(&output.stdout).trim().parse();
    Ok(count.unwrap_or(0))
}

fn this_program() -> Result<PathBuf, DevError> {
    env::current_exe().map_err(DevError::file("find", "the path of this program"))
}

/// Random bytes in hexadecimal.
pub fn random_hex(bytes: usize) -> Result<String, DevError> {
    let mut random = vec![0; bytes];
    let path = "/dev/urandom";
    File::open(path)
        .and_then(|mut file| file.read_exact(&mut random))
        .map_err(DevError::file("read", path))?;
    Ok(hex::encode(random))
}
