//! A program's own log, which goes to standard error.
//!
//! A thread of its own writes the lines, so a reader that stops, or a disk that hangs, holds up nothing else. A program must
//! therefore call [`flush`] before it exits, and use [`print()`] in place of `eprintln!`.

mod backlog;

use std::{
    backtrace::{Backtrace, BacktraceStatus},
    fmt::Display,
    io, panic,
    sync::{Arc, OnceLock},
    thread,
    time::Duration,
};

use serde::{Deserialize, Serialize};
pub use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::writer::BoxMakeWriter;

use self::backlog::Backlog;

/// The time that an exit waits for a reader.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// Holds `None` if the writing thread couldn't start. It is a static, as the subscriber and the panic hook are.
static BACKLOG: OnceLock<Option<Arc<Backlog>>> = OnceLock::new();

/// The format of log lines.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// Plain text.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

/// Starts the log, and sends the messages of panics there. A second call in the same process panics.
pub fn start(filter: EnvFilter, format: LogFormat) {
    let writer = match backlog() {
        Some(backlog) => BoxMakeWriter::new(Arc::clone(backlog)),
        None => BoxMakeWriter::new(io::stderr),
    };
    panic::set_hook(Box::new(print_panic));

    let subscriber = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(writer)
        .with_ansi(false);
    match format {
        LogFormat::Text => subscriber.init(),
        LogFormat::Json => subscriber.json().init(),
    }
}

/// Writes a plain line to standard error, in order with the log.
pub fn print(line: impl Display) {
    match backlog() {
        Some(backlog) => backlog.add(format!("{line}\n").into_bytes()),
        None => eprintln!("{line}"),
    }
}

/// Waits until the log is written, for at most two seconds.
pub fn flush() {
    if let Some(Some(backlog)) = BACKLOG.get() {
        backlog.await_empty(FLUSH_TIMEOUT);
    }
}

fn backlog() -> Option<&'static Arc<Backlog>> {
    BACKLOG.get_or_init(|| start_writer().ok()).as_ref()
}

fn start_writer() -> io::Result<Arc<Backlog>> {
    let backlog = Arc::new(Backlog::default());
    let read = Arc::clone(&backlog);

    thread::Builder::new()
        .name("stderr".to_owned())
        .spawn(move || {
            loop {
                let lines = read.write_to(&mut io::stderr());
                if lines > 0 {
                    tracing::warn!(
                        lines,
                        "dropped log lines, because standard error wasn't read"
                    );
                }
            }
        })?;
    Ok(backlog)
}

fn print_panic(panic: &panic::PanicHookInfo<'_>) {
    let thread = thread::current();
    let name = thread.name().unwrap_or("<unnamed>");
    print(format_args!("thread '{name}' {panic}"));

    let backtrace = Backtrace::capture();
    if backtrace.status() == BacktraceStatus::Captured {
        print(backtrace);
    }
    flush();
}
