//! Pseudoterminals, by ioctl_tty(2).

#![allow(unsafe_code)]

use std::{
    io,
    os::fd::{AsRawFd, FromRawFd, OwnedFd},
};

use rustix::fs::{Mode, OFlags};

use crate::{
    isolation::{confinement::Confinement, sandbox::checked},
    protocol::Window,
    table::terminals::Pty,
};

/// Makes a terminal for a confined process. A sandbox has terminals of its own, and programs look theirs up by name.
pub(crate) fn open_in(confinement: &Confinement, window: Window) -> io::Result<Pty> {
    match &confinement.sandbox {
        Some(sandbox) => sandbox.run(move |_| open(window)),
        None => open(window),
    }
}

/// Makes a terminal in the calling thread's `/dev`.
fn open(window: Window) -> io::Result<Pty> {
    let flags = OFlags::RDWR | OFlags::NOCTTY | OFlags::CLOEXEC;
    let master = rustix::fs::open("/dev/ptmx", flags, Mode::empty())?;
    resize(&master, window)?;
    // SAFETY: an open descriptor and plain numbers; the result is a new descriptor.
    let slave = unsafe {
        checked(libc::unlockpt(master.as_raw_fd()))?;
        OwnedFd::from_raw_fd(checked(libc::ioctl(
            master.as_raw_fd(),
            libc::TIOCGPTPEER,
            flags.bits(),
        ))?)
    };
    Ok(Pty { master, slave })
}

/// Sets the size of a terminal; the kernel tells its programs.
pub fn resize(master: &OwnedFd, window: Window) -> io::Result<()> {
    let [ws_row, ws_col] =
        [window.rows, window.columns].map(|count| u16::try_from(count).unwrap_or(u16::MAX));
    let size = libc::winsize {
        ws_row,
        ws_col,
        ws_xpixel: 0,
        ws_ypixel: 0,
    };
    // SAFETY: an open descriptor, and the structure that this request reads.
    checked(unsafe { libc::ioctl(master.as_raw_fd(), libc::TIOCSWINSZ, &size) }).map(drop)
}
