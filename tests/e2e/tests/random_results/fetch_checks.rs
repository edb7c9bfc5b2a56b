//! Fetches, and checks the directory, its record and the warnings.

use std::collections::{BTreeMap, BTreeSet};

use e2e::{CommandLine, Finished};

use super::{
    clients::kinds_of,
    journal::{Stamp, files_below},
    model::{ExpectedFile, Listing, Storage},
    record::{Claim, FetchedDirectory, KEPT, check_table},
    training::BASE,
    trial::Trial,
};

/// The exit code of a fetch whose files no longer exist.
const NOT_FOUND: i32 = 3;
/// The most other jobs that a fetch names one by one.
const NAMED_JOBS: usize = 5;

/// The arguments of a fetch.
pub struct Fetch {
    pub job: u64,
    /// The one task to fetch; `None`: all.
    pub index: Option<u64>,
    pub listing: Listing,
    pub directory: String,
    pub replaces: bool,
}

/// A fetch that has ended.
struct Fetched<'a> {
    fetch: &'a Fetch,
    expected: BTreeMap<String, ExpectedFile>,
    before: FetchedDirectory,
    after: FetchedDirectory,
    output: Finished,
}

impl Fetch {
    pub fn command(&self) -> String {
        let task = self
            .index
            .map(|index| format!(".{index}"))
            .unwrap_or_default();
        let listing = match self.listing {
            Listing::Results => String::new(),
            Listing::Revision(revision) => format!(" --revision {revision}"),
            Listing::Failed => " --failed".to_owned(),
            Listing::Checkpoints => " --checkpoint".to_owned(),
        };
        let replace = if self.replaces { " --replace" } else { "" };

        format!(
            "fetch {}{task} --to {}{listing}{replace}",
            self.job, self.directory
        )
    }
}

impl Trial {
    /// Runs a fetch, and checks all that it does and says.
    pub fn fetch(&mut self, fetch: &Fetch) {
        let mut expected = self.model.jobs[&fetch.job].files(fetch.listing);
        expected.retain(|_, file| fetch.index.is_none_or(|index| index == file.index));

        let before = self.read_and_check(&fetch.directory);
        let client = self.next_client();
        let output = if self.random.below(self.plan.comparison_interval) == 0 {
            self.fetch_with_both(fetch, client)
        } else {
            self.command_of(client, &fetch.command())
        };
        let after = self.read_and_check(&fetch.directory);

        let may_be_missing = expected
            .values()
            .any(|file| file.storage == Storage::Deleted);
        let is_excused = output.code == NOT_FOUND && may_be_missing;
        let fetched = Fetched {
            fetch,
            expected,
            before,
            after,
            output: if is_excused { output } else { output.ok() },
        };

        fetched.check_new_files();
        fetched.check_earlier_files();
        fetched.check_warnings();
        fetched.check_own_files();
        self.check_current_files(&fetched);
        self.check_mixed_inputs(&fetched);
    }

    /// Fetches every result that any job has published and nobody has cleaned.
    pub fn fetch_every_result(&mut self) {
        self.history.push("every result".to_owned());

        for (id, job) in self.model.jobs.clone() {
            for revision in job.kept_revisions() {
                self.fetch(&Fetch {
                    job: id,
                    index: None,
                    listing: Listing::Revision(revision),
                    directory: format!("all/{id}-{revision}"),
                    replaces: false,
                });
            }
        }
    }

    /// Reads a directory, and checks that its record names the true origin of every file, and that none of the user's is gone.
    pub fn read_and_check(&self, directory: &str) -> FetchedDirectory {
        let found = FetchedDirectory::of(files_below(&self.grid.file(directory)));

        let recorded: BTreeSet<&String> = found.claims.keys().chain(found.tables.keys()).collect();
        let present: BTreeSet<&String> = found.files.keys().collect();
        assert_eq!(recorded, present, "in `{directory}`");

        for (path, claim) in &found.claims {
            let content = &found.files[path];
            assert_eq!(claim.is_unchanged_input, content == BASE, "{claim:#?}");

            if !claim.is_overwritten && !claim.is_unchanged_input {
                let stamp = Stamp::parse(content);
                self.check_origin(claim, stamp);
                check_provenance(claim, stamp);
            }
        }

        for (_, content) in self.own_files.iter().filter(|(name, _)| name == directory) {
            let is_there = found.own.values().any(|own| own == content);
            assert!(is_there, "`{directory}` has lost {content}");
        }
        found
    }

