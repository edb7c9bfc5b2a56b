//! Makes a process: a clone that shares memory until its program is loaded, as posix_spawn does it.
//!
//! posix_spawn itself won't do, because the new process must ask to die with the keeper (`PR_SET_PDEATHSIG`) and bear
//! its task's [`TaskTag`] before its program runs, and must say which step failed. The signal of the parent's death follows
//! the *thread* that made the process, so that thread must outlive it.
#![allow(unsafe_code)]

use std::{
    ffi::CStr,
    io,
    os::raw::{c_char, c_int, c_void},
    ptr,
};

use worker_core::End;

use crate::{
    fork_servers::CONTROL,
    start::{interpreter, prepare::Prepared},
    system::{descriptors, task_tag::TaskTag},
};

/// Bytes of the stack on which the new process prepares itself; it needs about 1 KiB.
const STACK_LEN: usize = 64 << 10;
/// The bytes of an unloadable program that are searched for a zero byte before it is run by `/bin/sh`.
const SNIFFED: usize = 128;
/// The most arguments of a script without an interpreter line.
const MAX_SCRIPT_ARGUMENTS: usize = 4096;

/// The stack that a child uses until exec; one per spawning thread, reused.
pub(crate) struct Stack {
    bottom: *mut c_void,
}

// SAFETY: the mapping belongs to whoever has the value.
unsafe impl Send for Stack {}

impl Stack {
    /// Maps a stack.
    pub fn new() -> io::Result<Stack> {
        let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_STACK;
        // SAFETY: a new private mapping, at an address of the system's choice.
        let bottom = unsafe {
            libc::mmap(
                ptr::null_mut(),
                STACK_LEN,
                libc::PROT_READ | libc::PROT_WRITE,
                flags,
                -1,
                0,
            )
        };
        if bottom == libc::MAP_FAILED {
            Err(io::Error::last_os_error())
        } else {
            Ok(Stack { bottom })
        }
    }

    /// The initial stack pointer of a child.
    pub fn top(&mut self) -> *mut c_void {
        // SAFETY: one past the end of the mapping.
        unsafe { self.bottom.byte_add(STACK_LEN) }
    }
}

impl Drop for Stack {
    fn drop(&mut self) {
        // SAFETY: mapped by `new` with this length, and no process uses it: a clone returns only after that.
        unsafe { libc::munmap(self.bottom, STACK_LEN) };
    }
}

/// The outcome of a clone: there is a process to reap in either case.
pub(crate) struct Spawned {
    pub pid: i32,
    /// The reason why the program could not be executed; the process has then exited.
    pub failure: Option<(End, String)>,
}

/// Makes a process and returns when its program is loaded, or could not be.
///
/// The process reads from `inlet` or `/dev/null`, writes standard output and standard error to `outlets`, and moves
/// itself into `cgroups`; `control` becomes its descriptor [`crate::fork_servers::CONTROL`]. Without a tag it becomes a
/// subreaper. Fails if no process was created. All signals must be blocked in the calling thread, which must outlive
/// the process.
pub(crate) fn spawn(
    prepared: &Prepared,
    inlet: Option<c_int>,
    outlets: [c_int; 2],
    tag: Option<TaskTag>,
    cgroups: &[c_int],
    control: Option<c_int>,
    stack: &mut Stack,
) -> io::Result<Spawned> {
    let parent = prepared.isolation.keeper();
    let files = descriptors::limit();
    let mut birth = ChildSetup {
        prepared,
        inlet,
        outlets,
        tag,
        cgroups,
        control,
        parent,
        files,
        failed: None,
    };
    // SAFETY: the new process runs `be_born` on a stack of its own, in our memory, while this thread waits: so
    // `birth` outlives its use. `be_born` makes only system calls and touches nothing but `birth` and
    // its stack. CLONE_SIGHAND is absent: what it does to signals is its own.
    let pid = unsafe {
        libc::clone(
            be_born,
            stack.top(),
            libc::CLONE_VM | libc::CLONE_VFORK | libc::SIGCHLD,
            ptr::from_mut(&mut birth).cast(),
        )
    };
    if pid < 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: written by the new process, behind the compiler's back, before this thread went on.
    let failed = unsafe { ptr::read_volatile(&birth.failed) };
    Ok(Spawned {
        pid,
        failure: failed.map(|(step, errno)| {
            let command = String::from_utf8_lossy(prepared.command());
            explain(&command, &prepared.directory.to_string_lossy(), step, errno)
        }),
    })
}

