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

const CURSOR_HOME: &str = "\x1b[H";
const ERASE_LINE: &str = "\x1b[2K";
const ERASE_BELOW: &str = "\x1b[J";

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

        let frame = render(&board.borrow(), heard.get(), &size, output);
        if frame == drawn {
            continue;
        }

        // The screen's earlier content is scrolled away, not overwritten.
        let is_first_frame = drawn.is_empty();
        let scroll = "\n".repeat(if is_first_frame { size.lines } else { 0 });

        let mut out = std::io::stdout().lock();
        write!(out, "{scroll}{CURSOR_HOME}{frame}{ERASE_BELOW}")?;
        out.flush()?;
        drawn = frame;
    }
}

/// As many jobs as fit the terminal, and a status line. Each line erases the one that it replaces.
fn render(board: &LiveJobList, heard: Instant, size: &terminal::Size, output: Formatter) -> String {
    // The header, the last line and the cursor need a line each.
    let max_rows = size.lines.saturating_sub(3);
    let rows: Vec<_> = board
        .jobs()
        .take(max_rows)
        .map(view::job::Job::from)
        .collect();
    let has_more = board.more || board.jobs().nth(max_rows).is_some();

    let status = match live_list::silence(heard) {
        Some(warning) => warning,
        None if has_more => format!("watching the newest {}; Ctrl-C ends", rows.len()),
        None => "watching; Ctrl-C ends".to_owned(),
    };
    let status = terminal::cut(&status, size.columns);
    let table = output
        .table(&rows)
        .text(Some(size.columns), colour::on_stdout());

    let mut frame = String::new();
    for line in table.lines().take(max_rows + 1) {
        frame.extend([ERASE_LINE, line, "\n"]);
    }
    frame.extend([ERASE_LINE, status.as_str(), "\n"]);
    frame
}

/// Writes the list, then a line for each change of a job that is in it, enters it or leaves it.
async fn lines(
    grid: &client::Grid,
    filter: &ListJobsRequest,
    limit: usize,
    list: PagedList,
) -> Result<(), Failure> {
    let mut watch = live_list::watch(grid, filter);
    let mut printer = ChangePrinter {
        filter,
        list,
        printed: PrintedJobs::default(),
    };

    loop {
        let news = watch.next().await?;
        printer.print_changed(&news.jobs)?;
        if news.reset {
            printer.catch_up(grid, limit).await?;
        }
    }
}

/// Prints a line for each job that has changed since its last one.
struct ChangePrinter<'a> {
    filter: &'a ListJobsRequest,
    list: PagedList,
    printed: PrintedJobs,
}

impl ChangePrinter<'_> {
    fn print_changed(&mut self, jobs: &[Job]) -> Result<(), Failure> {
        let mut rows = Vec::new();
        for job in jobs {
            if self.printed.is_news(job, self.filter) {
                rows.push(view::job::Job::from(job));
            }
        }
        self.list.add(&rows)
    }

    /// Reads the whole list, because the watch has just begun or has lost changes.
    async fn catch_up(&mut self, grid: &client::Grid, limit: usize) -> Result<(), Failure> {
        let mut missing = self.printed.unended();
        let mut pages = super::pages(grid.clone(), self.filter.clone(), super::FIRST_PAGE, limit);
        while let Some(jobs) = pages.recv().await.transpose()? {
            for job in &jobs {
                missing.remove(&job.id);
            }
            self.print_changed(&jobs)?;
        }

        // These jobs left the list while changes were lost.
        for job_id in missing {
            self.refresh(grid, job_id).await?;
        }
        Ok(())
    }

    /// Prints a job's current state, or forgets the job if the grid no longer has it.
    async fn refresh(&mut self, grid: &client::Grid, job_id: u64) -> Result<(), Failure> {
        let request = GetJobRequest {
            job_id,
            last: false,
        };
        let job = match grid.jobs().get(request).await {
            Err(error) if error.code() == tonic::Code::NotFound => {
                self.printed.0.remove(&job_id);
                return Ok(());
            }
            answer => answer?,
        };

        let as_listed = Job {
            spec: None,
            parent: None,
            ..job
        };
        self.print_changed(&[as_listed])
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