    fn check_origin(&self, claim: &Claim, stamp: Stamp) {
        assert_eq!(claim.parameters, stamp.parameters, "{claim:#?}");
        match &claim.commit {
            Some(commit) => assert_eq!(self.project.version_of(commit), stamp.code, "{claim:#?}"),
            None => assert_ne!(claim.status, "current", "{claim:#?}"),
        }

        if let Some(original) = claim.reused_from {
            assert_eq!(original, stamp.job, "{claim:#?}");
            return;
        }
        // The grid forgets whether a superseded attempt had reused its files.
        if claim.status == "superseded" && claim.job != stamp.job {
            return;
        }
        assert_eq!(claim.job, stamp.job, "{claim:#?}");
        assert_eq!(claim.index, stamp.index, "{claim:#?}");
        assert_eq!(claim.attempt, stamp.attempt, "{claim:#?}");
    }

    /// Checks that a fetch of results warns of mixed inputs if and only if there are any.
    fn check_mixed_inputs(&self, fetched: &Fetched<'_>) {
        let Fetch { job, listing, .. } = *fetched.fetch;
        let job = &self.model.jobs[&job];
        if fetched.output.code != 0 || job.kept_files(listing) < job.files(listing).len() {
            return;
        }

        let lists_results = matches!(listing, Listing::Results | Listing::Revision(_));
        let has_warned = kinds_of(&fetched.output).contains("mixed-inputs");
        assert_eq!(
            has_warned,
            lists_results && job.mixes_inputs(listing),
            "{}",
            fetched.output.stderr
        );
    }

    /// Checks the files of the fetched job that pass for current, whichever fetch wrote them.
    fn check_current_files(&self, fetched: &Fetched<'_>) {
        let id = fetched.fetch.job;
        let job = &self.model.jobs[&id];
        let results = job.files(Listing::Results);

        for (path, claim) in fetched.claims_of_job() {
            if claim.status != "current" {
                continue;
            }
            let result = results.get(path);
            let result = result.unwrap_or_else(|| panic!("`{path}` is no result: {claim:#?}"));

            assert_eq!(claim.attempt, result.attempt, "{claim:#?}");
            assert_eq!(claim.revision, result.revision, "{claim:#?}");
            assert_eq!(claim.is_out_of_date, job.is_labelled, "{claim:#?}");
        }

        for (path, of_job) in &fetched.after.tables {
            if *of_job == id {
                check_table(&fetched.after.files[path], job);
            }
        }
        if job.is_labelled
            && matches!(
                fetched.fetch.listing,
                Listing::Results | Listing::Revision(_)
            )
        {
            fetched.says(&["out of date"]);
        }
    }
}

