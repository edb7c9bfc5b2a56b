//! A directory that may hold the files of earlier fetches: which of them are strays, and which `--replace` deletes.
//!
//! *Invariant*: a file is deleted only if the record names it, its content is unchanged, and no link leads to it.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File, TryLockError},
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    thread,
    time::Duration,
};

use cli_base::{failure::Failure, local::destination, view::counted};
use proto::v1::ListResultsRequest;

use super::record::{self, FetchedAttempt, FetchedFile, FetchedJob, Record, Status};

/// The most other jobs that warnings name, and the most places of one job's files.
const NAMED: usize = 5;
/// The tries to lock a directory, and the pause after each: ten seconds in all.
const LOCK_TRIES: u32 = 500;
const LOCK_PAUSE: Duration = Duration::from_millis(20);

/// The destination of a fetch.
pub(super) struct Directory<'a> {
    pub path: &'a Path,
    /// Whether the files of earlier fetches are to be deleted.
    replaces: bool,
    /// The record before this fetch, or the reason why it can't be read.
    earlier: Result<Option<Record>, String>,
    /// With `replaces`: the files in that record, by path.
    replaceable: BTreeMap<String, FetchedFile>,
}

/// What one fetch has found and written so far.
#[derive(Default)]
pub(super) struct Fetched {
    /// The attempts with the files that were written.
    pub attempts: BTreeMap<(u64, u32), FetchedAttempt>,
    pub table: Option<FetchedFile>,
    /// The present result, if any, of each task whose files the record had as current; by index.
    pub results: BTreeMap<u64, Option<TaskResult>>,
    /// The paths of the files that were listed, and no longer exist on S3.
    pub missing: BTreeSet<String>,
    /// Whether all pages were listed and downloaded.
    pub is_finished: bool,
}

/// The attempt by which a task has succeeded.
pub(super) struct TaskResult {
    pub attempt: u32,
    pub revision: u32,
    pub is_out_of_date: bool,
}

impl TaskResult {
    fn is_of(&self, task: &FetchedAttempt) -> bool {
        task.attempt == self.attempt && task.revision.is_none_or(|number| number == self.revision)
    }
}

impl Fetched {
    /// The files that were written, without the table.
    pub fn files(&self) -> impl Iterator<Item = &FetchedFile> {
        self.attempts.values().flat_map(|attempt| &attempt.files)
    }
}

impl<'a> Directory<'a> {
    /// Reads the directory's record, if it has one.
    pub fn open(path: &'a Path, replaces: bool) -> Self {
        let earlier = Record::read(path).map_err(|error| error.to_string());

        let mut replaceable = BTreeMap::new();
        if replaces && let Ok(Some(record)) = &earlier {
            let files = record.jobs.iter().flat_map(FetchedJob::files);
            replaceable.extend(files.map(|file| (file.path.clone(), file.clone())));
        }

        Self {
            path,
            replaces,
            earlier,
            replaceable,
        }
    }

    /// Whether the directory has no record, not even a damaged one.
    pub fn lacks_record(&self) -> bool {
        matches!(self.earlier, Ok(None))
    }

    /// The files of this job that earlier fetches have written, if any.
    pub fn earlier_entry(&self, job: &FetchedJob) -> Option<&FetchedJob> {
        let record = self.earlier.as_ref().ok()?.as_ref()?;
        record.jobs.iter().find(|other| other.is_same_job(job))
    }

    /// The place of a file with this untrusted name. An output that is named like a record, at any depth, gets a prefix.
    pub fn place(&self, name: &str) -> Result<Place, Failure> {
        let parts = name.split('/').map(|part| {
            let is_reserved = part.eq_ignore_ascii_case(record::NAME);
            format!("{}{part}", if is_reserved { "output" } else { "" })
        });
        let path = destination::below(self.path, &Vec::from_iter(parts).join("/"))?;

        let below = path.strip_prefix(self.path).unwrap_or(&path);
        Ok(Place {
            name: below.to_string_lossy().into_owned(),
            path,
        })
    }

