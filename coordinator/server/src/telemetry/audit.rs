//! The audit trail: JSON lines in rotating files on this member's disk.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, BufRead, BufReader, Write},
    path::{Path, PathBuf},
    sync::mpsc::{Receiver, SyncSender, sync_channel},
    thread::JoinHandle,
    time::{Duration, UNIX_EPOCH},
};

use coordinator_core::Audited;
use serde::{Deserialize, Serialize};
use tracing::warn;

use crate::clock::LAST_SECOND;

/// The audit folder, below the data directory.
const FOLDER: &str = "audit";
/// Bytes of one file, about.
const FILE_BYTES: u64 = 16 << 20;
/// The number of files that are kept.
const FILES: usize = 16;
/// Entries queued for a slow disk. Further entries are dropped here; the other members still record them.
const MAX_QUEUED_ENTRIES: usize = 4_096;
/// The most waiting entries whose lines are written with one system call.
const MAX_ENTRIES_PER_WRITE: usize = 64;
/// Bytes that are read for one line, at most.
const LINE_BYTES: usize = 16 << 10;
/// Bytes of a text that a caller chose. A line stays within [`LINE_BYTES`] even if JSON escapes each of them.
const TEXT_BYTES: usize = 1 << 10;

/// One line of the audit trail.
#[derive(Debug, Serialize, Deserialize)]
pub struct Line {
    /// The entry's time: RFC 3339, UTC.
    pub time: String,
    /// Index of the log entry.
    pub index: u64,
    /// The name in the caller's certificate.
    pub owner: String,
    /// The caller's address.
    pub from: Option<String>,
    #[allow(missing_docs)]
    pub request_id: Option<String>,
    /// The action's name, e.g. `CancelTasks`.
    pub action: String,
    /// The action's target.
    pub target: Option<String>,
    /// The outcome: `accepted` or `refused`.
    pub outcome: String,
    /// The stable reason code of a refusal.
    pub reason: Option<String>,
}

impl From<Audited> for Line {
    fn from(audited: Audited) -> Self {
        let time = UNIX_EPOCH
            + Duration::from_millis(audited.wall_ms.clamp(0, LAST_SECOND * 1_000) as u64);
        let text = |mut text: String| {
            text.truncate(text.floor_char_boundary(TEXT_BYTES));
            (!text.is_empty()).then_some(text)
        };
        Self {
            time: humantime::format_rfc3339_millis(time).to_string(),
            index: audited.index,
            owner: audited.owner,
            from: text(audited.from),
            request_id: text(audited.request_id),
            action: audited.action,
            target: text(audited.target),
            outcome: if audited.refused.is_empty() {
                "accepted"
            } else {
                "refused"
            }
            .to_owned(),
            reason: text(audited.refused),
        }
    }
}

/// The files, oldest first, each called after the index of its first line.
pub struct Files(PathBuf);

impl Files {
    /// The audit files of a data directory.
    pub fn of(data_dir: &Path) -> Self {
        Self(data_dir.join(FOLDER))
    }

    fn list(&self) -> io::Result<Vec<PathBuf>> {
        let entries = match fs::read_dir(&self.0) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries?,
        };
        let mut files = entries
            .map(|entry| Ok(entry?.path()))
            .collect::<io::Result<Vec<_>>>()?;
        files.sort();
        Ok(files)
    }

    /// Passes the lines after index `behind` to `take`, oldest first, until it returns false. A line that a crash cut
    /// short is skipped.
    pub fn read(&self, behind: u64, take: &mut dyn FnMut(&str, &Line) -> bool) -> io::Result<()> {
        let files = self.list()?;
        let first = files
            .iter()
            .rposition(|path| index_of(path).is_some_and(|first| first <= behind + 1))
            .unwrap_or(0);
        for path in &files[first..] {
            let mut file = BufReader::new(File::open(path)?);
            let mut bytes = Vec::new();
            while io::Read::take(&mut file, LINE_BYTES as u64).read_until(b'\n', &mut bytes)? > 0 {
                // A line may be cut in the middle of a character.
                let text = std::str::from_utf8(&bytes).unwrap_or_default();
                let line = serde_json::from_str::<Line>(text.trim_end())
                    .ok()
                    .filter(|line| line.index > behind);
                if let Some(line) = line
                    && !take(text, &line)
                {
                    return Ok(());
                }
                bytes.clear();
            }
        }
        Ok(())
    }
}

fn index_of(path: &Path) -> Option<u64> {
    path.file_stem()?.to_str()?.parse().ok()
}

/// Starts the thread that writes the audit files. It ends when its sender is gone.
pub fn start(files: Files) -> io::Result<(SyncSender<Vec<Audited>>, JoinHandle<()>)> {
    let (sender, inbox) = sync_channel(MAX_QUEUED_ENTRIES);
    let handle = std::thread::Builder::new()
        .name("audit".to_owned())
        .spawn(move || keep(&files, &inbox))?;
    Ok((sender, handle))
}

