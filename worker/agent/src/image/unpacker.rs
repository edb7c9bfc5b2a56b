//! The process `millgrid-worker unpack`, which decompresses and parses one layer as the task's user.
//!
//! *Invariant*: the process is sealed before it reads a byte. An archive that takes it over decides what its own layer holds,
//! and reaches nothing else.

use std::{
    fs::File,
    io::{self, BufReader, BufWriter, Read, Write},
    os::{
        fd::{AsFd, OwnedFd},
        unix::{net::UnixStream, process::CommandExt},
    },
    path::Path,
    process::{Command, Stdio},
    time::Duration,
};

use bytes::Bytes;
use prost::Message;

use super::{
    Failure, archive,
    layer::{self, Change},
    store::Draft,
};
use crate::files;

pub const FAULTY: Failure = Failure::Invalid { why: "the unpacker of a layer has sent an invalid entry" };
const MAX_FRAME_BYTES: u32 = 1 << 20;
/// An unpacker that sends nothing for so long is killed: other pulls wait for its turn.
const SILENCE: Duration = Duration::from_secs(120);

/// A message of the unpacker. Each change has a frame, and that of a file is followed by at least one with content. An empty
/// frame in place of a change ends the layer.
#[derive(Message)]
pub struct Frame {
    #[prost(message, optional, tag = "1")]
    pub change: Option<Change>,
    /// The bytes of the whole file.
    #[prost(uint64, tag = "2")]
    pub size: u64,
    #[prost(bool, tag = "3")]
    pub is_executable: bool,
    #[prost(uint32, tag = "4")]
    pub modified_seconds: u32,
    #[prost(bytes = "bytes", tag = "5")]
    pub content: Bytes,
    /// Why the archive is refused; any frame may say that.
    #[prost(string, tag = "6")]
    pub refusal: String,
}

/// Has an archive of `size` bytes unpacked by a process of this user; 0 is the worker's own.
pub fn unpack(archive: &Path, size: u64, user: u32, draft: &mut Draft) -> Result<(), Failure> {
    let (ours, theirs) = UnixStream::pair()?;
    ours.set_read_timeout(Some(SILENCE))?;
    // The link leads to this very program even after an upgrade has replaced its file.
    let mut child = Command::new("/proc/self/exe")
        .arg0("millgrid-worker")
        .args(["unpack", &user.to_string(), &size.to_string()])
        .env_clear()
        .stdin(files::open(archive)?)
        .stdout(OwnedFd::from(theirs))
        .stderr(Stdio::null())
        .spawn()?;
    let stored = layer::store(BufReader::new(ours), draft);
    let _ = child.kill();
    let ended = child.wait()?;
    stored.inspect_err(|failure| tracing::info!(unpacker = %ended, "a layer is not unpacked: {failure}"))
}

/// The unpacker itself: the archive is its standard input, and frames are its standard output.
pub fn serve(user: u32, size: u64) -> io::Result<()> {
    // The standard library's own handle would flush at each line feed.
    let frames = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    worker_keeper::seal(user)?;
    archive::parse(io::stdin().lock(), size, &mut BufWriter::new(frames))
}

impl Frame {
    pub fn write(&self, frames: &mut impl Write) -> io::Result<()> {
        let encoded = self.encode_to_vec();
        frames.write_all(&(encoded.len() as u32).to_le_bytes())?;
        frames.write_all(&encoded)
    }

    /// The next frame. A refusal is a failure, and so is the end of the stream.
    pub fn read(frames: &mut impl Read) -> Result<Self, Failure> {
        let stopped = |error: io::Error| io::Error::other(format!("the unpacker of a layer has stopped: {error}"));
        let mut length = [0; 4];
        frames.read_exact(&mut length).map_err(stopped)?;
        let length = u32::from_le_bytes(length);
        if length > MAX_FRAME_BYTES {
            return Err(FAULTY);
        }
        let mut encoded = vec![0_u8; length as usize];
        frames.read_exact(&mut encoded).map_err(stopped)?;
        let frame = Self::decode(Bytes::from(encoded)).map_err(|_| FAULTY)?;
        if frame.refusal.is_empty() { Ok(frame) } else { Err(Failure::Refused { why: frame.refusal }) }
    }
}
