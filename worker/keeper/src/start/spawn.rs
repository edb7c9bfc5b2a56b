//! Makes a process: a clone that shares memory until its program is loaded, as posix_spawn does it.
//!
//! posix_spawn itself won't do, because the new process must ask to die with the keeper (`PR_SET_PDEATHSIG`) and bear
//! its task's [`TaskTag`] before its program runs, and must say which step failed. The signal of the parent's death follows
//! the *thread* that made the process, so that thread must outlive it.
#![allow(unsafe_code)]

use std::{
    ffi::CStr,
    io,
    os::{
        fd::RawFd,
        raw::{c_char, c_int, c_void},
    },
    ptr,
};

use libc::{STDERR_FILENO, STDIN_FILENO, STDOUT_FILENO};

use crate::{
    fork_servers::CONTROL,
    start::{
        error::{SpawnStep, StartError},
        interpreter::ProgramHead,
        prepare::Prepared,
        progress::SpawnProgress,
    },
    system::task_tag::TaskTag,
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

/// The keeper's descriptors that a new process gets.
#[derive(Clone, Copy)]
pub(crate) struct ChildFiles {
    /// `None`: the process reads from `/dev/null`.
    pub stdin: Option<RawFd>,
    pub stdout: RawFd,
    pub stderr: RawFd,
    /// A fork server's socket, which becomes its descriptor [`CONTROL`].
    pub control: Option<RawFd>,
}

/// The cgroups that a new process moves itself into.
pub(crate) struct ChildCgroups {
    pub member_lists: Vec<RawFd>,
    /// Whether the process sees them as the roots of their hierarchies, which is how its sandbox has mounted them.
    pub are_roots: bool,
}

/// The outcome of a clone: there is a process to reap in either case.
pub(crate) struct Spawned {
    pub pid: i32,
    /// The reason why the program could not be executed; the process has then exited.
    pub failure: Option<StartError>,
}

/// Makes a process and returns when its program is loaded, or could not be.
///
/// The process moves itself into `cgroups`. Without a tag it becomes a subreaper. Fails if no process was created. All
/// signals must be blocked in the calling thread, which must outlive the process.
pub(crate) fn spawn(
    prepared: &Prepared,
    files: ChildFiles,
    tag: Option<TaskTag>,
    cgroups: &ChildCgroups,
    progress: &SpawnProgress,
    stack: &mut Stack,
) -> io::Result<Spawned> {
    let mut setup = ChildSetup {
        prepared,
        files,
        tag,
        cgroups,
        parent: prepared.isolation.keeper(),
        failed: None,
        head: None,
    };

    // SAFETY: the new process runs `child_main` on a stack of its own, in our memory, while this thread waits: so
    // `setup` outlives its use. `child_main` makes only system calls and touches nothing but `setup` and
    // its stack. CLONE_SIGHAND is absent: what it does to signals is its own.
    let pid = unsafe {
        libc::clone(
            child_main,
            stack.top(),
            libc::CLONE_VM | libc::CLONE_VFORK | libc::CLONE_PARENT_SETTID | libc::SIGCHLD,
            ptr::from_mut(&mut setup).cast(),
            progress.child_pointer(),
        )
    };
    if pid < 0 {
        return Err(io::Error::last_os_error());
    }

    // SAFETY: written by the new process, behind the compiler's back, before this thread went on.
    let failed = unsafe { ptr::read_volatile(&setup.failed) };
    let failure = failed.map(|failed| explain(&setup, failed));
    Ok(Spawned { pid, failure })
}

/// Describes a failed step.
fn explain(setup: &ChildSetup<'_>, FailedStep { step, errno }: FailedStep) -> StartError {
    // SAFETY: written by the new process, like the failed step.
    let head = unsafe { ptr::read_volatile(&setup.head) };

    let prepared = setup.prepared;
    let command = String::from_utf8_lossy(prepared.command());
    let directory = prepared.directory.to_string_lossy();
    StartError::of_step(&command, &directory, step, errno, head.as_ref())
}

/// The arguments of a new process, and the place where it leaves its failure for the keeper.
struct ChildSetup<'a> {
    prepared: &'a Prepared,
    files: ChildFiles,
    tag: Option<TaskTag>,
    cgroups: &'a ChildCgroups,
    /// The keeper's process id, as the new process sees it.
    parent: i32,
    failed: Option<FailedStep>,
    /// The first bytes of a program that exists and could not be loaded.
    head: Option<ProgramHead>,
}