    /// With `--replace`, deletes the earlier files that keep a new one from being written: one in place of its directory,
    /// or those in a directory of its name. All others are deleted only when the download has succeeded.
    pub fn make_way(&self, place: &Place) {
        let directories = Path::new(&place.name).ancestors().skip(1);
        let above = directories.filter_map(|directory| self.replaceable.get(directory.to_str()?));

        let prefix = format!("{}/", place.name);
        let following = self.replaceable.range(prefix.clone()..);
        let below = following.map_while(|(path, file)| path.starts_with(&prefix).then_some(file));

        for file in above.chain(below) {
            self.delete(file);
        }
    }

    /// Records a fetch of `job`, however far it got, and carries out `--replace`. Returns remarks for the user.
    pub fn settle(
        &self,
        mut job: FetchedJob,
        request: &ListResultsRequest,
        fetched: &Fetched,
    ) -> Result<Vec<String>, Failure> {
        let _lock = self.lock();
        let mut record = Record::read(self.path).ok().flatten().unwrap_or_default();
        let had_jobs = !record.jobs.is_empty();

        let mut remarks = Vec::from_iter(self.remark_on_damage());
        remarks.extend(self.forget_overwritten(&mut record, &job, fetched));

        // Files that the grid has lost may have their last copy here.
        let deletes = self.replaces && fetched.is_finished && fetched.missing.is_empty();
        if deletes {
            remarks.extend(self.delete_earlier(&mut record, fetched));
        }

        if let Some(same) = record.jobs.iter().position(|one| one.is_same_job(&job)) {
            job.take_files_of(record.jobs.remove(same));
        }
        record.jobs.retain(|other| other.files().next().is_some());
        update_statuses(&mut job, request, fetched);
        // After a refusal, there is nothing that other files could be mistaken for.
        if fetched.is_finished || !fetched.attempts.is_empty() {
            remarks.extend(self.warn_of_strays(&record, &job, request, deletes));
        }

        add_files(&mut job, fetched);
        if job.files().next().is_some() {
            record.jobs.push(job);
        }
        if had_jobs || !record.jobs.is_empty() {
            record.jobs.sort_by_key(|job| job.job_id);
            record.write(self.path)?;
        }
        Ok(remarks)
    }

    /// Keeps other fetches from changing the record, as long as the result lives. Some file systems can't lock a
    /// directory, and the user's own script may hold the lock, so a fetch also goes on without it.
    fn lock(&self) -> Option<File> {
        let directory = File::open(self.path).ok()?;
        for _ in 0..LOCK_TRIES {
            match directory.try_lock() {
                Ok(()) => return Some(directory),
                Err(TryLockError::WouldBlock) => thread::sleep(LOCK_PAUSE),
                Err(TryLockError::Error(_)) => break,
            }
        }
        None
    }

    fn remark_on_damage(&self) -> Option<String> {
        let problem = self.earlier.as_ref().err()?;
        Some(format!(
            "warning: can't read `{}`, so the files of earlier fetches are neither named nor deleted: {problem}",
            self.path.join(record::NAME).display()
        ))
    }

    /// Takes the files out of the record that are gone or were just overwritten. Returns warnings about other jobs' results
    /// among the latter.
    fn forget_overwritten(
        &self,
        record: &mut Record,
        job: &FetchedJob,
        fetched: &Fetched,
    ) -> Vec<String> {
        let files = fetched.files().chain(&fetched.table);
        let written: BTreeSet<&str> = files.map(|file| file.path.as_str()).collect();
        let is_written = |file: &FetchedFile| written.contains(file.path.as_str());

        let mut warnings = Vec::new();
        for other in &mut record.jobs {
            let results = other.tasks.iter().flat_map(|task| &task.files);
            let count = results.filter(|file| is_written(file)).count();
            if count > 0 && !self.replaces && !other.is_same_job(job) && warnings.len() < NAMED {
                warnings.push(format!(
                    "warning: overwrote {} of {} in `{}`",
                    counted(count as u64, "file"),
                    title(other),
                    self.path.display()
                ));
            }

            other.retain_files(|file| !is_written(file) && self.find(file).is_some());
        }
        warnings
    }

