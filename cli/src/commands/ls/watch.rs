//! `millgrid ls --watch`

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    hash::{DefaultHasher, Hasher},
    io::Write,
    time::Duration,
};

use cli_base::{
    failure::Failure,
    terminal::{self, colour},
    tracking::live_list::{self, LiveJobList},
    view::{
        self, outcome,
        output::{Format, Formatter, PagedList},
    },
};
use proto::v1::{GetJobRequest, Job, ListJobsRequest};
use tokio::time::{Instant, sleep};

/// The interval between redraws of the table.
const REDRAW_INTERVAL: Duration = Duration::from_millis(250);
/// The interval between checks that the grid answers: a quiet stream looks like one that is being reopened.
const PROBE_INTERVAL: Duration = Duration::from_secs(3);
/// The number of jobs whose last line is remembered.
const REMEMBERED_JOBS: usize = 1_000_000;

/// Lists jobs and follows their changes; only a failure or a signal ends it.
pub async fn run(
    grid: &client::Grid,
    filter: ListJobsRequest,
    limit: usize,
    output: Formatter,
) -> Result<(), Failure> {
    let part = PagedList::endless(output)?;
    // A grid that is missing at the start is an error; later it is waited for.
    probe(grid).await?;
    if output.format() != Format::Table || terminal::size().is_none() {
        return lines(grid, &filter, limit, part).await;
    }
    let board = RefCell::default();
    let heard = Cell::new(Instant::now());
    let probing = async {
        loop {
            sleep(PROBE_INTERVAL).await;
            if probe(grid).await.is_ok() {
                heard.set(Instant::now());
            }
        }
    };
    tokio::select! {
        Err(error) = live_list::follow(grid, &filter, limit, &board) => Err(error.into()),
        failed = draw(&board, &heard, output) => failed,
        never = probing => never,
    }
}

async fn probe(grid: &client::Grid) -> Result<(), client::Error> {
    grid.jobs()
        .list(ListJobsRequest {
            page_size: 1,
            ..Default::default()
        })
        .await
        .map(drop)
}

/// Draws the table over itself. No mode of the terminal is changed, so any signal may end the process.
async fn draw(
    board: &RefCell<LiveJobList>,
    heard: &Cell<Instant>,
    output: Formatter,
) -> Result<(), Failure> {
    let mut drawn = String::new();
    loop {
        sleep(REDRAW_INTERVAL).await;
        let Some(size) = terminal::size() else {
            continue;
        };
        let board = board.borrow();
        // The header, the last line and the cursor need a line each.
        let max_rows = size.lines.saturating_sub(3);
        let rows: Vec<_> = board
            .jobs()
            .take(max_rows)
            .map(view::job::Job::from)
            .collect();
        let more = board.more || board.jobs().nth(max_rows).is_some();
        let status = live_list::silence(heard.get()).unwrap_or_else(|| match more {
            true => format!("watching the newest {}; Ctrl-C ends", rows.len()),
            false => "watching; Ctrl-C ends".to_owned(),
        });
        let status = terminal::cut(&status, size.columns);
        let table = output
            .table(&rows)
            .text(Some(size.columns), colour::on_stdout());
        let frame: String = table
            .lines()
            .take(max_rows + 1)
            .chain([&*status])
            .flat_map(|line| ["\x1b[2K", line, "\n"])
            .collect();
        if frame != drawn {
            // The screen's earlier content is scrolled away, not overwritten.
            let scroll = "\n".repeat(if drawn.is_empty() { size.lines } else { 0 });
            let mut out = std::io::stdout().lock();
            write!(out, "{scroll}\x1b[H{frame}\x1b[J")?;
            out.flush()?;
            drawn = frame;
        }
    }
}

/// Writes the list, then a line for each change of a job that is in it, enters it or leaves it.
async fn lines(
    grid: &client::Grid,
    filter: &ListJobsRequest,
    limit: usize,
    mut part: PagedList,
) -> Result<(), Failure> {
    let mut watch = live_list::watch(grid, filter);
    let mut written = PrintedJobs::default();
    let mut write = |written: &mut PrintedJobs, jobs: &[Job]| {
        part.add(
            &jobs
                .iter()
                .filter(|job| written.is_news(job, filter))
                .map(view::job::Job::from)
                .collect::<Vec<_>>(),
        )
    };
    loop {
        let news = watch.next().await?;
        write(&mut written, &news.jobs)?;
        if !news.reset {
            continue;
        }
        let mut missing = written.unended();
        let mut pages = super::pages(grid.clone(), filter.clone(), super::FIRST_PAGE, limit);
        while let Some(jobs) = pages.recv().await.transpose()? {
            jobs.iter().for_each(|job| _ = missing.remove(&job.id));
            write(&mut written, &jobs)?;
        }
        // These jobs left the list while changes were lost.
        for job_id in missing {
            match grid
                .jobs()
                .get(GetJobRequest {
                    job_id,
                    last: false,
                })
                .await
            {
                Err(error) if error.code() == tonic::Code::NotFound => {
                    _ = written.0.remove(&job_id)
                }
                job => write(
                    &mut written,
                    &[Job {
                        spec: None,
                        parent: None,
                        ..job?
                    }],
                )?,
            }
        }
    }
}

/// For each job in the list: a hash of what was last written of it, and whether it had ended.
#[derive(Default)]
struct PrintedJobs(BTreeMap<u64, (u64, bool)>);

impl PrintedJobs {
    /// Whether the job is due a line, which then counts as written.
    fn is_news(&mut self, job: &Job, filter: &ListJobsRequest) -> bool {
        if !live_list::matches(filter, job) {
            return self.0.remove(&job.id).is_some() || live_list::concerns(filter, job);
        }
        if self.0.len() >= REMEMBERED_JOBS {
            self.0.pop_first();
        }
        // Watches tell of failures and lists don't.
        let mut hasher = DefaultHasher::new();
        hasher.write(
            &Job {
                failures: Vec::new(),
                ..job.clone()
            }
            .encode_to_vec(),
        );
        let now = (hasher.finish(), outcome::job_ended(job));
        self.0.insert(job.id, now) != Some(now)
    }

    fn unended(&self) -> BTreeSet<u64> {
        self.0
            .iter()
            .filter(|(_, (_, ended))| !ended)
            .map(|(id, _)| *id)
            .collect()
    }
}
