//! The shipped and staged files that match an output. Unless the task changes one, it is not among its outputs.
//!
//! A file's time alone can't tell, because a task may make an output by moving or linking a staged file, or its directory.
//! The files are therefore noted by path before the start, in the attempt's directory, where a restarted agent finds them.

use std::{
    collections::BTreeSet,
    io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use super::{
    ResolvedOutput, StageFailure,
    select::{self, Selected},
};
use crate::{attempt::cleanup::WORK, files, isolation::task_user::Rights};

/// The file with the fingerprints, beside the working directory.
const NOTE: &str = "staged";
const FINGERPRINT_BYTES: usize = 16;
/// The most bytes of that file that are read: those of a million fingerprints.
const MAX_NOTE_BYTES: u64 = 16 << 20;

/// Fingerprints of the files that matched an output before the task started.
#[derive(Debug, Default)]
pub struct StagedFiles(BTreeSet<[u8; FINGERPRINT_BYTES]>);

/// An attempt whose working directory is filled, and whose task is about to start.
pub struct FilledDirectory {
    /// The attempt's directory, above its working directory.
    pub directory: PathBuf,
    /// The user with whose rights the working directory is read; 0: the worker's own.
    pub user: u32,
    /// The task's outputs.
    pub outputs: Vec<ResolvedOutput>,
    /// A checkpoint directory that earlier attempts may have filled. Its files are the task's own work.
    pub resumed: Option<PathBuf>,
}

impl FilledDirectory {
    /// Notes the staged files, if there are any. Nothing but the task may change the working directory afterwards.
    pub async fn note_staged_files(mut self) -> io::Result<()> {
        for output in &mut self.outputs {
            output.optional = true;
        }
        if self.outputs.is_empty() || self.is_without_matches()? {
            return Ok(());
        }

        let has_any = tokio::task::spawn_blocking(move || self.write_note()).await??;
        if has_any {
            // A change within the same tick of the file system's clock would go unnoticed.
            files::next_tick().await;
        }
        Ok(())
    }

    fn is_without_matches(&self) -> io::Result<bool> {
        let _rights = Rights::of(self.user)?;
        let work = self.directory.join(WORK);
        Ok(select::leaves_nothing(&work, &self.outputs))
    }

    /// Returns whether there was anything to note.
    fn write_note(&self) -> io::Result<bool> {
        let fingerprints = self.fingerprints()?;
        if fingerprints.is_empty() {
            return Ok(false);
        }

        files::write(&self.directory.join(NOTE), &fingerprints, 0o600)?;
        Ok(true)
    }

    fn fingerprints(&self) -> io::Result<Vec<u8>> {
        let _rights = Rights::of(self.user)?;
        let work = self.directory.join(WORK);

        let mut fingerprints = Vec::new();
        for output in self.outputs.chunks(1) {
            // The task may yet remove what makes the selection fail. If it doesn't, the upload reports that.
            for file in select::select(&work, output).unwrap_or_default() {
                if !self.is_resumed(&file) {
                    fingerprints.extend(fingerprint(&work, &file.path).into_iter().flatten());
                }
            }
        }
        Ok(fingerprints)
    }

    fn is_resumed(&self, file: &Selected) -> bool {
        let Some(resumed) = &self.resumed else {
            return false;
        };
        let resumed = resumed.strip_prefix(".").unwrap_or(resumed);
        Path::new(&file.path).starts_with(resumed)
    }
}

impl StagedFiles {
    /// Reads the note in an attempt's directory. There is none if no file was staged at an output's path.
    pub fn read(directory: &Path) -> io::Result<Self> {
        let note = match files::read_start(&directory.join(NOTE), MAX_NOTE_BYTES) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            read => read?,
        };

        let (fingerprints, _) = note.as_chunks::<FINGERPRINT_BYTES>();
        Ok(Self(fingerprints.iter().copied().collect()))
    }

    /// Takes the files that the task hasn't changed out of `selected`, and returns their number. Fails if that leaves a
    /// required output without any file.
    pub(super) fn leave_out(
        &self,
        work: &Path,
        outputs: &[ResolvedOutput],
        selected: &mut Vec<Selected>,
    ) -> Result<usize, StageFailure> {
        if self.0.is_empty() {
            return Ok(0);
        }

        let is_unwritten = |file: &mut Selected| {
            fingerprint(work, &file.path).is_some_and(|found| self.0.contains(&found))
        };
        let unwritten: Vec<Selected> = selected.extract_if(.., is_unwritten).collect();

        for output in outputs.iter().filter(|output| !output.optional) {
            let glob = output.parse_glob()?;
            let is_match = |file: &Selected| glob.names(Path::new(&file.path));
            if unwritten.iter().any(is_match) && !selected.iter().any(is_match) {
                let what = "only shipped or staged files match this output, and the task didn't write them; \
                            to publish such a file, stage it elsewhere and copy it";
                return Err(StageFailure::permanent(&output.glob, what));
            }
        }
        Ok(unwritten.len())
    }
}

