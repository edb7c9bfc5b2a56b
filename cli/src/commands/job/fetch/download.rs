//! Downloads a job's files page by page, and notes which attempt each came from.

use std::collections::{BTreeMap, BTreeSet};

use cli_base::{
    connection::context::Context,
    failure::Failure,
    terminal::progress,
    tracking::results,
    view::{out_of_date::OutOfDate, rows, some},
};
use futures::{StreamExt, stream};
use indicatif::ProgressBar;
use proto::v1::{
    IndexRange, Job, ListResultsRequest, ListTasksRequest, ResultFile, Task, TaskState,
};

use super::{
    directory::{Directory, Fetched, Place, TaskResult},
    record::{FetchedAttempt, FetchedFile, FetchedJob, Status},
    transfer::{Transfer, Transfers},
};
use crate::commands::job::Object;

/// The number of concurrent downloads.
const PARALLEL_DOWNLOADS: usize = 8;
/// The most tasks that one request names one by one.
const NAMED_TASKS: usize = 200;

/// The download of one job's files into a directory.
pub(super) struct Downloader<'a> {
    pub job: &'a Job,
    pub directory: &'a Directory<'a>,
    pub out_of_date: Option<&'a OutOfDate>,
    pub requester_pays: bool,
    pub grid: &'a client::Grid,
    pub context: &'a Context,
}

/// The answers of the grid during a download.
#[derive(Default)]
pub(super) struct Listed {
    /// All files, including those that no longer exist.
    pub objects: Vec<Object>,
    /// The revisions under which the files' tasks have superseded results.
    pub superseded_revisions: BTreeSet<u32>,
}

/// One page of files that is being downloaded.
struct Page<'p> {
    request: &'p ListResultsRequest,
    files: &'p [ResultFile],
    /// The files' tasks, by index.
    tasks: &'p BTreeMap<u64, Task>,
}

/// The reasons to read a page again.
#[derive(Default)]
struct Obstacles {
    is_denied: bool,
    needs_copies: bool,
}