    /// Deletes the unchanged files in the record. Returns a remark if there were any.
    fn delete_earlier(&self, record: &mut Record, fetched: &Fetched) -> Option<String> {
        // Where names ignore case, an earlier name may lead to a file that was just written.
        let identity = |file: &FetchedFile| {
            let found = fs::symlink_metadata(self.path.join(&file.path)).ok()?;
            Some((found.dev(), found.ino()))
        };
        let written: BTreeSet<_> = fetched.files().filter_map(identity).collect();

        let mut count = 0;
        for job in &mut record.jobs {
            job.retain_files(|file| {
                if identity(file).is_some_and(|found| written.contains(&found)) {
                    return false;
                }
                let is_deleted = self.delete(file);
                count += u64::from(is_deleted);
                !is_deleted
            });
        }
        (count > 0).then(|| format!("deleted {} of earlier fetches", counted(count, "file")))
    }

    /// Deletes a recorded file unless it has changed, and the directories that this empties. Returns whether it did.
    fn delete(&self, file: &FetchedFile) -> bool {
        let Some(path) = self.find(file).filter(|path| file.is_unchanged_at(path)) else {
            return false;
        };
        if fs::remove_file(&path).is_err() {
            return false;
        }

        for directory in path.ancestors().skip(1) {
            if directory == self.path || fs::remove_dir(directory).is_err() {
                break;
            }
        }
        true
    }

    /// The path of a recorded file, if it is still there, beneath the directory and behind no link.
    fn find(&self, file: &FetchedFile) -> Option<PathBuf> {
        let path = destination::below(self.path, &file.path).ok()?;
        let found = fs::symlink_metadata(&path).ok()?;
        (!found.is_dir()).then_some(path)
    }

    /// Warns of the files that could pass for results of this fetch: those of the `others`, and of the job's other runs.
    fn warn_of_strays(
        &self,
        others: &Record,
        job: &FetchedJob,
        request: &ListResultsRequest,
        has_deleted: bool,
    ) -> Vec<String> {
        let warning = |files: Vec<&FetchedFile>, origin: &str| {
            format!(
                "warning: `{}` also holds {} of {origin}: {}",
                self.path.display(),
                counted(files.len() as u64, "file"),
                places(&files)
            )
        };

        let mut warnings = Vec::new();
        for other in others.jobs.iter().take(NAMED) {
            warnings.push(warning(other.files().collect(), &title(other)));
        }
        if others.jobs.len() > NAMED {
            let count = (others.jobs.len() - NAMED) as u64;
            warnings.push(format!(
                "warning: and files of {}",
                counted(count, "other job")
            ));
        }

        let strays = job.tasks.iter().filter(|task| is_stray(task, request));
        let files: Vec<&FetchedFile> = strays.flat_map(|task| &task.files).collect();
        if !files.is_empty() {
            let origin = match request.revision {
                Some(_) => format!("another revision of job {}", job.job_id),
                None => format!("job {} that a retry has superseded", job.job_id),
            };
            warnings.push(warning(files, &origin));
        }

        if has_deleted && !warnings.is_empty() {
            warnings.push("these files were kept because they have changed since their fetch, or can't be deleted".to_owned());
        } else if !warnings.is_empty() && !self.replaces {
            warnings.push(format!(
                "`millgrid fetch {}{} --to DIR --replace` deletes what earlier fetches wrote, unless you have changed it",
                job.job_id,
                option_of(request)
            ));
        }
        warnings
    }
}

/// The place of a file in the directory.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Place {
    /// The path below the directory, as the record has it.
    pub name: String,
    pub path: PathBuf,
}