#[derive(Clone, Copy)]
struct FailedStep {
    step: SpawnStep,
    errno: c_int,
}

/// The child's entry point. It execs or exits, and never returns.
///
/// The child runs in the keeper's memory. This function and all that it calls must neither allocate nor take a lock.
extern "C" fn child_main(setup: *mut c_void) -> c_int {
    // SAFETY: `spawn` passes a pointer to its `ChildSetup` and waits until this process no longer uses it.
    unsafe {
        let setup = &mut *setup.cast::<ChildSetup<'_>>();
        let failed = match set_up(setup) {
            Ok(()) => {
                let errno = execute(setup.prepared);
                ptr::write_volatile(&mut setup.head, ProgramHead::read(setup.prepared));
                FailedStep {
                    step: SpawnStep::Program,
                    errno,
                }
            }
            Err(failed) => failed,
        };
        ptr::write_volatile(&mut setup.failed, Some(failed));
        libc::_exit(127)
    }
}

/// Gives the new process all that its program inherits. The order of the steps matters.
///
/// # Safety
///
/// Runs in a process that shares its parent's memory: system calls only. The same holds for the unsafe functions below.
unsafe fn set_up(setup: &ChildSetup<'_>) -> Result<(), FailedStep> {
    let prepared = setup.prepared;

    // SAFETY: the caller is such a process, and the directory is a null-terminated string.
    unsafe {
        check(SpawnStep::Group, lead_new_group(setup))?;
        check(SpawnStep::Orphaned, die_with(setup.parent))?;
        check(SpawnStep::Tag, tag_or_become_subreaper(setup.tag))?;
        check(SpawnStep::Cgroup, enter_cgroups(setup.cgroups))?;
        redirect(setup.files)?;

        // Privileges are dropped after the steps that need them, and before any path from the task is touched.
        let is_isolated = prepared.isolation.enter(prepared.alias.as_ref());
        check(SpawnStep::Isolation, is_isolated)?;
        // Changing the user clears the parent-death signal.
        check(SpawnStep::Orphaned, die_with(setup.parent))?;

        close_other_files(setup.files);
        let is_in_directory = libc::chdir(prepared.directory.as_ptr()) == 0;
        check(SpawnStep::Directory, is_in_directory)?;
        check(SpawnStep::Signals, unblock_signals())?;

        if let Some(limit) = &prepared.open_files_limit {
            // The child shares memory with the keeper, but not limits. A failure only leaves the limit higher.
            libc::setrlimit(libc::RLIMIT_NOFILE, limit);
        }
    }
    Ok(())
}

/// Fails with the present `errno` unless the step has succeeded.
fn check(step: SpawnStep, has_succeeded: bool) -> Result<(), FailedStep> {
    if has_succeeded {
        Ok(())
    } else {
        Err(FailedStep {
            step,
            errno: errno(),
        })
    }
}

/// Starts a process group, or with a terminal a session that the terminal controls.
unsafe fn lead_new_group(setup: &ChildSetup<'_>) -> bool {
    // SAFETY: plain numbers.
    unsafe {
        if setup.prepared.has_terminal {
            libc::setsid() >= 0 && libc::ioctl(setup.files.stdout, libc::TIOCSCTTY, 0) == 0
        } else {
            libc::setpgid(0, 0) == 0
        }
    }
}

/// Sets the parent-death signal; false if that fails or the parent has died already.
unsafe fn die_with(parent: c_int) -> bool {
    // SAFETY: plain numbers.
    unsafe { libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL) == 0 && libc::getppid() == parent }
}

unsafe fn tag_or_become_subreaper(tag: Option<TaskTag>) -> bool {
    match tag {
        Some(tag) => tag.put_on(0),
        // SAFETY: plain numbers.
        None => unsafe { libc::prctl(libc::PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0) == 0 },
    }
}

/// A process that writes `0` to the member list of a cgroup moves itself there.
unsafe fn enter_cgroups(cgroups: &ChildCgroups) -> bool {
    // SAFETY: a buffer of the length given.
    let enter = |file: &RawFd| unsafe { libc::write(*file, b"0".as_ptr().cast(), 1) == 1 };
    if !cgroups.member_lists.iter().all(enter) {
        return false;
    }

    // SAFETY: a plain number.
    !cgroups.are_roots || unsafe { libc::unshare(libc::CLONE_NEWCGROUP) == 0 }
}

