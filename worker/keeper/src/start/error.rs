//! The reasons why a task's program doesn't start, as its owner reads them.

use std::{fmt::Display, io, os::raw::c_int};

use worker_core::End;

use super::interpreter::ProgramHead;

/// The end of a task whose program never ran.
#[derive(Debug)]
pub(crate) struct StartError {
    /// `NotStarted` if the machine is at fault; otherwise the task's command is.
    pub end: End,
    pub detail: String,
}

/// The steps between clone and exec, for saying which one failed. Error messages print these names.
#[derive(Debug, Clone, Copy)]
pub(crate) enum SpawnStep {
    Group,
    Cgroup,
    Orphaned,
    /// Putting on the task's tag.
    Tag,
    Stdin,
    Stdout,
    Stderr,
    Control,
    /// Entering the task's isolation.
    Isolation,
    Directory,
    Signals,
    Program,
}

impl StartError {
    /// A failure for which the task is not to blame.
    pub fn not_started(detail: impl Into<String>) -> StartError {
        StartError {
            end: End::NotStarted,
            detail: detail.into(),
        }
    }

    pub fn not_found(detail: impl Into<String>) -> StartError {
        StartError {
            end: End::CommandNotFound,
            detail: detail.into(),
        }
    }

    pub fn not_executable(detail: impl Into<String>) -> StartError {
        StartError {
            end: End::CommandNotExecutable,
            detail: detail.into(),
        }
    }

    /// The system has refused a pipe or a process.
    pub fn cannot_make(what: &str, error: impl Display) -> StartError {
        Self::not_started(format!("cannot make a {what}: {error}"))
    }

    /// Explains a step that has failed with `errno` in a new process.
    pub fn of_step(
        command: &str,
        directory: &str,
        step: SpawnStep,
        errno: c_int,
        head: Option<&ProgramHead>,
    ) -> StartError {
        let reason = io::Error::from_raw_os_error(errno);
        let is_fault_of_machine = matches!(
            errno,
            libc::ENOMEM | libc::EAGAIN | libc::EMFILE | libc::ENFILE | libc::EIO
        );
        let is_missing = matches!(
            errno,
            libc::ENOENT | libc::ENOTDIR | libc::ELOOP | libc::ENAMETOOLONG
        );

        match step {
            SpawnStep::Program if is_fault_of_machine => {
                Self::not_started(format!("cannot load `{command}`: {reason}"))
            }
            SpawnStep::Program if is_missing => match head {
                Some(head) => Self::not_found(head.missing_interpreter(command)),
                None => Self::not_found(format!("`{command}` was not found")),
            },
            SpawnStep::Program => {
                Self::not_executable(format!("`{command}` cannot be executed: {reason}"))
            }
            SpawnStep::Directory if !is_fault_of_machine => Self::not_executable(format!(
                "cannot change to directory `{directory}`: {reason}"
            )),
            step => Self::not_started(format!("cannot prepare the process ({step:?}): {reason}")),
        }
    }
}
