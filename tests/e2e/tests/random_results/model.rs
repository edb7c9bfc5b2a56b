//! The jobs that the test has submitted, and the files that their attempts really wrote.

use std::collections::{BTreeMap, BTreeSet};

use super::journal::{Files, Parameters, Run, Stamp};

/// Steps change only this many of the newest jobs, so that a long run doesn't slow down.
const RECENT_JOBS: usize = 8;

/// The part of the truth that a backup holds.
#[derive(Clone, Default)]
pub struct Model {
    pub jobs: BTreeMap<u64, Job>,
}

/// The options of a submit.
#[derive(Debug, Clone)]
pub struct Submission {
    pub work: Work,
    /// The version of the code that the job's next attempts must run.
    pub code: u64,
    pub has_optional_outputs: bool,
    pub reuse: Reuse,
    /// For a training, the version of the local file that was sent.
    pub notes: Option<u64>,
}

#[derive(Debug, Clone)]
pub enum Work {
    Single(Parameters),
    Sweep(Sweep),
    /// A task that waits for another job, and reads all its results.
    Merge {
        source: u64,
        /// Whether it waits for the source's success, and not just for its end.
        needs_success: bool,
        parameters: Parameters,
    },
}

/// The values of a sweep, in which `b` varies slowest.
#[derive(Debug, Clone)]
pub struct Sweep {
    pub a: Vec<u64>,
    pub b: Vec<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reuse {
    Never,
    ByIndex,
    ByRow,
}

#[derive(Debug, Clone)]
pub struct Job {
    pub submission: Submission,
    /// The tasks, by index.
    pub tasks: Vec<Task>,
    pub revision_count: usize,
    /// The number of the last observation that found the job changed.
    pub changed_at: u64,
    /// Whether Millgrid calls the job's results out of date.
    pub is_labelled: bool,
}

#[derive(Debug, Clone)]
pub struct Task {
    pub parameters: Parameters,
    pub state: String,
    /// The number of the latest attempt; 0 before the first.
    pub latest: u64,
    /// The attempts that ran or reused files, oldest first.
    pub attempts: Vec<Attempt>,
}

#[derive(Debug, Clone)]
pub struct Attempt {
    pub number: u64,
    /// The revision under which the attempt has succeeded; `None` if it has failed or was cancelled.
    pub revision: Option<u64>,
    pub files: Files,
    /// The files of the checkpoint that it left.
    pub saved: Files,
    /// The files that a merge has read.
    pub read: Files,
    /// The number of the observation that found the attempt.
    pub found_at: u64,
    pub storage: Storage,
}

/// The fate of an attempt's files on S3, from best to worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Storage {
    Intact,
    /// An attempt that a restore has lost may have overwritten the objects. A fetch must still find their copies.
    Displaced,
    /// The user has cleaned the job, or these are failed files of the cluster before a restore.
    Deleted,
}

/// The files that a command asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Listing {
    Results,
    Revision(u64),
    Failed,
    Checkpoints,
}

/// A file that a listing must have.
#[derive(Debug)]
pub struct ExpectedFile {
    pub index: u64,
    pub attempt: u64,
    pub revision: Option<u64>,
    /// The file's status in the record of a fetch.
    pub status: &'static str,
    pub content: String,
    pub storage: Storage,
}

impl Model {
    /// The ids of the jobs that steps may change, ascending. A job's dependents are newer, and so among them too.
    pub fn recent_ids(&self) -> Vec<u64> {
        let older = self.jobs.len().saturating_sub(RECENT_JOBS);
        self.jobs.keys().copied().skip(older).collect()
    }

    /// Whether a merge's result rests on other files than its source's present results, or on stale ones.
    pub fn is_stale(&self, job: &Job) -> bool {
        let (Some(source), Some(result)) = (job.source(), job.tasks[0].result()) else {
            return false;
        };

        let source = &self.jobs[&source];
        result.read != source.result_files() || self.is_stale(source)
    }
}

impl Job {
    pub fn new(submission: Submission) -> Self {
        let rows = match &submission.work {
            Work::Single(parameters) | Work::Merge { parameters, .. } => vec![*parameters],
            Work::Sweep(sweep) => sweep.rows(),
        };
        let task = |parameters| Task {
            parameters,
            state: String::new(),
            latest: 0,
            attempts: Vec::new(),
        };

        Self {
            submission,
            tasks: rows.into_iter().map(task).collect(),
            revision_count: 1,
            changed_at: 0,
            is_labelled: false,
        }
    }

    pub fn sweep(&self) -> Option<&Sweep> {
        match &self.submission.work {
            Work::Sweep(sweep) => Some(sweep),
            Work::Single(_) | Work::Merge { .. } => None,
        }
    }

    /// The job that a merge reads.
    pub fn source(&self) -> Option<u64> {
        match self.submission.work {
            Work::Merge { source, .. } => Some(source),
            Work::Single(_) | Work::Sweep(_) => None,
        }
    }

    pub fn has_task_in(&self, state: &str) -> bool {
        self.tasks.iter().any(|task| task.state == state)
    }

    /// Whether the job has results, and all of them are where they were published.
    pub fn has_intact_results(&self) -> bool {
        !self.files(Listing::Results).is_empty() && !self.has_lost_results()
    }