impl Fetched<'_> {
    /// Checks that the listing's files have arrived, and no others.
    fn check_new_files(&self) {
        for (path, file) in &self.expected {
            if file.storage == Storage::Deleted {
                continue;
            }
            assert_eq!(self.after.files.get(path), Some(&file.content), "`{path}`");

            let claim = &self.after.claims[path];
            assert_eq!(claim.job, self.fetch.job, "{claim:#?}");
            assert_eq!(claim.attempt, file.attempt, "{claim:#?}");
            assert_eq!(claim.status, file.status, "{claim:#?}");
            assert!(!claim.is_overwritten, "{claim:#?}");
        }

        for path in self.after.claims.keys() {
            let was_there = self.before.files.contains_key(path);
            assert!(
                was_there || self.expected.contains_key(path),
                "`{path}` isn't in the listing"
            );
        }
    }

    /// Checks that only a complete fetch with `--replace` deletes files, and that it leaves none.
    fn check_earlier_files(&self) {
        let has_replaced = self.fetch.replaces && self.output.code == 0;

        for (path, claim) in &self.before.claims {
            let Some(file) = self.expected.get(path) else {
                let left = (!has_replaced).then(|| &self.before.files[path]);
                assert_eq!(self.after.files.get(path), left, "`{path}`");
                continue;
            };

            let is_written = file.storage != Storage::Deleted;
            if is_written && claim.job != self.fetch.job && !self.fetch.replaces {
                self.says(&["overwrote"]);
            }
        }
    }

    /// Checks that the fetch has named all files that could pass for the ones that were asked for.
    fn check_warnings(&self) {
        let of_files = self.after.claims.values().map(|claim| claim.job);
        let mut others: BTreeSet<u64> = of_files
            .chain(self.after.tables.values().copied())
            .chain(self.after.edited_jobs.iter().copied())
            .collect();
        others.remove(&self.fetch.job);

        for other in others.iter().take(NAMED_JOBS) {
            self.says(&["also holds", &format!("of job {other} (")]);
        }
        if others.len() > NAMED_JOBS {
            self.says(&["other job"]);
        }

        if self
            .expected
            .values()
            .any(|file| file.status == "superseded")
        {
            self.says(&["these are results of revision", "a retry has superseded"]);
        }
        for (path, claim) in self.claims_of_job() {
            let is_superseded = claim.status == "superseded";
            match self.fetch.listing {
                _ if claim.status == "failed" => assert!(path.contains("attempt-"), "`{path}`"),
                Listing::Checkpoints if claim.status == "checkpoint" => {}
                _ if claim.status == "checkpoint" => self.says(&["also holds", "checkpoints"]),
                Listing::Revision(revision) if claim.revision != Some(revision) => {
                    self.says(&["also holds", "another revision"]);
                }
                Listing::Results | Listing::Failed | Listing::Checkpoints if is_superseded => {
                    self.says(&["also holds", "a retry has superseded"]);
                }
                Listing::Results
                | Listing::Revision(_)
                | Listing::Failed
                | Listing::Checkpoints => {}
            }
        }
    }

    /// Checks that a file of the user's has moved only if it was in the way, and that the fetch has said so.
    fn check_own_files(&self) {
        let mut has_moved_any = false;

        for (path, content) in &self.before.own {
            if self.after.own.get(path) == Some(content) {
                continue;
            }
            let below = format!("{path}/");
            let mut places = self.expected.keys();
            let is_in_the_way = places.any(|place| place == path || place.starts_with(&below));

            assert!(is_in_the_way, "`{path}` has moved");
            assert!(!path.starts_with(KEPT), "`{path}` has moved again");
            has_moved_any = true;
        }

        let has_warned = kinds_of(&self.output).contains("kept-files");
        assert_eq!(has_warned, has_moved_any, "{}", self.output.stderr);
    }

    fn claims_of_job(&self) -> impl Iterator<Item = (&String, &Claim)> {
        let claims = self.after.claims.iter();
        claims.filter(|(_, claim)| claim.job == self.fetch.job)
    }

    /// Checks that one line of the fetch's remarks has all these phrases.
    #[track_caller]
    fn says(&self, phrases: &[&str]) {
        let remarks = &self.output.stderr;
        let has_all = |line: &str| phrases.iter().all(|phrase| line.contains(phrase));
        assert!(
            remarks.lines().any(has_all),
            "no line has {phrases:?}:\n{remarks}"
        );
    }
}

/// Checks that the record names the inputs and the checkpoint that a result's attempt has read.
fn check_provenance(claim: &Claim, stamp: Stamp) {
    if stamp.resumed.is_some() {
        assert!(claim.may_have_resumed, "{claim:#?}");
    }

    // The grid has no provenance of the other files.
    if ["current", "superseded"].contains(&claim.status.as_str()) {
        assert_eq!(claim.model_size, stamp.model, "{claim:#?}");
        assert_eq!(claim.resumed_attempt, stamp.resumed, "{claim:#?}");
        assert_eq!(
            claim.may_have_resumed,
            stamp.resumed.is_some(),
            "{claim:#?}"
        );
    }
}
