//! Streams the stdout and stderr of tasks to those of this process.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use futures::{StreamExt, TryStreamExt, stream};
use proto::v1::{self, LogStream, ReadLogsRequest, TaskState};
use tokio::{sync::Semaphore, task::JoinSet, time::timeout};

use crate::{
    connection::context,
    failure::Failure,
    grammar::pattern::Pattern,
    terminal::{self, Sink},
    view::{
        call_frames::FrameDecoder,
        outcome,
        times::{Moment, moment},
    },
};

/// Tasks of an array that are followed at once.
const PARALLEL_TASKS: usize = 16;
/// When a job has ended and nothing came of its logs for so many rounds in which the grid answered, nothing more will.
const QUIET_ROUNDS: u32 = 5;
const ROUND_INTERVAL: Duration = Duration::from_secs(1);
/// Lines of several tasks are buffered until complete. A line longer than this is split, with a warning.
const MAX_LINE_BYTES: usize = 16 << 20;

/// The choice of logs, and the options for showing them.
#[derive(Debug, Clone, Default)]
pub struct Selection {
    /// One stream, or both.
    pub stream: LogStream,
    /// Number of the attempt; 0: the latest.
    pub attempt: u32,
    /// Whether both streams go to stderr, to keep stdout free.
    pub all_to_stderr: bool,
    /// Whether remarks are suppressed.
    pub quiet: bool,
    /// Only lines that match.
    pub grep: Option<Pattern>,
    /// The time before which lines are left out.
    pub since: Moment,
    /// Lines begin with the name of their task even if its job has no other.
    pub named: bool,
    /// The Python function whose result frames are on standard output, if these are to be shown as sentences.
    pub function: Option<String>,
    /// A status line that makes way for the first output.
    pub status: Option<indicatif::ProgressBar>,
}

impl Selection {
    /// Whether this time is known and lies before `since`.
    pub fn is_too_early(&self, time: Option<prost_types::Timestamp>) -> bool {
        moment(time)
            .zip(self.since)
            .is_some_and(|(time, since)| time < since)
    }
}

/// Writes the log of one task where it belongs.
pub struct Printer {
    /// `42.7 | ` in front of each line, when there are several.
    prefix: Option<String>,
    selection: Selection,
    stdout: Part,
    stderr: Part,
    frames: Option<FrameDecoder>,
}

#[derive(Default)]
struct Part {
    /// The line that has not ended yet, where lines are prefixed or filtered.
    line: Vec<u8>,
    /// Bytes of a character that has not ended yet, on a terminal.
    rest: Vec<u8>,
}

impl Printer {
    /// A printer for one task; with `several`, each line begins with the task's name.
    pub fn new(job: u64, index: u64, several: bool, selection: &Selection) -> Self {
        let prefix = (several || selection.named).then(|| format!("{job}.{index} | "));
        let frames = selection.function.as_deref().map(FrameDecoder::new);
        Self {
            prefix,
            selection: selection.clone(),
            stdout: Part::default(),
            stderr: Part::default(),
            frames,
        }
    }

    /// Writes a piece.
    pub fn piece(
        &mut self,
        stream: LogStream,
        data: &[u8],
        lost_bytes: u64,
    ) -> Result<(), Failure> {
        if let Some(line) = self.selection.status.take_if(|_| !data.is_empty()) {
            super::status::finish(&line);
        }
        let translated = self
            .frames
            .as_mut()
            .filter(|_| stream == LogStream::Stdout)
            .map(|frames| frames.piece(data));
        self.bytes(stream, translated.as_deref().unwrap_or(data))?;
        if lost_bytes > 0 {
            let name = if stream == LogStream::Stdout {
                "stdout"
            } else {
                "stderr"
            };
            let task = self.prefix.as_deref().unwrap_or_default();
            let note = format!("{task}{lost_bytes} bytes of {name} were lost with their worker");
            terminal::note(self.selection.quiet, &note);
        }
        Ok(())
    }

    fn bytes(&mut self, stream: LogStream, data: &[u8]) -> Result<(), Failure> {
        let (part, sink) = match stream {
            LogStream::Stderr => (&mut self.stderr, Sink::Stderr),
            _ if self.selection.all_to_stderr => (&mut self.stdout, Sink::Stderr),
            _ => (&mut self.stdout, Sink::Stdout),
        };
        if self.prefix.is_none() && self.selection.grep.is_none() {
            return Ok(sink.write(data, &mut part.rest)?);
        }
        let prefix = self.prefix.as_deref().unwrap_or_default();
        if part.line.len() + data.len() > MAX_LINE_BYTES && !data.contains(&b'\n') {
            part.line.push(b'\n');
            let note = format!(
                "{prefix}a line of more than {} MiB was split here",
                MAX_LINE_BYTES >> 20
            );
            terminal::note(self.selection.quiet, &note);
        }
        let text = prefixed(prefix, self.selection.grep.as_ref(), &mut part.line, data);
        Ok(sink.write(&text, &mut part.rest)?)
    }

