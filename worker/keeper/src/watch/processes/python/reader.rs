//! The process `millgrid-worker python-stacks`, which finds the stacks in the memory of one Python process.
//!
//! Its standard input is that memory. Its standard output is a socket, on which it gets the task's user and answers with text.
//!
//! *Invariant*: the process has the task's user and is sealed before it reads a byte of the task's.

use std::{
    fs::File,
    io::{self, Read, Write},
    os::fd::AsFd,
    panic,
};

use prost::Message;
use py_spy::{Config, PythonSpy, StackTrace, config::LockingStrategy};
use rustix::process::{Resource, Rlimit, setrlimit};

use super::text;
use crate::{
    isolation::{alias::Alias, sandbox::seal_for_reading, user::Isolation},
    protocol::TaskIsolation,
};

/// The command of `millgrid-worker` that must call [`print_stacks`].
pub const STACKS_COMMAND: &str = "python-stacks";

/// The process runs on while it is read, so a read may meet a frame that is being made or freed.
const MAX_TRIES: usize = 8;
/// Bounds the reader's heap, whatever sizes the task's memory names.
const MAX_HEAP_BYTES: u64 = 512 << 20;

/// Answers the keeper with the stacks of a process, or with the reason why there are none. Call it in a process of one thread.
pub fn print_stacks(pid: i32) -> io::Result<()> {
    let mut keeper = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    let mut order = Vec::new();
    keeper.read_to_end(&mut order)?;
    let isolation = TaskIsolation::decode(order.as_slice())?;

    let answer = match confine(pid, &isolation) {
        Ok(()) => describe(pid),
        Err(error) => text::no_stacks(format_args!("can't isolate their reader: {error}")),
    };
    keeper.write_all(answer.as_bytes())
}

#[allow(unsafe_code)]
fn confine(pid: i32, isolation: &TaskIsolation) -> io::Result<()> {
    let heap = Rlimit {
        current: Some(MAX_HEAP_BYTES),
        maximum: Some(MAX_HEAP_BYTES),
    };
    // This fails only if the limit is lower already.
    let _ = setrlimit(Resource::Data, heap);

    // The files of a process in an image are open to its user only from within its user namespace.
    let alias = isolation
        .alias
        .map(|alias| Alias::of_process(pid, alias))
        .transpose()?;
    // SAFETY: this process shares its memory with no other, and has one thread.
    if !unsafe { Isolation::of(Some(isolation)).enter(alias.as_ref()) } {
        return Err(io::Error::last_os_error());
    }

    seal_for_reading()
}

fn describe(pid: i32) -> String {
    let mut reason = String::new();

    for _ in 0..MAX_TRIES {
        reason = match panic::catch_unwind(|| read(pid)) {
            Ok(Ok(threads)) if threads.is_empty() => "Python is starting or ending".to_owned(),
            Ok(Ok(threads)) => return text::of_threads(&threads),
            Ok(Err(error)) => format!("can't read this Python: {error}"),
            Err(_) => "they changed while they were read; try again".to_owned(),
        };
    }
    text::no_stacks(reason)
}

fn read(pid: i32) -> io::Result<Vec<StackTrace>> {
    let config = Config {
        blocking: LockingStrategy::NonBlocking,
        // Shortening a path would look at the task's directories, which may hang.
        full_filenames: true,
        collect_thread_names: false,
        ..Config::default()
    };

    PythonSpy::new(pid, &config)
        .and_then(|mut spy| spy.get_stack_traces())
        .map_err(|error| io::Error::other(format!("{error:#}")))
}