/// Puts the files at the descriptor numbers where the program expects them.
unsafe fn redirect(files: ChildFiles) -> Result<(), FailedStep> {
    // SAFETY: plain numbers.
    unsafe {
        if let Some(stdin) = files.stdin {
            check(SpawnStep::Stdin, libc::dup2(stdin, STDIN_FILENO) >= 0)?;
        }
        check(
            SpawnStep::Stdout,
            libc::dup2(files.stdout, STDOUT_FILENO) >= 0,
        )?;
        check(
            SpawnStep::Stderr,
            libc::dup2(files.stderr, STDERR_FILENO) >= 0,
        )?;
        if let Some(control) = files.control {
            check(SpawnStep::Control, hand_down(control, CONTROL))?;
        }
    }
    Ok(())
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

/// Closes all descriptors above those that [`redirect`] has set.
///
/// Closing them at exec is too late: a directory or a program below `/proc/self/fd` would reach the keeper's open
/// folders, those of other sandboxes among them. Every kernel that can build a sandbox has this call.
unsafe fn close_other_files(files: ChildFiles) {
    let last_kept = if files.control.is_some() {
        CONTROL
    } else {
        STDERR_FILENO
    };
    // SAFETY: plain numbers. The child has a descriptor table of its own.
    unsafe { libc::syscall(libc::SYS_close_range, last_kept + 1, libc::c_uint::MAX, 0) };
}

/// Only the mask needs a reset: handled signals become default at exec, and the keeper ignores none.
unsafe fn unblock_signals() -> bool {
    let mut none = std::mem::MaybeUninit::uninit();
    // SAFETY: the set is initialised by sigemptyset.
    unsafe {
        libc::sigemptyset(none.as_mut_ptr());
        libc::sigprocmask(libc::SIG_SETMASK, none.as_ptr(), ptr::null_mut()) == 0
    }
}

/// Executes the first candidate that loads, as execvp does. Returns the error number if none does.
unsafe fn execute(prepared: &Prepared) -> c_int {
    let arguments = prepared.arguments.pointers();
    let environment = prepared.environment.pointers();
    let is_path = prepared.command().contains(&b'/');

    let mut failure = libc::ENOENT;
    for program in &prepared.programs {
        // SAFETY: null-terminated arrays of null-terminated strings.
        unsafe { libc::execve(program.as_ptr(), arguments.as_ptr(), environment.as_ptr()) };

        match errno() {
            // A folder of the PATH that the task's user can't search holds no program, as in a shell.
            libc::EACCES => {
                if is_path || exists(program) {
                    failure = libc::EACCES;
                }
            }
            libc::ENOENT | libc::ENOTDIR | libc::ESTALE | libc::ENODEV | libc::ETIMEDOUT => {}
            // SAFETY: as this function.
            libc::ENOEXEC => return unsafe { execute_by_shell(program, arguments, environment) },
            other => return other,
        }
    }
    failure
}

fn exists(path: &CStr) -> bool {
    // SAFETY: a null-terminated path.
    unsafe { libc::access(path.as_ptr(), libc::F_OK) == 0 }
}

/// An executable text without an interpreter line is a script of `/bin/sh`; anything else is not executable.
unsafe fn execute_by_shell(
    program: &CStr,
    arguments: &[*const c_char],
    environment: &[*const c_char],
) -> c_int {
    if is_binary(program) || arguments.len() > MAX_SCRIPT_ARGUMENTS {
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

/// Whether a file has a zero byte in its first line. An unreadable file counts as text, so that the shell reports it.
fn is_binary(program: &CStr) -> bool {
    let mut buffer = [0u8; SNIFFED];
    // SAFETY: a valid path, and a buffer of the length given. Exec or exit closes the file.
    let length = unsafe {
        let file = libc::open(program.as_ptr(), libc::O_RDONLY | libc::O_CLOEXEC);
        libc::read(file, buffer.as_mut_ptr().cast(), SNIFFED)
    };

    let start = &buffer[..usize::try_from(length).unwrap_or(0)];
    let mut first_line = start.iter().take_while(|byte| **byte != b'\n');
    first_line.any(|byte| *byte == 0)
}

fn errno() -> c_int {
    // SAFETY: the thread's own errno; a process in the making shares that of the thread that waits for it.
    unsafe { *libc::__errno_location() }
}
