//! The steps that get in a fetch's way: the user's own files, and kills.

use std::{fs, os::unix::fs::MetadataExt, path::Path, thread, time::Duration};

use e2e::CommandLine;
use rustix::process::Signal;

use super::{
    fetch_checks::Fetch,
    journal::files_below,
    model::{Job, Listing},
    record::{NAME, OWN_MARK, PARTIAL},
    trial::{DIRECTORIES, Trial},
};

/// The pause between two looks at a running fetch. The steps of its commit are about as far apart.
const POLL_INTERVAL: Duration = Duration::from_micros(100);

/// The moment at which a fetch is killed.
#[derive(Debug, Clone, Copy)]
enum Moment {
    /// A download has begun.
    Download,
    /// The record has been replaced N times. The first replacement declares files as pending.
    Records(u32),
}

impl Trial {
    /// Writes files of the user's where a job's results go, and beside them. The fetches that follow must keep them.
    pub fn write_own_files(&mut self) -> Option<bool> {
        let id = self.pick_job(Job::has_intact_results)?;
        let mut fetch = self.plain_fetch(id);
        if self.random.flip() {
            self.fetch(&fetch);
        }

        let results = self.model.jobs[&id].files(Listing::Results);
        let result = self.random.pick(&Vec::from_iter(results.keys()))?;
        let parent = result.rsplit_once('/')?.0;
        // A file also goes where a directory is needed, if that isn't there yet.
        let is_in_the_way = self.write_own_file(&fetch.directory, parent)
            || self.write_own_file(&fetch.directory, result);
        self.write_own_file(&fetch.directory, &format!("{parent}/own"));

        let claims = self.read_and_check(&fetch.directory).claims;
        if let Some(fetched) = self.random.pick(&Vec::from_iter(claims.keys())) {
            self.write_own_file(&fetch.directory, fetched);
        }

        fetch.replaces = self.random.flip();
        self.fetch(&fetch);
        Some(is_in_the_way)
    }

    /// Kills a fetch that has files to write, checks the directory, and lets either client finish the work.
    pub fn kill_fetch(&mut self) -> Option<bool> {
        let directory = self.random.pick(&DIRECTORIES)?;
        let present = self.read_and_check(directory).files;
        let id = self.pick_job(|job| {
            let mut results = job.result_files().into_iter();
            job.has_intact_results()
                && results.any(|(path, content)| present.get(&path) != Some(&content))
        })?;
        let fetch = Fetch {
            directory: directory.to_owned(),
            replaces: self.random.flip(),
            ..self.plain_fetch(id)
        };

        let moments = [
            Moment::Download,
            Moment::Records(1),
            Moment::Records(2),
            Moment::Records(3),
        ];
        let moment = self.random.pick(&moments)?;
        let is_killed = self.kill_at(moment, &fetch);
        self.read_and_check(&fetch.directory);

        self.fetch(&fetch);
        Some(is_killed)
    }

    /// Returns whether the fetch was still running at that moment.
    fn kill_at(&mut self, moment: Moment, fetch: &Fetch) -> bool {
        let root = self.grid.file(&fetch.directory);
        let mut version = version_of_record(&root);
        let mut records = 0;

        let client = self.next_client();
        let mut running = self.start_command(client, &fetch.command());
        self.history.push(format!("    a kill at {moment:?}"));

        while running.is_running() {
            let present = version_of_record(&root);
            records += u32::from(present != version);
            version = present;

            let has_come = match moment {
                Moment::Download => files_below(&root.join(PARTIAL))
                    .values()
                    .any(|content| !content.is_empty()),
                Moment::Records(count) => records >= count,
            };
            if has_come {
                running.signal(Signal::KILL);
                break;
            }
            thread::sleep(POLL_INTERVAL);
        }
        running.output().code == 128 + Signal::KILL.as_raw()
    }

    /// Writes a file unless that needs a change to a directory or to another file of the user's. Returns whether it did.
    fn write_own_file(&mut self, directory: &str, name: &str) -> bool {
        let path = self.grid.file(directory).join(name);
        let is_own = fs::read_to_string(&path).is_ok_and(|content| content.starts_with(OWN_MARK));
        let content = format!("{OWN_MARK} {}", self.own_files.len());

        let is_written = !is_own
            && fs::create_dir_all(path.parent().unwrap()).is_ok()
            && fs::write(path, &content).is_ok();
        if is_written {
            self.history
                .push(format!("    the user writes {directory}/{name}"));
            self.own_files.push((directory.to_owned(), content));
        }
        is_written
    }
}

/// Each write of the record is a rename, which gives it another inode or time.
fn version_of_record(directory: &Path) -> Option<(u64, i64)> {
    let found = fs::metadata(directory.join(NAME)).ok()?;
    Some((found.ino(), found.mtime_nsec()))
}
