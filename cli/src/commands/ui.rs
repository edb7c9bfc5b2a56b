//! `millgrid ui`: serves the dashboard on loopback until it is interrupted.

use std::{
    future::pending,
    io::{self, BufRead, IsTerminal},
    process::Stdio,
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use cli_base::{
    connection::{
        context::{self, Context},
        globals::Globals,
        oidc::Browser,
    },
    failure::Failure,
    grammar::selector::JobRef,
    loopback,
    terminal::signals::Signals,
    view::output::{self, Format},
};
use proto::v1::GetCallerRequest;
use tokio::{process::Command, sync::mpsc, time::sleep_until};

use crate::dashboard::{Access, Server, Session};

const DEFAULT_PORT: u16 = 7270;
/// The pause between reads of a terminal that belongs to another job of the shell.
const BACKGROUND_PAUSE: Duration = Duration::from_millis(500);

/// Arguments of ui.
#[derive(Debug, Clone, clap::Args)]
#[command(before_help = "Examples:
  millgrid ui                         # open the dashboard in your browser
  millgrid ui last                    # open your newest job
  millgrid ui --no-browser            # only print the link, for use through `ssh -L`")]
pub struct Args {
    /// The job to open: an ID or `last`
    job: Option<JobRef>,
    /// The port on 127.0.0.1; 0 for any [default: 7270, or any if that is taken]
    #[arg(long, value_name = "N")]
    port: Option<u16>,
    /// Print the link without opening a browser
    #[arg(long)]
    no_browser: bool,
    /// Refuse every change, such as cancelling a job
    #[arg(long)]
    read_only: bool,
}

/// Serves the dashboard until a signal or `--timeout` ends it.
pub async fn run(args: Args, context: &Context) -> Result<(), Failure> {
    let grid = context.grid()?;
    // A grid that is missing at the start is an error; later the page waits for it.
    grid.identities()
        .caller(GetCallerRequest::default())
        .await?;
    let view = match args.job {
        Some(job) => format!(
            "jobs/{}",
            context::job(&grid, context::job_id(&grid, job).await?)
                .await?
                .id
        ),
        None => String::new(),
    };
    let listener = match args.port {
        Some(port) => loopback::bind(port)?,
        None => loopback::bind(DEFAULT_PORT).or_else(|_| loopback::bind(0))?,
    };
    let port = listener.local_addr()?.port();
    let access = Arc::new(Access::default());
    let new_link = || {
        format!(
            "http://127.0.0.1:{port}/#/{view}?code={}",
            access.new_code(Instant::now())
        )
    };
    let print = |url: String| match context.globals.output {
        Some(Format::Json | Format::Jsonl) => output::json_line(&serde_json::json!({ "url": url })),
        _ => output::line(&url),
    };
    let session = Session {
        read_only: args.read_only,
        version: env!("CARGO_PKG_VERSION"),
        context: context.config.context.clone(),
        flags: flags(&context.globals),
    };
    let deadline = grid.deadline();
    tokio::spawn(loopback::serve(
        listener,
        Server::new(grid, session, Arc::clone(&access)),
    ));
    let mut signals = Signals::new(&[libc::SIGINT, libc::SIGTERM])?;

    print(new_link())?;
    match Browser::find() {
        _ if args.no_browser => {}
        Browser::Here(program) => {
            // The browser gets a link of its own, so that the printed one still works if it doesn't start. Its own
            // process group keeps Ctrl-C from closing it.
            let mut browser = Command::new(&program);
            browser.arg(new_link()).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).process_group(0);
            if let Err(error) = browser.spawn() {
                context.note(&format!("can't start `{}`: {error}; open the link yourself", program.display()));
            }
        }
        Browser::Elsewhere => context.note(&format!(
            "to open the link on another machine, first run `ssh -L {port}:127.0.0.1:{port} THIS_HOST` there"
        )),
    }
    context
        .note("a link works once, within a minute; press Enter for a new one, and Ctrl-C to stop");

    let mut lines = lines();
    let timeout = || async move {
        match deadline {
            Some(deadline) => sleep_until(deadline).await,
            None => pending().await,
        }
    };
    loop {
        tokio::select! {
            Some(()) = lines.recv() => print(new_link())?,
            _ = signals.any() => return Ok(()),
            () = timeout() => return Ok(()),
        }
    }
}

/// The options of this command line that chose the grid.
fn flags(globals: &Globals) -> Vec<String> {
    let path =
        |path: &Option<std::path::PathBuf>| path.as_ref().map(|path| path.display().to_string());
    let options = [
        ("context", globals.context.clone()),
        ("endpoint", globals.endpoint.clone()),
        ("ca", path(&globals.ca)),
        ("cert", path(&globals.cert)),
        ("key", path(&globals.key)),
    ];
    let given = options
        .into_iter()
        .filter(|(name, _)| globals.flags.iter().any(|flag| flag == name));
    given
        .filter_map(|(name, value)| Some([format!("--{name}"), value?]))
        .flatten()
        .collect()
}

/// A message for each line of the standard input.
fn lines() -> mpsc::Receiver<()> {
    let (sender, lines) = mpsc::channel(1);
    // SAFETY: ignoring a signal installs no handler. A read of the terminal by `millgrid ui &` then fails, instead of
    // stopping the process.
    #[allow(unsafe_code)]
    unsafe {
        libc::signal(libc::SIGTTIN, libc::SIG_IGN);
    }
    thread::spawn(move || {
        let mut input = io::stdin().lock();
        loop {
            match input.skip_until(b'\n') {
                Ok(1..) if sender.blocking_send(()).is_ok() => {}
                Err(_) if input.is_terminal() => thread::sleep(BACKGROUND_PAUSE),
                Ok(_) | Err(_) => return,
            }
        }
    });
    lines
}
