//! The verbs of `millgrid task`, and `task exec`: a command or a shell beside a running task.

pub mod attach;
pub mod forward;
mod pipeline;
mod ps;
pub mod rsh;
mod usage;

use std::{
    collections::VecDeque,
    convert::Infallible,
    ffi::OsString,
    io::{self, IsTerminal, Read, Write},
    os::unix::ffi::OsStringExt,
    pin::pin,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use cli_base::{
    connection::context::{self, Context},
    failure::Failure,
    grammar::selector::Selector,
    terminal::{self, Sink, screen::LogWriter, signals::Signals},
};
use futures::{StreamExt, stream};
use proto::{
    limits::{EXEC_PIECE_BYTES, PIECES_IN_FLIGHT},
    v1::{
        ExecClose, ExecExit, ExecStart, ExecTaskRequest, ExecTaskResponse, ExecWrite, TerminalSize,
        exec_task_request::Step,
    },
};
use ratatui::crossterm::terminal::{disable_raw_mode, enable_raw_mode};
use tokio::{
    signal::unix::{SignalKind, signal},
    sync::Semaphore,
    task::spawn_blocking,
    time::{Instant, sleep},
};

use self::pipeline::{Pipeline, SPARE_CALLS};

/// The keep-alive interval; a worker kills a command after two minutes without one.
const KEEP_ALIVE: Duration = Duration::from_secs(15);
/// The timeout of the closing call.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(3);
/// The default command: a shell.
const SHELL: [&str; 3] = [
    "sh",
    "-c",
    "command -v bash > /dev/null && exec bash; exec sh",
];

/// The verbs of task.
#[derive(Debug, Clone, clap::Subcommand)]
#[command(before_help = "Examples:
  millgrid task exec 42.7 -- bash
  millgrid task ps 42.7
  millgrid task usage 42.7")]
pub enum Verb {
    /// Run a command with a running task's user, sandbox, limits, environment and directory, and exit with its exit code
    Exec(Exec),
    /// Make a port on which a running task listens available on this machine, and print the local address
    Forward(forward::Args),
    /// Show what a running task's processes wait for, their files and connections, and their Python stacks
    Ps(ps::Args),
    /// Show a task's use of CPUs, memory, disks and GPUs over time
    Usage(usage::Args),
}

#[derive(Debug, Clone, clap::Args)]
#[command(before_help = "Examples:
  millgrid task exec 42.7 -- bash      # a shell, which is closed when the task ends
  millgrid task exec 42.7 -- ls -l     # what the task has written so far")]
pub struct Exec {
    /// One task: 42.7, or 42 if the job has a single task
    task: Selector,
    /// Allocate a terminal [default: if standard input and output are terminals]
    #[arg(short, long)]
    tty: bool,
    /// Use pipes instead of a terminal
    #[arg(short = 'T', long, conflicts_with = "tty")]
    no_tty: bool,
    /// Has no effect, because standard input is always passed on; for `-it`, as in Docker and kubectl
    #[arg(short = 'i', long = "interactive", alias = "stdin", hide = true)]
    _interactive: bool,
    /// Program and arguments [default: bash, or sh]
    #[arg(last = true)]
    command: Vec<OsString>,
}

/// Runs a verb; its exit code.
pub async fn run(verb: Verb, context: &Context) -> Result<u8, Failure> {
    match verb {
        Verb::Exec(args) => exec(args, context).await,
        Verb::Forward(args) => forward::run(args, context).await,
        Verb::Ps(args) => ps::run(args, context).await.map(|()| 0),
        Verb::Usage(args) => usage::run(args, context).await,
    }
}

/// The index of the selected task; `None` for a job.
fn one_task(selector: &Selector) -> Result<Option<u64>, Failure> {
    if selector.single().is_none() && !selector.tasks.is_empty() {
        return Err(
            Failure::usage("", format!("`{selector}` names several tasks"))
                .hint("select one, e.g. `42.7`"),
        );
    }
    Ok(selector.single())
}

async fn exec(args: Exec, context: &Context) -> Result<u8, Failure> {
    let index = one_task(&args.task)?;
    let grid = context.grid()?;
    let job_id = context::job_id(&grid, args.task.job).await?;
    let has_terminal =
        args.tty || (!args.no_tty && io::stdin().is_terminal() && io::stdout().is_terminal());
    let mut remote = RemoteCommand {
        has_terminal,
        ..RemoteCommand::new(grid, job_id, index)
    };
    let command = if args.command.is_empty() {
        SHELL.map(OsString::from).into()
    } else {
        args.command
    };
    let mut signals = Signals::new(&[libc::SIGHUP, libc::SIGINT, libc::SIGTERM]).map_err(local)?;
    let ended = tokio::select! {
        biased;
        signal = signals.any() => Ok(ExecExit { code: 128 + signal as u32, detail: String::new() }),
        ended = remote.run(command) => ended,
    };
    remote.close(ended, context).await
}

/// The command on its worker.
struct RemoteCommand {
    grid: client::Grid,
    /// The request fields that all steps share.
    request: ExecTaskRequest,
    has_terminal: bool,
    /// The most reads, and the most writes, that may be in flight.
    max_window: usize,
    /// The permits for [`SPARE_CALLS`].
    spare_calls: Arc<Semaphore>,
}

impl RemoteCommand {
    fn new(grid: client::Grid, job_id: u64, index: Option<u64>) -> Self {
        let request = ExecTaskRequest {
            job_id,
            index,
            attempt: 0,
            exec_id: client::request_id(),
            step: None,
        };
        Self {
            grid,
            request,
            has_terminal: false,
            max_window: 1,
            spare_calls: Arc::new(Semaphore::new(SPARE_CALLS)),
        }
    }

    async fn run(&mut self, command: Vec<OsString>) -> Result<ExecExit, Failure> {
        self.start(command, false).await?;
        let _raw = (self.has_terminal && io::stdin().is_terminal())
            .then(RawMode::enter)
            .transpose()
            .map_err(local)?;
        self.attend(self.copy_input()).await
    }

    async fn start(&mut self, command: Vec<OsString>, from_node: bool) -> Result<(), Failure> {
        let start = ExecStart {
            command: command
                .into_iter()
                .map(|word| word.into_vec().into())
                .collect(),
            terminal: self.has_terminal.then(size),
            term: std::env::var("TERM")
                .ok()
                .filter(|_| self.has_terminal)
                .unwrap_or_default(),
            from_node,
            ..ExecStart::default()
        };
        self.begin(start).await
    }

    async fn begin(&mut self, start: ExecStart) -> Result<(), Failure> {
        // Even the start may have to wait, if the windows of the caller's other commands fill its share of calls.
        self.grid = self.grid.for_transfer();
        let started = self.step(Some(Step::Start(start))).await?;
        self.request.attempt = started.attempt;

        if !self.grid.is_of_task() {
            self.max_window = (started.window as usize).clamp(1, PIECES_IN_FLIGHT);
        }
        Ok(())
    }

    /// Serves a started command until it ends; `input` feeds it.
    async fn attend(
        &self,
        input: impl Future<Output = Result<(), Failure>>,
    ) -> Result<ExecExit, Failure> {
        tokio::select! {
            ended = self.copy_output() => ended,
            Err(failure) = input => Err(failure),
            Err(failure) = self.keep_alive() => Err(failure),
        }
    }

    /// Kills the command if it still runs; its exit code.
    async fn close(
        self,
        ended: Result<ExecExit, Failure>,
        context: &Context,
    ) -> Result<u8, Failure> {
        if !matches!(&ended, Err(Failure::Grid(error)) if error.code() == tonic::Code::PermissionDenied)
        {
            self.forget().await;
        }
        let ExecExit { code, detail } = ended?;
        if !detail.is_empty() {
            context.note(&detail);
        }
        Ok(u8::try_from(code).unwrap_or(u8::MAX))
    }

    /// Ends the session on the worker.
    async fn forget(mut self) {
        self.grid = self.grid.until(Instant::now() + CLOSE_TIMEOUT);
        // If this fails, the worker kills the command after its caller's silence.
        let _ = self.step(Some(Step::Close(ExecClose {}))).await;
    }

    async fn step(&self, step: Option<Step>) -> Result<ExecTaskResponse, Failure> {
        loop {
            let answer = self
                .grid
                .jobs()
                .exec(ExecTaskRequest {
                    step: step.clone(),
                    ..self.request.clone()
                })
                .await?;
            if !answer.pending {
                return Ok(answer);
            }
        }
    }

    async fn copy_output(&self) -> Result<ExecExit, Failure> {
        let mut reads = Pipeline::of_reads(self);
        let mut writers = [Sink::Stdout, Sink::Stderr].map(LogWriter::new);
        let has_terminal = self.has_terminal;
        loop {
            let ExecTaskResponse {
                stdout,
                stderr,
                exit,
                ..
            } = reads.read().await?;
            // A pager may block the write for long, while input and signs of life go on.
            let written = spawn_blocking(move || {
                if has_terminal {
                    io::stdout()
                        .write_all(&stdout)
                        .and_then(|()| io::stdout().flush())?;
                } else {
                    writers[0].write(&stdout)?;
                }
                writers[1].write(&stderr).map(|()| writers)
            });
            writers = written
                .await
                .map_err(io::Error::from)
                .flatten()
                .map_err(local)?;
            if let Some(exit) = exit {
                return Ok(exit);
            }
        }
    }

    async fn copy_input(&self) -> Result<(), Failure> {
        let read = || {
            let mut piece = vec![0; EXEC_PIECE_BYTES];
            io::stdin()
                .read(&mut piece)
                .map(|length| Bytes::from(piece).slice(..length))
        };
        self.feed(async || {
            spawn_blocking(read)
                .await
                .map_err(io::Error::from)
                .flatten()
                .map_err(local)
        })
        .await
    }

    /// Sends the pieces that `read` returns, up to an empty one.
    async fn feed(&self, read: impl AsyncFnMut() -> Result<Bytes, Failure>) -> Result<(), Failure> {
        // The stream keeps an unfinished read while `select!` handles an answer.
        let mut pieces = pin!(stream::unfold(read, |mut read| async {
            Some((read().await, read))
        }));
        let mut writes = Pipeline::of_writes(self);
        let mut unanswered: VecDeque<Bytes> = VecDeque::new();
        let mut has_more = true;

        loop {
            let data = tokio::select! {
                biased;
                answer = writes.next() => {
                    let written = answer?.written as usize;
                    let offered = unanswered.pop_front().unwrap_or_default();
                    if written == 0 {
                        return Ok(());
                    }
                    if written >= offered.len() {
                        continue;
                    }
                    // A worker without a window may take a part. One with a window does so only when the input closes.
                    offered.slice(written..)
                }
                Some(piece) = pieces.next(), if has_more && writes.has_room() => piece?,
            };

            has_more &= !data.is_empty();
            unanswered.push_back(data.clone());
            writes.push(|number| Step::Write(ExecWrite { number, data }));
        }
    }

    /// Sends signs of life, which carry the size of the window.
    async fn keep_alive(&self) -> Result<Infallible, Failure> {
        let mut resized = signal(SignalKind::window_change()).map_err(local)?;
        loop {
            self.step(self.has_terminal.then(|| Step::Resize(size())))
                .await?;
            tokio::select! {
                _ = resized.recv() => {}
                () = sleep(KEEP_ALIVE) => {}
            }
        }
    }
}

/// A guard of the terminal's raw mode, in which every key goes to the command, Ctrl-C too.
struct RawMode;

impl RawMode {
    fn enter() -> io::Result<Self> {
        enable_raw_mode().map(|()| Self)
    }
}

impl Drop for RawMode {
    fn drop(&mut self) {
        let _ = disable_raw_mode();
    }
}

fn size() -> TerminalSize {
    let (rows, columns) =
        terminal::size().map_or((24, 80), |size| (size.lines as u32, size.columns as u32));
    TerminalSize { rows, columns }
}

fn local(error: io::Error) -> Failure {
    match error.kind() {
        io::ErrorKind::BrokenPipe => Failure::BrokenPipe,
        _ => Failure::local(format!("can't forward input and output: {error}")),
    }
}
