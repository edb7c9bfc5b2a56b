//! The standard streams of a step's processes.

use std::{
    fs::{File, OpenOptions},
    io::{self, BufRead, BufReader, Read, Write},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::mpsc::{SyncSender, sync_channel},
    thread::{self, JoinHandle},
};

use bytes::Bytes;
use cli_base::failure::Failure;

use super::JobStep;
use crate::slurm::pattern::{self, Piece};

/// The size of a piece of input, and of a line of output that has no end yet.
const PIECE_BYTES: usize = 64 << 10;
/// The pieces of input by which a process may lag behind before the others wait for it.
const PIECES_AHEAD: usize = 1024;

/// Whether a pattern names the same file for all processes.
pub fn is_shared(name: &str) -> bool {
    !mentions(name, "tnN")
}

fn mentions(name: &str, letters: &str) -> bool {
    pattern::pieces(name)
        .iter()
        .any(|piece| matches!(piece, Piece::Value(letter, _) if letters.contains(*letter)))
}

/// File names are relative to the directory in which the process starts.
fn path(step: &JobStep, name: &str, rank: u32) -> PathBuf {
    Path::new(step.directory.as_deref().unwrap_or_default()).join(step.file(name, rank))
}

/// The file that a process reads.
pub fn input(step: &JobStep, rank: u32) -> Result<File, Failure> {
    let path = path(step, &step.input, rank);
    File::open(&path).map_err(|error| Failure::file("read", &path, &error))
}

/// Connects a command's output and errors to the files that `names` give for a rank, or else to this process's. With a
/// prefix, they are copied line by line; the returned threads do that.
pub fn redirect(
    command: &mut Command,
    step: &JobStep,
    rank: u32,
    names: [&str; 2],
    prefix: Option<&str>,
) -> Result<Vec<JoinHandle<()>>, Failure> {
    let mut copies = Vec::new();
    let mut connect = |name: &str, own: Box<dyn Write + Send>| {
        let file = if name.is_empty() {
            None
        } else {
            Some(create(step, name, rank)?)
        };
        let Some(prefix) = prefix.map(str::to_owned) else {
            return Ok(file.map_or_else(Stdio::inherit, Stdio::from));
        };
        let (reader, writer) = io::pipe()?;
        let to = file.map_or(own, |file| Box::new(file));
        copies.push(thread::spawn(move || copy(reader, &prefix, to)));
        Ok::<_, Failure>(Stdio::from(writer))
    };
    command
        .stdout(connect(names[0], Box::new(io::stdout()))?)
        .stderr(connect(names[1], Box::new(io::stderr()))?);
    Ok(copies)
}

/// Processes that share a file append to it, and only the first of them empties it.
fn create(step: &JobStep, name: &str, rank: u32) -> Result<File, Failure> {
    let is_first =
        rank == 0 || mentions(name, "t") || (!is_shared(name) && step.layout.locate(rank).1 == 0);
    let path = path(step, name, rank);
    let mut options = OpenOptions::new();
    options
        .create(true)
        .write(true)
        .custom_flags(libc::O_APPEND)
        .truncate(is_first && !step.append);
    options
        .open(&path)
        .map_err(|error| Failure::file("write", &path, &error))
}

/// Copies whole lines, each with a prefix.
fn copy(from: impl Read, prefix: &str, mut to: impl Write) {
    let mut from = BufReader::new(from);
    let mut line = prefix.as_bytes().to_vec();
    // A line without an end is passed on in pieces.
    while (&mut from)
        .take(PIECE_BYTES as u64)
        .read_until(b'\n', &mut line)
        .is_ok_and(|count| count > 0)
    {
        if to.write_all(&line).and_then(|()| to.flush()).is_err() {
            return;
        }
        line.truncate(prefix.len());
    }
}

/// Gives each of several commands a copy of one input.
#[derive(Default)]
pub struct Broadcast {
    readers: Vec<SyncSender<Bytes>>,
}

impl Broadcast {
    /// Adds a command, which reads `header` first.
    pub fn add(&mut self, command: &mut Command, header: String) -> Result<(), Failure> {
        let (reader, mut writer) = io::pipe()?;
        let (sender, pieces) = sync_channel(PIECES_AHEAD);
        let mut pieces = std::iter::once(Bytes::from(header)).chain(pieces);
        thread::spawn(move || pieces.try_for_each(|piece| writer.write_all(&piece)));
        command.stdin(reader);
        self.readers.push(sender);
        Ok(())
    }

    /// Copies in the background, until the input ends or nobody reads it.
    pub fn start(mut self, mut input: impl Read + Send + 'static) {
        thread::spawn(move || {
            let mut buffer = vec![0; PIECE_BYTES];
            while !self.readers.is_empty() {
                let piece = match input.read(&mut buffer) {
                    Ok(count @ 1..) => Bytes::copy_from_slice(&buffer[..count]),
                    Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                    _ => return,
                };
                self.readers
                    .retain(|reader| reader.send(piece.clone()).is_ok());
            }
        });
    }
}