struct ChildSetup<'a> {
    prepared: &'a Prepared,
    inlet: Option<c_int>,
    outlets: [c_int; 2],
    tag: Option<TaskTag>,
    cgroups: &'a [c_int],
    control: Option<c_int>,
    parent: i32,
    files: Option<&'a libc::rlimit>,
    failed: Option<(SpawnStep, c_int)>,
}

/// The steps between clone and exec, for saying which one failed.
#[derive(Debug, Clone, Copy)]
pub(crate) enum SpawnStep {
    Group,
    Cgroup,
    Orphaned,
    Mark,
    Stdin,
    Stdout,
    Stderr,
    Control,
    Room,
    Directory,
    Signals,
    Program,
}

/// The child's entry point, in the keeper's memory. It execs or exits, and never returns.
extern "C" fn be_born(birth: *mut c_void) -> c_int {
    // SAFETY: `spawn` passes a pointer to its `ChildSetup` and waits until this process no longer uses it.
    unsafe {
        let birth = &mut *birth.cast::<ChildSetup<'_>>();
        let failed = prepare_and_run(birth);
        ptr::write_volatile(&mut birth.failed, Some(failed));
        libc::_exit(127)
    }
}

/// Returns only when a step failed.
///
/// # Safety
///
/// Runs in a process that shares its parent's memory: system calls only.
unsafe fn prepare_and_run(birth: &ChildSetup<'_>) -> (SpawnStep, c_int) {
    let prepared = birth.prepared;
    // SAFETY: system calls on valid, null-terminated strings; the signal set is initialised by sigemptyset.
    unsafe {
        let leads = match prepared.has_terminal {
            true => libc::setsid() >= 0 && libc::ioctl(birth.outlets[0], libc::TIOCSCTTY, 0) == 0,
            false => libc::setpgid(0, 0) == 0,
        };
        if !leads {
            return (SpawnStep::Group, errno());
        }
        if !bind_to(birth.parent) {
            return (SpawnStep::Orphaned, errno());
        }
        let tagged = match birth.tag {
            Some(tag) => tag.put_on(0),
            None => libc::prctl(libc::PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0) == 0,
        };
        if !tagged {
            return (SpawnStep::Mark, errno());
        }
        if birth
            .cgroups
            .iter()
            .any(|file| libc::write(*file, b"0".as_ptr().cast(), 1) != 1)
        {
            return (SpawnStep::Cgroup, errno());
        }
        if let Some(inlet) = birth.inlet
            && libc::dup2(inlet, libc::STDIN_FILENO) < 0
        {
            return (SpawnStep::Stdin, errno());
        }
        if libc::dup2(birth.outlets[0], libc::STDOUT_FILENO) < 0 {
            return (SpawnStep::Stdout, errno());
        }
        if libc::dup2(birth.outlets[1], libc::STDERR_FILENO) < 0 {
            return (SpawnStep::Stderr, errno());
        }
        if let Some(control) = birth.control
            && !hand_down(control, CONTROL)
        {
            return (SpawnStep::Control, errno());
        }
        // Privileges are dropped after the steps that need them, and before any path from the task is touched.
        if !prepared.isolation.enter(prepared.alias.as_ref()) {
            return (SpawnStep::Room, errno());
        }
        // Changing the user clears the parent-death signal.
        if !bind_to(birth.parent) {
            return (SpawnStep::Orphaned, errno());
        }
        // Closing descriptors at exec is too late: a directory or a program below `/proc/self/fd` would reach the keeper's
        // open folders, those of other sandboxes among them. Every kernel that can build a sandbox has this call.
        let last_own = if birth.control.is_some() {
            CONTROL
        } else {
            libc::STDERR_FILENO
        };
        libc::syscall(libc::SYS_close_range, last_own + 1, libc::c_uint::MAX, 0);
        if libc::chdir(prepared.directory.as_ptr()) != 0 {
            return (SpawnStep::Directory, errno());
        }
        // Handled signals become default by themselves at exec, and the keeper ignores none.
        let mut none = std::mem::MaybeUninit::uninit();
        libc::sigemptyset(none.as_mut_ptr());
        if libc::sigprocmask(libc::SIG_SETMASK, none.as_ptr(), ptr::null_mut()) != 0 {
            return (SpawnStep::Signals, errno());
        }
        if let Some(files) = birth.files {
            // The child shares memory with the keeper, but not limits. A failure only leaves the limit higher.
            libc::setrlimit(libc::RLIMIT_NOFILE, files);
        }
        (SpawnStep::Program, execute(prepared))
    }
}

/// Sets the parent-death signal; false if that fails or the parent has died already.
unsafe fn bind_to(parent: c_int) -> bool {
    // SAFETY: plain numbers.
    unsafe { libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL) == 0 && libc::getppid() == parent }
}