/// A hash that changes when the file at this path is written, touched or replaced.
fn fingerprint(work: &Path, path: &str) -> Option<[u8; FINGERPRINT_BYTES]> {
    let file = work.join(path).metadata().ok()?;
    // A cached input is read-only, and its ctime changes when another task links it or the cache drops it.
    let (seconds, nanoseconds) = if file.permissions().readonly() {
        (file.mtime(), file.mtime_nsec())
    } else {
        (file.ctime(), file.ctime_nsec())
    };
    let facts = format!(
        "{} {} {seconds} {nanoseconds} {path}",
        file.ino(),
        file.len()
    );

    blake3::hash(facts.as_bytes())
        .as_bytes()
        .first_chunk()
        .copied()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::{fs, os::unix::fs::symlink};

    use super::*;

    /// The files that count as outputs after `task` has run among staged files, or the failure.
    async fn outputs_after(glob: &str, task: fn(&Path)) -> String {
        let directory = tempfile::tempdir().unwrap();
        let work = directory.path().join(WORK);
        for path in ["res/old", "res/edited", "in/data", "ckpt/model"] {
            fs::create_dir_all(work.join(path).parent().unwrap()).unwrap();
            fs::write(work.join(path), "staged").unwrap();
        }
        let outputs = vec![ResolvedOutput {
            glob: glob.into(),
            prefix: "s3://b/".into(),
            optional: false,
            current_staging: true,
            to_grid: true,
        }];
        let filled = FilledDirectory {
            directory: directory.path().to_owned(),
            user: 0,
            outputs: outputs.clone(),
            resumed: Some("./ckpt".into()),
        };
        filled.note_staged_files().await.unwrap();

        task(&work);

        let mut selected = select::select(&work, &outputs).unwrap();
        let staged = StagedFiles::read(directory.path()).unwrap();
        match staged.leave_out(&work, &outputs, &mut selected) {
            Ok(_) => Vec::from_iter(selected.into_iter().map(|file| file.path)).join(" "),
            Err(failure) => failure.detail,
        }
    }

    #[tokio::test]
    async fn a_staged_file_is_an_output_only_if_the_task_wrote_moved_or_linked_it() {
        let rewrite = |work: &Path| fs::write(work.join("res/edited"), "staged").unwrap();
        assert_eq!(outputs_after("res/", rewrite).await, "res/edited");

        let rename = |work: &Path| fs::rename(work.join("in"), work.join("res/in")).unwrap();
        assert_eq!(outputs_after("res/", rename).await, "res/in/data");

        let link = |work: &Path| symlink("old", work.join("res/link")).unwrap();
        assert_eq!(outputs_after("res/", link).await, "res/link");

        assert_eq!(outputs_after("**", |_| {}).await, "ckpt/model");

        let refused = outputs_after("res/old", |_| {}).await;
        assert!(refused.starts_with("res/old: only shipped"), "{refused}");
    }
}