    /// Whether a clean or a restore may have taken a result, so that the grid can refuse a job that reads it.
    pub fn has_lost_results(&self) -> bool {
        let files = self.files(Listing::Results);
        files.values().any(|file| file.storage != Storage::Intact)
    }

    /// The revisions with results that must still exist.
    pub fn kept_revisions(&self) -> Vec<u64> {
        let has_kept_files = |revision: &u64| self.kept_files(Listing::Revision(*revision)) > 0;
        (0..self.revision_count as u64)
            .filter(has_kept_files)
            .collect()
    }

    /// The number of files in a listing that must still exist.
    pub fn kept_files(&self, listing: Listing) -> usize {
        let files = self.files(listing).into_values();
        files
            .filter(|file| file.storage != Storage::Deleted)
            .count()
    }

    /// Whether the files of a listing were made from different versions of the object on S3.
    pub fn mixes_inputs(&self, listing: Listing) -> bool {
        let files = self.files(listing).into_values();
        let versions = BTreeSet::from_iter(files.map(|file| Stamp::parse(&file.content).model));
        versions.len() > 1
    }

    /// The present results, laid out as in a `job:` input.
    pub fn result_files(&self) -> Files {
        let files = self.files(Listing::Results).into_iter();
        files.map(|(path, file)| (path, file.content)).collect()
    }

    /// The files of the last success of each task, superseded or not, laid out as in a `job:` input.
    pub fn last_succeeded_files(&self) -> Files {
        let mut files = Files::new();
        for (index, task) in (0..).zip(&self.tasks) {
            let success = task.attempts.iter().rfind(|one| one.revision.is_some());
            for (path, content) in success.iter().flat_map(|attempt| &attempt.files) {
                files.insert(self.place(index, path), content.clone());
            }
        }
        files
    }

    /// The files of the success before a good run of the same task, if the same code made both.
    pub fn outputs_replaced_by(&self, run: &Run) -> Option<Files> {
        let attempts = &self.tasks[run.stamp.index as usize].attempts;
        let is_earlier_success =
            |attempt: &&Attempt| attempt.revision.is_some() && attempt.number < run.stamp.attempt;
        let files = &attempts.iter().rfind(is_earlier_success)?.files;

        let has_same_code = Stamp::parse(files.values().next()?).code == run.stamp.code;
        has_same_code.then(|| files.clone())
    }

    /// The files of a listing, by their paths in a fetched directory.
    pub fn files(&self, listing: Listing) -> BTreeMap<String, ExpectedFile> {
        let mut files = BTreeMap::new();
        for (index, task) in (0..).zip(&self.tasks) {
            for attempt in task.listed_attempts(listing) {
                let directory = match listing {
                    Listing::Failed => format!("attempt-{}/", attempt.number),
                    Listing::Results | Listing::Revision(_) | Listing::Checkpoints => String::new(),
                };
                let (contents, status) = match listing {
                    Listing::Checkpoints => (&attempt.saved, "checkpoint"),
                    _ => (&attempt.files, task.status_of(attempt)),
                };

                for (path, content) in contents {
                    let file = ExpectedFile {
                        index,
                        attempt: attempt.number,
                        revision: attempt.revision,
                        status,
                        content: content.clone(),
                        storage: attempt.storage,
                    };
                    files.insert(self.place(index, &format!("{directory}{path}")), file);
                }
            }
        }
        files
    }

    /// The path of a task's file among those of the whole job.
    pub fn place(&self, index: u64, path: &str) -> String {
        match self.sweep() {
            Some(_) => format!("{index}/{path}"),
            None => path.to_owned(),
        }
    }

    /// Notes a fate of the files of the attempts that `is_affected` selects.
    pub fn degrade(&mut self, storage: Storage, is_affected: impl Fn(&Attempt) -> bool) {
        for attempt in self.tasks.iter_mut().flat_map(|task| &mut task.attempts) {
            if is_affected(attempt) {
                attempt.storage = attempt.storage.max(storage);
            }
        }
    }
}

impl Sweep {
    fn rows(&self) -> Vec<Parameters> {
        let mut rows = Vec::new();
        for &b in &self.b {
            rows.extend(self.a.iter().map(|&a| Parameters { a, b }));
        }
        rows
    }
}

impl Task {
    /// The attempt whose files are the task's result.
    pub fn result(&self) -> Option<&Attempt> {
        let has_succeeded = self.state == "succeeded";
        self.attempts
            .last()
            .filter(|attempt| has_succeeded && attempt.number == self.latest)
    }

    fn status_of(&self, attempt: &Attempt) -> &'static str {
        if attempt.revision.is_none() {
            "failed"
        } else if self
            .result()
            .is_some_and(|result| result.number == attempt.number)
        {
            "current"
        } else {
            "superseded"
        }
    }

    fn listed_attempts(&self, listing: Listing) -> Vec<&Attempt> {
        let is_listed = |attempt: &&Attempt| match listing {
            Listing::Results => self.status_of(attempt) == "current",
            Listing::Revision(revision) => attempt.revision == Some(revision),
            Listing::Failed => attempt.revision.is_none(),
            Listing::Checkpoints => attempt.number == self.latest,
        };
        self.attempts.iter().filter(is_listed).collect()
    }
}