    /// Ends a last line that has no newline.
    pub fn finish(&mut self) -> Result<(), Failure> {
        if let Some(rest) = self.frames.as_mut().map(FrameDecoder::finish) {
            self.bytes(LogStream::Stdout, &rest)?;
        }
        for stream in [LogStream::Stdout, LogStream::Stderr] {
            let part = if stream == LogStream::Stdout {
                &self.stdout
            } else {
                &self.stderr
            };
            if !part.line.is_empty() {
                self.bytes(stream, b"\n")?;
            }
        }
        Ok(())
    }
}

/// The lines that are whole with these bytes and match, each behind the prefix; what is left stays in `line`.
fn prefixed(prefix: &str, grep: Option<&Pattern>, line: &mut Vec<u8>, data: &[u8]) -> Vec<u8> {
    let mut text = Vec::with_capacity(line.len() + data.len() + prefix.len());
    let mut take_whole = |line: &mut Vec<u8>| {
        let Some(content) = line.strip_suffix(b"\n") else {
            return;
        };
        if grep.is_none_or(|grep| grep.matches(content)) {
            text.extend_from_slice(prefix.as_bytes());
            text.extend_from_slice(line);
        }
        line.clear();
    };
    take_whole(line);
    for piece in data.split_inclusive(|byte| *byte == b'\n') {
        line.extend_from_slice(piece);
        take_whole(line);
    }
    text
}

/// A request for what one task writes.
pub fn request(job_id: u64, index: u64, selection: &Selection, follow: bool) -> ReadLogsRequest {
    let attempt = selection.attempt;
    let stream = selection.stream.into();
    let since_ms = selection
        .since
        .map_or(0, |since| since.as_millisecond().max(0) as u64);
    ReadLogsRequest {
        job_id,
        index,
        attempt,
        stream,
        follow,
        since_ms,
        copies: true,
        ..ReadLogsRequest::default()
    }
}

/// Copies a task's log to its end. A task that never started has none.
pub async fn copy(
    grid: &client::Grid,
    request: ReadLogsRequest,
    printer: &mut Printer,
    moved: &AtomicU64,
) -> Result<(), Failure> {
    let mut logs = grid.jobs().logs(request);
    loop {
        match logs.next().await {
            Ok(Some(piece)) => {
                moved.fetch_add(1, Ordering::Relaxed);
                printer.piece(piece.stream, &piece.data, piece.lost_bytes)?;
            }
            Ok(None) => return printer.finish(),
            Err(error) => {
                printer.finish()?;
                return Err(error.into());
            }
        }
    }
}

/// Copies the logs of several tasks side by side.
pub async fn tasks(
    grid: &client::Grid,
    logs: Vec<(ReadLogsRequest, Printer)>,
) -> Result<(), Failure> {
    let copies = logs.into_iter().map(|(request, mut printer)| async move {
        copy(grid, request, &mut printer, &AtomicU64::new(0)).await
    });
    stream::iter(copies)
        .buffer_unordered(PARALLEL_TASKS)
        .try_collect()
        .await
}

/// Follows all tasks of a job until it has ended and its logs are written. Returns the job as the watch saw it last.
pub async fn job(
    grid: &client::Grid,
    job: &v1::Job,
    selection: &Selection,
) -> Result<v1::Job, Failure> {
    let several = job.task_count > 1;
    let mut followers = Followers::new(grid, job.id, several, selection);
    let request = v1::WatchJobsRequest {
        job_ids: vec![job.id],
        tasks: several,
        ..Default::default()
    };
    let mut watch = grid.jobs().watch(request);
    let mut last = job.clone();
    loop {
        let message = tokio::select! {
            message = watch.next() => message?,
            // A failure to write ends the command; a task's log that can't be read doesn't.
            ended = followers.next_ended() => { ended?; continue }
        };
        if let Some(newest) = message.jobs.into_iter().next_back() {
            last = newest;
        }
        if several {
            if message.reset {
                followers.list(grid).await?;
            }
            for task in &message.tasks {
                followers.see(task);
            }
        } else if has_started(&last) && !selection.is_too_early(last.end_time) {
            let index = only_index(grid, &last).await?;
            followers.begin(index);
        }
        if outcome::job_ended(&last) {
            break;
        }
    }
    if several {
        followers.list(grid).await?;
    }
    followers.finish().await?;
    Ok(last)
}

/// The index of the one task of a job, which need not be 0.
async fn only_index(grid: &client::Grid, job: &v1::Job) -> Result<u64, Failure> {
    let request = v1::ListTasksRequest {
        job_id: job.id,
        page_size: 1,
        ..v1::ListTasksRequest::default()
    };
    let page = grid.jobs().list_tasks(request).await?;
    Ok(page.tasks.first().map_or(0, |task| task.index))
}

/// Whether any task of a job has ever been given to a worker and may have written something.
fn has_started(job: &v1::Job) -> bool {
    let counts = job.tasks.unwrap_or_default();
    job.start_time.is_some()
        || counts.running + counts.leased + counts.succeeded + counts.failed > 0
}