fn keep(files: &Files, inbox: &Receiver<Vec<Audited>>) {
    let mut troubled = false;
    let mut open: Option<(File, u64)> = None;
    // A restart replays the log from the last snapshot; entries that are already on file are skipped.
    let mut written = 0;
    let newest = files
        .list()
        .ok()
        .and_then(|all| index_of(all.last()?))
        .unwrap_or(1);
    let known = files.read(newest.saturating_sub(1), &mut |_, line| {
        written = written.max(line.index);
        true
    });
    if let Err(error) = known {
        warn!(%error, "can't read the audit log");
    }
    for first in inbox {
        let waiting = inbox.try_iter().take(MAX_ENTRIES_PER_WRITE - 1);
        let new: Vec<Audited> = first
            .into_iter()
            .chain(waiting.flatten())
            .filter(|one| one.index > written)
            .collect();
        let Some(last) = new.last().map(|one| one.index) else {
            continue;
        };
        match write(files, &mut open, new) {
            Ok(()) => (written, troubled) = (last, false),
            Err(error) => {
                open = None;
                if !std::mem::replace(&mut troubled, true) {
                    warn!(%error, "can't write the audit log; the other coordinators may have the records");
                }
            }
        }
    }
}

fn write(files: &Files, open: &mut Option<(File, u64)>, audited: Vec<Audited>) -> io::Result<()> {
    let first = audited.first().map_or(0, |one| one.index);
    let mut text = Vec::new();
    for one in audited {
        serde_json::to_writer(&mut text, &Line::from(one))?;
        text.push(b'\n');
    }
    if open.as_ref().is_none_or(|(_, bytes)| *bytes >= FILE_BYTES) {
        fs::create_dir_all(&files.0)?;
        let path = files.0.join(format!("{first:020}.jsonl"));
        *open = Some((OpenOptions::new().create(true).append(true).open(path)?, 0));
        let all = files.list()?;
        for old in all.iter().take(all.len().saturating_sub(FILES)) {
            fs::remove_file(old)?;
        }
    }
    if let Some((file, bytes)) = open {
        file.write_all(&text)?;
        *bytes += text.len() as u64;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn audited(index: u64, owner: &str) -> Audited {
        Audited {
            index,
            wall_ms: 1_795_000_000_000,
            owner: owner.to_owned(),
            from: "10.0.0.1".to_owned(),
            request_id: String::new(),
            action: "CancelTasks".to_owned(),
            target: "job 7".to_owned(),
            refused: String::new(),
        }
    }

    fn indexes(files: &Files, behind: u64) -> Vec<u64> {
        let mut found = Vec::new();
        files
            .read(behind, &mut |_, line| {
                found.push(line.index);
                true
            })
            .unwrap();
        found
    }

    #[test]
    fn an_entry_of_any_date_has_a_line() {
        assert_eq!(
            Line::from(Audited {
                wall_ms: i64::MAX,
                ..audited(1, "ann")
            })
            .time,
            "9999-12-31T23:59:59.000Z"
        );
    }

    #[test]
    fn lines_are_found_behind_an_index_and_written_once() {
        let folder = tempfile::tempdir().unwrap();
        for _ in 0..2 {
            let (sender, thread) = start(Files::of(folder.path())).unwrap();
            for index in [3, 5, 9] {
                sender
                    .send(vec![audited(index, "ann"), audited(index, "bob")])
                    .unwrap();
            }
            drop(sender);
            thread.join().unwrap();
        }
        let files = Files::of(folder.path());
        assert_eq!(indexes(&files, 0), [3, 3, 5, 5, 9, 9]);
        assert_eq!(indexes(&files, 4), [5, 5, 9, 9]);
        let path = files.list().unwrap().remove(0);
        let text = fs::read_to_string(&path).unwrap();
        assert!(
            text.starts_with(
                r#"{"time":"2026-11-18T11:06:40.000Z","index":3,"owner":"ann","from":"10.0.0.1""#
            ),
            "{text}"
        );
        // The machine lost its power in the middle of a line.
        fs::write(&path, &text[..text.len() - 9]).unwrap();
        assert_eq!(indexes(&files, 0), [3, 3, 5, 5, 9]);
        assert!(indexes(&Files::of(&folder.path().join("none")), 0).is_empty());
    }

    #[test]
    fn no_text_of_a_caller_hides_a_line_or_makes_the_files_unreadable() {
        let folder = tempfile::tempdir().unwrap();
        let files = Files::of(folder.path());
        let long = |index, letter: &str| Audited {
            request_id: letter.repeat(50_000),
            target: letter.repeat(50_000),
            ..audited(index, "eve")
        };
        let mut open = None;
        write(&files, &mut open, vec![long(1, "€"), long(2, "\u{1}")]).unwrap();
        // The machine lost its power in the middle of a character.
        open.take()
            .unwrap()
            .0
            .write_all(b"{\"owner\":\"\xe2")
            .unwrap();
        write(&files, &mut open, vec![audited(4, "ann")]).unwrap();
        assert_eq!(indexes(&files, 0), [1, 2, 4]);
    }
}