/// Brings the attempts of earlier fetches up to date, also those of tasks that this fetch didn't ask for.
fn update_statuses(job: &mut FetchedJob, request: &ListResultsRequest, fetched: &Fetched) {
    for task in job
        .tasks
        .iter_mut()
        .filter(|task| task.status == Status::Current)
    {
        if is_left_over(task, request, fetched) {
            task.supersede();
            continue;
        }

        match fetched.results.get(&task.index) {
            Some(Some(result)) if result.is_of(task) => task.out_of_date = result.is_out_of_date,
            Some(_) => task.supersede(),
            // Another fetch has added the task meanwhile, or this one has failed early.
            None => {}
        }
    }
}

/// Whether this fetch would have listed an earlier one's files if they were still their task's result. The attempt's number
/// can't tell, because after a restore another attempt may get it.
fn is_left_over(task: &FetchedAttempt, request: &ListResultsRequest, fetched: &Fetched) -> bool {
    let mut ranges = request.ranges.iter();
    let is_selected =
        request.ranges.is_empty() || ranges.any(|range| range.position(task.index).is_some());
    let lists_result = is_selected && !request.failed && request.revision.is_none();
    let lists_attempt = fetched.attempts.contains_key(&(task.index, task.attempt));

    // The files that were listed and written are no longer in the earlier entry.
    let was_listed = task
        .files
        .iter()
        .all(|file| fetched.missing.contains(&file.path));
    fetched.is_finished && (lists_result || lists_attempt) && !was_listed
}

/// Whether the files of an earlier fetch of the same job don't belong with those that were asked for now.
fn is_stray(task: &FetchedAttempt, request: &ListResultsRequest) -> bool {
    match (task.status, request.revision) {
        // Their directories name their attempts.
        (Status::Failed, _) => false,
        (_, Some(revision)) => task.revision != Some(revision),
        (status, None) => status == Status::Superseded,
    }
}

/// Adds the files that were written to a job's entry, in an order that doesn't depend on how they were fetched.
fn add_files(job: &mut FetchedJob, fetched: &Fetched) {
    let written = fetched.attempts.values().cloned();
    let mut tasks: Vec<FetchedAttempt> = written.chain(job.tasks.drain(..)).collect();

    // The sort is stable, so the first of equal attempts is this fetch's.
    let key = |task: &FetchedAttempt| (task.index, task.attempt, task.status, task.revision);
    tasks.sort_by_key(key);
    tasks.dedup_by(|later, first| {
        let is_same = key(later) == key(first);
        if is_same {
            first.files.append(&mut later.files);
        }
        is_same
    });

    for task in &mut tasks {
        // A file with several destinations may have been on two pages.
        task.files.sort_by(|one, other| one.path.cmp(&other.path));
        task.files.dedup_by(|one, other| one.path == other.path);
    }
    job.tasks = tasks;
    if fetched.table.is_some() {
        job.table.clone_from(&fetched.table);
    }
}

/// The option that selects a request's files. Without it, `--replace` would delete those very files.
fn option_of(request: &ListResultsRequest) -> String {
    match request.revision {
        Some(revision) => format!(" --revision {revision}"),
        None if request.failed => " --failed".to_owned(),
        None => String::new(),
    }
}

/// `job 42 (staffing)`
fn title(job: &FetchedJob) -> String {
    format!("job {} ({})", job.job_id, job.name)
}

/// The first entries of the directory that hold these files, such as `2/, 3/, tasks.csv`.
fn places(files: &[&FetchedFile]) -> String {
    let mut places = Vec::new();
    for file in files {
        let place = file.path.split_inclusive('/').next().unwrap_or_default();
        if places.contains(&place) {
            continue;
        }
        if places.len() == NAMED {
            places.push("...");
            break;
        }
        places.push(place);
    }
    places.join(", ")
}

#[cfg(test)]
mod tests;
