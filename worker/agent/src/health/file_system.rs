//! Tells the errors of a broken file system from those that a task can cause.

use std::io;

use rustix::io::Errno;

/// The errors of a failed device, a corrupt file system, and a lost server of NFS, SMB, Lustre or FUSE.
const BREAKAGES: [Errno; 11] = [
    Errno::IO,
    Errno::NXIO,
    Errno::NODEV,
    Errno::UCLEAN,
    Errno::STALE,
    Errno::TIMEDOUT,
    Errno::HOSTDOWN,
    Errno::HOSTUNREACH,
    Errno::SHUTDOWN,
    Errno::NOTCONN,
    Errno::CONNABORTED,
];

/// What an error says about its file system, as the end of a sentence; `None` for a lack of space, rights or memory, a
/// missing file and the like.
pub(super) fn breakage(error: &io::Error) -> Option<String> {
    let number = Errno::from_io_error(error)?;
    if number == Errno::ROFS {
        return Some("is read-only".to_owned());
    }

    BREAKAGES
        .contains(&number)
        .then(|| format!("fails: {error}"))
}