struct Followers {
    grid: client::Grid,
    job: u64,
    several: bool,
    selection: Selection,
    begun: BTreeSet<u64>,
    copies: JoinSet<Result<(), Failure>>,
    places: Arc<Semaphore>,
    moved: Arc<AtomicU64>,
}

impl Followers {
    fn new(grid: &client::Grid, job: u64, several: bool, selection: &Selection) -> Self {
        Self {
            grid: grid.clone(),
            job,
            several,
            selection: selection.clone(),
            begun: BTreeSet::new(),
            copies: JoinSet::new(),
            places: Arc::new(Semaphore::new(PARALLEL_TASKS)),
            moved: Arc::default(),
        }
    }

    fn see(&mut self, task: &v1::Task) {
        if self.selection.is_too_early(task.end_time) {
            return;
        }
        let wrote = matches!(
            task.state(),
            TaskState::Running | TaskState::Succeeded | TaskState::Failed
        );
        if wrote || (task.attempt > 0 && outcome::task_ended(task)) {
            self.begin(task.index);
        }
    }

    /// Tasks that a watch doesn't tell of, because they changed before it began.
    async fn list(&mut self, grid: &client::Grid) -> Result<(), Failure> {
        let states = [
            TaskState::Running,
            TaskState::Succeeded,
            TaskState::Failed,
            TaskState::Cancelled,
        ];
        let states = states.map(i32::from).to_vec();
        let request = v1::ListTasksRequest {
            job_id: self.job,
            states,
            ..v1::ListTasksRequest::default()
        };
        let pages = grid.jobs().each_page_of_tasks(request, |tasks| {
            tasks.iter().for_each(|task| self.see(task));
            true
        });
        Ok(pages.await?)
    }

    fn begin(&mut self, index: u64) {
        if !self.begun.insert(index) {
            return;
        }
        let request = request(self.job, index, &self.selection, true);
        let mut printer = Printer::new(self.job, index, self.several, &self.selection);
        let grid = self.grid.clone();
        let places = self.places.clone();
        let moved = self.moved.clone();
        self.copies.spawn(async move {
            let _place = places.acquire_owned().await;
            copy(&grid, request, &mut printer, &moved).await
        });
    }

    /// Waits for a copy to end; for ever when there is none.
    async fn next_ended(&mut self) -> Result<(), Failure> {
        match self.copies.join_next().await {
            Some(ended) => self.judge(ended),
            None => std::future::pending().await,
        }
    }

    fn judge(
        &self,
        ended: Result<Result<(), Failure>, tokio::task::JoinError>,
    ) -> Result<(), Failure> {
        match ended {
            Ok(Err(Failure::Grid(error))) => {
                terminal::note(
                    self.selection.quiet,
                    &format!("a log can't be read: {error}"),
                );
                Ok(())
            }
            Ok(other) => other,
            Err(failed) => Err(Failure::local(format!("a log reader failed: {failed}"))),
        }
    }

    /// Waits for the rest of the logs, as long as something comes or the grid is away.
    async fn finish(&mut self) -> Result<(), Failure> {
        let mut quiet = 0;
        while quiet < QUIET_ROUNDS {
            let before = self.moved.load(Ordering::Relaxed);
            quiet = match timeout(ROUND_INTERVAL, self.copies.join_next()).await {
                Ok(None) => return Ok(()),
                Ok(Some(ended)) => self.judge(ended).map(|()| 0)?,
                Err(_) if self.moved.load(Ordering::Relaxed) != before => 0,
                Err(_) => timeout(ROUND_INTERVAL, context::job(&self.grid, self.job))
                    .await
                    .map_or(0, |_| quiet + 1),
            };
        }
        terminal::note(
            self.selection.quiet,
            "can't tell whether the logs are complete; printed everything available",
        );
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_sees_whole_lines_without_their_prefix() {
        let grep: Pattern = "^ab$".parse().unwrap();
        let mut line = Vec::new();
        let pieces = b"ab\nabc\n7\nab\n".chunks(2);
        let text: Vec<u8> = pieces
            .flat_map(|data| prefixed("7 | ", Some(&grep), &mut line, data))
            .collect();
        assert_eq!(text, b"7 | ab\n7 | ab\n");
    }

    #[test]
    fn lines_of_any_length_stay_whole_behind_their_prefix() {
        let long = [vec![b'x'; 300 << 10], b"\n".to_vec()].concat();
        let data = [&b"a\n\nb"[..], b"c\n", &long, b"end"].concat();
        let expected = [&b"7 | a\n7 | \n7 | bc\n7 | "[..], &long].concat();
        for piece in [1_000, 64 << 10, data.len()] {
            let mut line = Vec::new();
            let mut text = Vec::new();
            for data in data.chunks(piece) {
                text.extend(prefixed("7 | ", None, &mut line, data));
            }
            assert_eq!(
                (&text, &line[..]),
                (&expected, &b"end"[..]),
                "in pieces of {piece}"
            );
        }
    }
}