impl Downloader<'_> {
    /// The present results of the tasks whose files an earlier fetch has recorded as current.
    pub async fn present_results(
        &self,
        earlier: &FetchedJob,
    ) -> Result<BTreeMap<u64, Option<TaskResult>>, Failure> {
        let indexes: BTreeSet<u64> = earlier
            .tasks
            .iter()
            .filter(|task| task.status == Status::Current)
            .map(|task| task.index)
            .collect();
        let tasks = self.tasks(indexes, ListTasksRequest::default()).await?;

        let mut results = BTreeMap::new();
        for (index, task) in tasks {
            let result = (task.state() == TaskState::Succeeded).then(|| TaskResult {
                attempt: task.attempt,
                revision: task.revision,
                is_out_of_date: self.is_out_of_date(index),
            });
            results.insert(index, result);
        }
        Ok(results)
    }

    /// Downloads page by page, since the URLs of a page expire. Each file is in `fetched` as soon as it is written.
    pub async fn all(
        &self,
        mut request: ListResultsRequest,
        fetched: &mut Fetched,
    ) -> Result<Listed, Failure> {
        let bar = progress::bar(
            !self.context.globals.quiet,
            0,
            "fetching {bytes}  {elapsed}",
        );
        let mut listed = Listed::default();
        let mut settled = BTreeSet::new();
        let mut uses_links = true;

        loop {
            let mut answer = results::page(&request, self.grid, self.context).await?;
            if !uses_links {
                for file in &mut answer.files {
                    file.download_url.clear();
                    file.copy_download_url.clear();
                }
            }

            let tasks = self.tasks_of(&answer.files).await?;
            let page = Page {
                request: &request,
                files: &answer.files,
                tasks: &tasks,
            };
            let settled_before = settled.len();
            let obstacles = self.download(&page, &mut settled, fetched, &bar).await?;

            // Most fetches need no copy, and signing their URLs takes the coordinator as long again.
            if obstacles.needs_copies {
                request.copies = true;
                continue;
            }
            if obstacles.is_denied {
                // The same page has new URLs. Fresh ones are refused where the coordinators may not read.
                if settled.len() == settled_before {
                    let note = "S3 refuses the grid's links; trying your own AWS credentials";
                    bar.suspend(|| self.context.note(note));
                    uses_links = false;
                }
                continue;
            }

            let revisions = tasks.values().flat_map(|task| &task.superseded_revisions);
            listed.superseded_revisions.extend(revisions);
            for file in answer.files {
                listed.objects.push(Object::new(self.job.id, file));
            }

            if answer.next_page_token.is_empty() {
                fetched.is_finished = true;
                return Ok(listed);
            }
            request.page_token = answer.next_page_token;
            settled.clear();
        }
    }

    /// The tasks of some files, with their rows and attempts.
    async fn tasks_of(&self, files: &[ResultFile]) -> Result<BTreeMap<u64, Task>, Failure> {
        let indexes: BTreeSet<u64> = files.iter().map(|file| file.index).collect();
        let details = ListTasksRequest {
            rows: true,
            attempts: true,
            ..ListTasksRequest::default()
        };
        self.tasks(indexes, details).await
    }

    /// The tasks with these indexes, with the parts that `details` asks for.
    async fn tasks(
        &self,
        indexes: BTreeSet<u64>,
        details: ListTasksRequest,
    ) -> Result<BTreeMap<u64, Task>, Failure> {
        let ranges = Vec::from_iter(indexes.into_iter().map(|index| IndexRange {
            first: index,
            last: index,
            step: 1,
        }));

        let mut tasks = BTreeMap::new();
        for ranges in ranges.chunks(NAMED_TASKS) {
            let request = ListTasksRequest {
                job_id: self.job.id,
                ranges: ranges.to_vec(),
                ..details.clone()
            };
            let pages = self.grid.jobs().each_page_of_tasks(request, |page| {
                tasks.extend(page.into_iter().map(|task| (task.index, task)));
                true
            });
            pages.await?;
        }
        Ok(tasks)
    }

    /// Downloads the files of a page that aren't `settled` yet.
    async fn download(
        &self,
        page: &Page<'_>,
        settled: &mut BTreeSet<Place>,
        fetched: &mut Fetched,
        bar: &ProgressBar,
    ) -> Result<Obstacles, Failure> {
        let wanted = self.wanted(page, settled)?;
        for place in wanted.keys() {
            self.directory.make_way(place);
        }

        let transfers =
            &Transfers::new(page.request, page.files, self.requester_pays, self.context)?;
        let mut outcomes = stream::iter(wanted)
            .map(|(place, file)| async move {
                let transfer = transfers.fetch(file, &place).await;
                (place, file, transfer)
            })
            .buffer_unordered(PARALLEL_DOWNLOADS);

        let mut obstacles = Obstacles::default();
        while let Some((place, file, transfer)) = outcomes.next().await {
            match transfer? {
                Transfer::Done(written) => {
                    bar.inc(written.size);
                    if written.overwritten {
                        bar.suspend(|| self.note_overwrite(file, &place));
                    }
                    self.add(page, file, written, fetched);
                }
                Transfer::Overwritten if !page.request.copies => {
                    obstacles.needs_copies = true;
                    continue;
                }
                Transfer::Missing | Transfer::Overwritten => {
                    fetched.missing.insert(place.name.clone());
                }
                Transfer::Denied => {
                    obstacles.is_denied = true;
                    continue;
                }
            }
            settled.insert(place);
        }
        Ok(obstacles)
    }

    /// The files of a page by their places. Workers report the paths, so all are checked before any is written.
    fn wanted<'p>(
        &self,
        page: &Page<'p>,
        settled: &BTreeSet<Place>,
    ) -> Result<BTreeMap<Place, &'p ResultFile>, Failure> {
        let mut wanted = BTreeMap::new();
        for file in page.files {
            let place = self.place(file, page.request.failed)?;
            // A file with several destinations is read where that needs no credentials.
            let is_better = !wanted.contains_key(&place) || !file.download_url.is_empty();
            if is_better && !settled.contains(&place) {
                wanted.insert(place, file);
            }
        }
        Ok(wanted)
    }

    fn place(&self, file: &ResultFile, failed: bool) -> Result<Place, Failure> {
        let spec = self.job.spec.as_ref();
        let is_array = self.job.task_count > 1 || spec.is_some_and(|spec| spec.array.is_some());
        let task = if is_array {
            format!("{}/", file.index)
        } else {
            String::new()
        };
        let attempt = if failed {
            format!("attempt-{}/", file.attempt)
        } else {
            String::new()
        };
        self.directory
            .place(&format!("{task}{attempt}{}", file.path))
    }

    /// Adds a file that was written to the entry of its attempt.
    fn add(&self, page: &Page<'_>, file: &ResultFile, written: FetchedFile, fetched: &mut Fetched) {
        let attempt = fetched
            .attempts
            .entry((file.index, file.attempt))
            .or_insert_with(|| self.attempt_of(page, file));
        attempt.files.push(written);
    }

    fn attempt_of(&self, page: &Page<'_>, file: &ResultFile) -> FetchedAttempt {
        let task = page.tasks.get(&file.index);
        let mut attempts = task.into_iter().flat_map(|task| &task.attempts);
        let attempt = attempts.find(|attempt| attempt.number == file.attempt);
        let if_latest = task.filter(|task| task.attempt == file.attempt);

        let status = status_of(file, page.request);
        let spec = self.job.spec.as_ref();

        FetchedAttempt {
            index: file.index,
            attempt: file.attempt,
            revision: file.revision.or(attempt.map(|attempt| attempt.revision)),
            parameters: task.and_then(|task| rows::json(&task.row)),
            status,
            out_of_date: status == Status::Current && self.is_out_of_date(file.index),
            reused_from: if_latest.and_then(|task| some(task.reused_job_id)),
            resumed: file.attempt > 1 && spec.is_some_and(|spec| spec.checkpoint.is_some()),
            files: Vec::new(),
        }
    }

    fn is_out_of_date(&self, index: u64) -> bool {
        self.out_of_date.is_some_and(|all| all.includes(index))
    }

    fn note_overwrite(&self, file: &ResultFile, place: &Place) {
        let url = &file.url;
        let path = place.path.display();
        self.context.note(&format!(
            "{url} was overwritten after it was published: `{path}` has the newer content"
        ));
    }
}

fn status_of(file: &ResultFile, request: &ListResultsRequest) -> Status {
    if request.failed {
        Status::Failed
    } else if file.superseded {
        Status::Superseded
    } else {
        Status::Current
    }
}
