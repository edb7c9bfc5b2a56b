//! The files in which two versions of a shipped directory differ, for the reason why a task wasn't reused.

use std::{
    collections::BTreeMap,
    io::{self, BufReader, Read},
    time::Duration,
};

use prost::Message;
use proto::{limits::ARCHIVE_ENTRIES, v1::Archive};
use tar::EntryType;
use tokio::{task::spawn_blocking, time::timeout};

use super::{Stored, unpack::long_text};
use crate::stage::Stage;

/// A larger archive isn't compared, because the earlier one may have to be downloaded for it.
const MAX_COMPARED_BYTES: u64 = 256 << 20;
/// The longest that a task waits for a comparison.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The most files that are named.
const MAX_NAMED: usize = 3;
/// The most characters of a path that are shown. A reason has room for 256 bytes.
const MAX_SHOWN_CHARS: usize = 48;
/// Longer paths are told apart by this many bytes at their ends, which bounds the memory of a comparison.
const MAX_KEPT_PATH_BYTES: usize = 256;

/// The result of a comparison, which is stored so that a job's other tasks needn't repeat it.
#[derive(Message)]
struct Comparison {
    #[prost(bool, tag = "1")]
    was_tried: bool,
    /// The files in words; empty if they couldn't be found.
    #[prost(string, tag = "2")]
    files: String,
}

/// A hash of each file's content and mode, or of a link's target, by its path.
type Digests = BTreeMap<Vec<u8>, blake3::Hash>;

impl Stage {
    /// The files that differ between two tar archives of an owner, such as "`fit.py`, new `out/0/r` and 4 more". `None` if
    /// an archive is too large or has expired. Call it on the worker's own stage.
    pub async fn changed_files(
        &self,
        earlier: &Archive,
        current: &Archive,
        grid_prefix: &str,
        owner: &str,
    ) -> Option<String> {
        if earlier.size.max(current.size) > MAX_COMPARED_BYTES {
            return None;
        }

        let pair = [owner.as_bytes(), &earlier.hash[..], &current.hash[..]].concat();
        let url = format!(
            "{grid_prefix}manifests/reuse/changes/{}",
            blake3::hash(&pair)
        );

        // The claim makes the tasks of this worker take turns, so that only the first compares.
        let _turn = self.inner.cache.claim("", &url, "").await;
        let stored = timeout(TIMEOUT, self.read_record::<Comparison>(&url)).await;
        let mut comparison = stored.ok()?.ok()?;

        if !comparison.was_tried {
            let compared = async {
                let before = self.digests(earlier, grid_prefix, owner).await?;
                let now = self.digests(current, grid_prefix, owner).await?;
                Some(describe(&before, &now))
            };
            let files = timeout(TIMEOUT, Box::pin(compared)).await.ok().flatten();
            comparison = Comparison {
                was_tried: true,
                files: files.unwrap_or_default(),
            };

            // Without the record, the next task compares again.
            let record = comparison.encode_to_vec();
            let _ = timeout(TIMEOUT, self.put_object(&url, record.into())).await;
        }
        Some(comparison.files).filter(|files| !files.is_empty())
    }

    async fn digests(&self, archive: &Archive, grid_prefix: &str, owner: &str) -> Option<Digests> {
        let stored = Stored::whole(archive, grid_prefix, owner);
        let content = self.cached_archive(&stored, archive).await.ok()?;
        spawn_blocking(move || read(content)).await.ok()?.ok()
    }
}

/// Reads a tar archive. Directories are left out.
fn read(content: impl Read) -> io::Result<Digests> {
    let mut tar = tar::Archive::new(BufReader::new(content));
    let mut digests = Digests::new();
    let mut long_name = None;
    let mut hasher = blake3::Hasher::new();

    for entry in tar.entries()?.raw(true) {
        let mut entry = entry?;
        let kind = entry.header().entry_type();
        if kind == EntryType::GNULongName {
            long_name = Some(long_text(&mut entry)?);
            continue;
        }

        // A link's long target comes in an entry before the link, and counts as its content.
        hasher.update_reader(&mut entry)?;
        if kind == EntryType::GNULongLink {
            continue;
        }

        let header = entry.header();
        hasher.update(&header.mode()?.to_le_bytes());
        hasher.update(&header.link_name_bytes().unwrap_or_default());
        let path = long_name
            .take()
            .unwrap_or_else(|| header.path_bytes().into_owned());

        if kind != EntryType::Directory && digests.len() < ARCHIVE_ENTRIES {
            let end_of_path = &path[path.len().saturating_sub(MAX_KEPT_PATH_BYTES)..];
            digests.insert(end_of_path.to_vec(), hasher.finalize());
        }
        hasher.reset();
    }
    Ok(digests)
}

/// Names the changed files first, then the new and the deleted ones.
fn describe(before: &Digests, now: &Digests) -> String {
    let changed = now
        .iter()
        .filter(|(path, digest)| before.get(*path).is_some_and(|old| old != *digest))
        .map(|(path, _)| shown(path));
    let new = now
        .keys()
        .filter(|path| !before.contains_key(*path))
        .map(|path| format!("new {}", shown(path)));
    let deleted = before
        .keys()
        .filter(|path| !now.contains_key(*path))
        .map(|path| format!("deleted {}", shown(path)));

    let mut all = changed.chain(new).chain(deleted);
    let named: Vec<String> = all.by_ref().take(MAX_NAMED).collect();
    match all.count() {
        0 if named.is_empty() => "only in directories".to_owned(),
        0 => named.join(", "),
        more => format!("{} and {more} more", named.join(", ")),
    }
}

/// The end of a path, in backticks and without control characters.
fn shown(path: &[u8]) -> String {
    let path = String::from_utf8_lossy(path).replace(client::cell::is_control, "\u{fffd}");

    let excess = path.chars().count().saturating_sub(MAX_SHOWN_CHARS);
    let ellipsis = if excess > 0 { "…" } else { "" };
    let end: String = path.chars().skip(excess).collect();
    format!("`{ellipsis}{end}`")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn digests(files: &[(&str, &str)]) -> Digests {
        let mut tar = tar::Builder::new(Vec::new());
        for (path, content) in files {
            let mut header = tar::Header::new_gnu();
            header.set_mode(0o644);
            header.set_size(content.len() as u64);
            tar.append_data(&mut header, path, content.as_bytes())
                .unwrap();
        }
        read(tar.into_inner().unwrap().as_slice()).unwrap()
    }

    #[test]
    fn changed_files_are_named_before_new_and_deleted_ones() {
        let long = "x".repeat(200);
        let before = digests(&[("a", "1"), (&long, "1"), ("fit.py", "1"), ("old", "")]);

        let edited = digests(&[("a", "1"), (&long, "1"), ("b", ""), ("fit.py", "2")]);
        assert_eq!(
            describe(&before, &edited),
            "`fit.py`, new `b`, deleted `old`"
        );

        let replaced = digests(&[(&long, "2")]);
        let expected = format!(
            "`…{}`, deleted `a`, deleted `fit.py` and 1 more",
            &long[..48]
        );
        assert_eq!(describe(&before, &replaced), expected);
    }
}