/// Gives the program a descriptor under this number.
unsafe fn hand_down(file: c_int, number: c_int) -> bool {
    // SAFETY: plain numbers. A copy is not closed when the program is loaded; the descriptor itself would be.
    unsafe {
        if file == number {
            libc::fcntl(file, libc::F_SETFD, 0) == 0
        } else {
            libc::dup2(file, number) >= 0
        }
    }
}

/// Executes the first candidate that loads, as execvp does. Returns the error number if none does.
unsafe fn execute(prepared: &Prepared) -> c_int {
    let arguments = prepared.arguments.pointers();
    let environment = prepared.environment.pointers();
    let is_path = prepared.command().contains(&b'/');
    let mut forbidden = false;
    for program in &prepared.programs {
        // SAFETY: null-terminated arrays of null-terminated strings.
        unsafe { libc::execve(program.as_ptr(), arguments.as_ptr(), environment.as_ptr()) };
        match errno() {
            // A folder of the PATH that the task's user can't search holds no program, as in a shell.
            // SAFETY: a null-terminated path.
            libc::EACCES => {
                forbidden |= is_path || unsafe { libc::access(program.as_ptr(), libc::F_OK) } == 0
            }
            libc::ENOENT | libc::ENOTDIR | libc::ESTALE | libc::ENODEV | libc::ETIMEDOUT => {}
            // SAFETY: as this function.
            libc::ENOEXEC => return unsafe { execute_by_shell(program, arguments, environment) },
            other => return other,
        }
    }
    if forbidden {
        libc::EACCES
    } else {
        libc::ENOENT
    }
}

/// An executable text without an interpreter line is a script of `/bin/sh`; anything else is not executable.
unsafe fn execute_by_shell(
    program: &CStr,
    arguments: &[*const c_char],
    environment: &[*const c_char],
) -> c_int {
    let mut start = [0u8; SNIFFED];
    // SAFETY: a valid path, and a buffer of the length given.
    let length = unsafe {
        let file = libc::open(program.as_ptr(), libc::O_RDONLY | libc::O_CLOEXEC);
        libc::read(file, start.as_mut_ptr().cast(), SNIFFED)
    };
    // Not readable but executable: the shell will say so. A zero byte within the first line: no text.
    let start = &start[..usize::try_from(length).unwrap_or(0)];
    let line = start
        .iter()
        .position(|byte| *byte == b'\n')
        .unwrap_or(start.len());
    if start[..line].contains(&0) || arguments.len() > MAX_SCRIPT_ARGUMENTS {
        return libc::ENOEXEC;
    }
    // `arguments` ends in null and begins with the name that the script's own path replaces.
    let mut shell = [ptr::null::<c_char>(); MAX_SCRIPT_ARGUMENTS + 2];
    shell[0] = c"/bin/sh".as_ptr();
    shell[1] = program.as_ptr();
    let rest = &arguments[1..];
    shell[2..2 + rest.len()].copy_from_slice(rest);
    // SAFETY: `shell` is null-terminated, since `rest` is.
    unsafe { libc::execve(shell[0], shell.as_ptr(), environment.as_ptr()) };
    errno()
}

fn errno() -> c_int {
    // SAFETY: the thread's own errno; a process in the making shares that of the thread that waits for it.
    unsafe { *libc::__errno_location() }
}

/// Turns a failed step into the end and the message that the agent gets.
pub(crate) fn explain(
    command: &str,
    directory: &str,
    step: SpawnStep,
    errno: c_int,
) -> (End, String) {
    let reason = io::Error::from_raw_os_error(errno);
    let of_machine = matches!(
        errno,
        libc::ENOMEM | libc::EAGAIN | libc::EMFILE | libc::ENFILE | libc::EIO
    );
    match step {
        SpawnStep::Program if of_machine => (
            End::NotStarted,
            format!("cannot load `{command}`: {reason}"),
        ),
        SpawnStep::Program
            if matches!(
                errno,
                libc::ENOENT | libc::ENOTDIR | libc::ELOOP | libc::ENAMETOOLONG
            ) =>
        {
            let missing = interpreter::missing(command, directory);
            (
                End::CommandNotFound,
                missing.unwrap_or_else(|| format!("`{command}` was not found")),
            )
        }
        SpawnStep::Program => (
            End::CommandNotExecutable,
            format!("`{command}` cannot be executed: {reason}"),
        ),
        SpawnStep::Directory if !of_machine => (
            End::CommandNotExecutable,
            format!("cannot change to directory `{directory}`: {reason}"),
        ),
        step => (
            End::NotStarted,
            format!("cannot prepare the process ({step:?}): {reason}"),
        ),
    }
}
