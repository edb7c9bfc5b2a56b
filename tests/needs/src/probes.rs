//! The operation that is tried for each need. Privileged operations run in a child process, so the test's own is unchanged.

use std::{
    env, io,
    os::unix::{fs::PermissionsExt, process::CommandExt},
    path::Path,
    process::Command,
};

use crate::{Need, namespaces};

/// A user id in the range that tests give to tasks. A rootless container has no ids this high.
const TASK_USER: u32 = 2_000_999_000;

const ADD_LINKS: &str = "ip link add name switch type bridge
ip link add name left type veth peer name right";

const ATTACH_LOOP_DEVICE: &str = r#"device=$(/sbin/losetup --find --show --read-only /bin/sh)
/sbin/losetup --detach "$device""#;

/// Resolves a small package without the cache, which asks the index.
const ASK_INDEX: &str =
    "echo six | uv pip compile --quiet --no-cache --system-certs --no-python-downloads -";

/// Tries the operation. The error is a reason of one line.
pub fn run(need: Need) -> Result<(), String> {
    match need {
        Need::OtherUsers => succeeds(shell("true").uid(TASK_USER).gid(TASK_USER)),
        Need::Mounts => succeeds_after(namespaces::enter_mounts, "true"),
        Need::NetworkNamespaces => succeeds_after(namespaces::enter_network, ADD_LINKS),
        Need::Sandbox => {
            run(Need::OtherUsers)?;
            succeeds_after(namespaces::enter_sandbox, "true")
        }
        Need::LoopDevices => succeeds(&mut shell(ATTACH_LOOP_DEVICE)),
        Need::Fuse => {
            find_program("bindfs")?;
            succeeds_after(namespaces::enter_mounts, ": <> /dev/fuse")
        }
        Need::Program(name) => find_program(name),
        Need::Downloads => match env::var("MILLGRID_TEST_DOWNLOADS").as_deref() {
            Ok("1") => Ok(()),
            _ => Err("run `cargo xtask test`, or set MILLGRID_TEST_DOWNLOADS=1".to_owned()),
        },
        Need::PyPi => {
            run(Need::Downloads)?;
            succeeds(&mut shell(ASK_INDEX))
        }
    }
}

fn shell(script: &str) -> Command {
    let mut shell = Command::new("/bin/sh");
    shell.args(["-ec", script]).current_dir("/");
    shell
}

/// Runs a script in a process that first calls one of the functions of [`namespaces`].
#[allow(unsafe_code)]
fn succeeds_after(enter: fn() -> io::Result<()>, script: &str) -> Result<(), String> {
    let mut shell = shell(script);
    // SAFETY: those functions make only system calls, which is allowed between fork and exec.
    unsafe { shell.pre_exec(enter) };
    succeeds(&mut shell)
}

fn succeeds(command: &mut Command) -> Result<(), String> {
    let output = command.output().map_err(|error| error.to_string())?;
    if output.status.success() {
        return Ok(());
    }

    let stderr = String::from_utf8_lossy(&output.stderr);
    match stderr.lines().next() {
        Some(line) => Err(line.to_owned()),
        None => Err(output.status.to_string()),
    }
}

fn find_program(name: &str) -> Result<(), String> {
    let is_executable = |file: &Path| {
        file.metadata()
            .is_ok_and(|metadata| metadata.is_file() && metadata.permissions().mode() & 0o111 != 0)
    };

    // `join` drops the directory if the name is an absolute path.
    let path = env::var_os("PATH").unwrap_or_default();
    if env::split_paths(&path).any(|directory| is_executable(&directory.join(name))) {
        Ok(())
    } else {
        Err("it is not installed, or not on the PATH".to_owned())
    }
}
