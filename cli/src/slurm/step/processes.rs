//! The processes of a step: started together, told together to end, and waited for.

use std::{
    collections::BTreeMap,
    fs, io,
    os::unix::process::{CommandExt, ExitStatusExt},
    process::{Command, ExitStatus, Stdio},
    thread::JoinHandle,
    time::{Duration, SystemTime},
};

use cli_base::{
    failure::Failure,
    grammar::slurm,
    terminal::{signals::Signals, tell},
};
use rustix::process::{Pid, Signal, kill_process};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep_until},
};

use super::{
    JobStep, SIGNAL, settings,
    streams::{self, Broadcast},
};

/// The time between SIGTERM and SIGKILL at a step's time limit: Slurm's default `KillWait`.
const KILL_WAIT: Duration = Duration::from_secs(30);

/// A child of this process.
#[derive(Debug)]
pub enum Member {
    /// The step's process of this rank.
    Rank(u32),
    /// A program that starts several of the step's processes, each under an `srun` that reports its end.
    Launcher {
        /// The launch agent, or `mpiexec`.
        command: Command,
        /// The text that the program reads before the step's input.
        header: String,
        /// The lowest rank that it starts.
        first_rank: u32,
    },
}

impl Member {
    /// `None` for a launcher.
    fn rank(&self) -> Option<u32> {
        match self {
            Self::Rank(rank) => Some(*rank),
            Self::Launcher { .. } => None,
        }
    }
}

/// Runs a single process. Without labels, a time limit or a warning signal it needs no supervision, and replaces this one.
pub fn run_one(step: &JobStep, rank: u32) -> Result<u8, Failure> {
    if step.label || step.settings.time_limit.is_some() || std::env::var_os(SIGNAL).is_some() {
        return supervise(step, vec![Member::Rank(rank)], false);
    }
    let error = prepare(step, Member::Rank(rank), None)?.0.exec();
    Ok(not_started(&step.command[0], &error))
}

/// Runs members to their end, and returns the highest of their exit codes. With `broadcasts`, each gets a copy of the
/// input; otherwise they share it.
pub fn supervise(step: &JobStep, members: Vec<Member>, broadcasts: bool) -> Result<u8, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let runtime =
        runtime.map_err(|error| Failure::local(format!("can't wait for processes: {error}")))?;
    runtime.block_on(wait(step, members, broadcasts.then(Broadcast::default)))
}

/// A member's command with its streams, and the threads that copy its output.
fn prepare(
    step: &JobStep,
    member: Member,
    broadcast: Option<&mut Broadcast>,
) -> Result<(Command, Vec<JoinHandle<()>>), Failure> {
    match member {
        Member::Rank(rank) => {
            let mut command = step.process(rank);
            let copies = connect_rank(&mut command, step, rank, broadcast)?;
            Ok((command, copies))
        }
        Member::Launcher {
            mut command,
            header,
            first_rank,
        } => {
            let copies = connect_launcher(&mut command, step, header, first_rank, broadcast)?;
            Ok((command, copies))
        }
    }
}

/// Connects the streams of one process. A stream that is reserved for another rank is `/dev/null`.
fn connect_rank(
    command: &mut Command,
    step: &JobStep,
    rank: u32,
    broadcast: Option<&mut Broadcast>,
) -> Result<Vec<JoinHandle<()>>, Failure> {
    let [only_output, only_error, only_input] = step.settings.only;
    let is_cut_off = |only: Option<u32>| only.is_some_and(|only| only != rank);

    if is_cut_off(only_input) {
        command.stdin(Stdio::null());
    } else if !step.input.is_empty() {
        command.stdin(streams::input(step, rank)?);
    } else if let Some(broadcast) = broadcast {
        broadcast.add(command, String::new())?;
    }

    let mut names = [step.output.as_str(), step.error.as_str()];
    for (name, only) in names.iter_mut().zip([only_output, only_error]) {
        if is_cut_off(only) {
            *name = "/dev/null";
        }
    }

    let label = step.label.then(|| format!("{rank}: "));
    streams::redirect(command, step, rank, names, label.as_deref())
}

/// Connects the streams of a launcher. The files of single processes are left to the `srun` behind it.
fn connect_launcher(
    command: &mut Command,
    step: &JobStep,
    header: String,
    first_rank: u32,
    broadcast: Option<&mut Broadcast>,
) -> Result<Vec<JoinHandle<()>>, Failure> {
    // Output from another node arrives in pieces, which would break into the lines of other processes.
    let prefix = broadcast.is_some().then_some("");

    if let Some(broadcast) = broadcast {
        broadcast.add(command, header)?;
    } else if has_shared_input(step) {
        command.stdin(streams::input(step, 0)?);
    }

    let names = [step.output.as_str(), step.error.as_str()];
    let shared_names = names.map(|name| if streams::is_shared(name) { name } else { "" });
    streams::redirect(command, step, first_rank, shared_names, prefix)
}

fn has_shared_input(step: &JobStep) -> bool {
    !step.input.is_empty() && streams::is_shared(&step.input)
}

/// The signal that processes get before the time limit, and the time until then. Nodes must agree on that moment, because
/// their processes save a checkpoint together.
fn warning(step: &JobStep) -> Option<(Signal, Duration)> {
    let asked = slurm::signal(&std::env::var(SIGNAL).ok()?).ok()?;
    let deadline = step
        .settings
        .job_deadline_s
        .or_else(settings::job_deadline_s)?;
    let now = SystemTime::now()
        .duration_since(SystemTime::UNIX_EPOCH)
        .ok()?;
    let Some(signal) = number(&asked.name) else {
        tell!(
            "srun: warning: --signal={} is not supported; no signal is sent before the time limit",
            asked.name
        );
        return None;
    };
    Some((
        signal,
        Duration::from_secs(deadline.saturating_sub(asked.seconds)).saturating_sub(now),
    ))
}

fn number(name: &str) -> Option<Signal> {
    let named = [
        ("HUP", Signal::HUP),
        ("INT", Signal::INT),
        ("QUIT", Signal::QUIT),
        ("KILL", Signal::KILL),
        ("USR1", Signal::USR1),
        ("USR2", Signal::USR2),
        ("TERM", Signal::TERM),
        ("CONT", Signal::CONT),
        ("STOP", Signal::STOP),
        ("ABRT", Signal::ABORT),
        ("ALRM", Signal::ALARM),
        ("PIPE", Signal::PIPE),
        ("TSTP", Signal::TSTP),
        ("TTIN", Signal::TTIN),
        ("TTOU", Signal::TTOU),
        ("URG", Signal::URG),
        ("WINCH", Signal::WINCH),
        ("XCPU", Signal::XCPU),
        ("XFSZ", Signal::XFSZ),
    ];
    let number = name.parse::<i32>().ok();
    named
        .into_iter()
        .find(|(one, signal)| *one == name || Some(signal.as_raw()) == number)
        .map(|(_, signal)| signal)
}

/// A member that was started.
struct Running {
    /// `None` once it has ended.
    process: Option<Pid>,
    /// `None` for a launcher.
    rank: Option<u32>,
}

/// The members that were started.
#[derive(Default)]
struct Children {
    /// The threads that copy their output.
    copies: Vec<JoinHandle<()>>,
    running: Vec<Running>,
    /// Yields the index in `running` and the status of each member that ends.
    ends: JoinSet<(usize, io::Result<ExitStatus>)>,
}

async fn wait(
    step: &JobStep,
    members: Vec<Member>,
    mut broadcast: Option<Broadcast>,
) -> Result<u8, Failure> {
    let mut signals = Signals::new(&[
        libc::SIGTERM,
        libc::SIGINT,
        libc::SIGHUP,
        libc::SIGQUIT,
        libc::SIGALRM,
        libc::SIGUSR1,
        libc::SIGUSR2,
        libc::SIGURG,
    ])?;
    let shared_input = has_shared_input(step)
        .then(|| streams::input(step, 0))
        .transpose()?;

    let mut children = Children::default();
    for member in members {
        let rank = member.rank();
        let prepared = prepare(step, member, broadcast.as_mut());
        let (command, copies) = prepared.inspect_err(|_| stop(&children.running))?;

        let program = command.get_program().to_string_lossy().into_owned();
        if let Err(error) = children.spawn(command, rank) {
            stop(&children.running);
            return Ok(not_started(&program, &error));
        }
        children.copies.extend(copies);
    }

    match (broadcast, shared_input) {
        (Some(broadcast), Some(file)) => broadcast.start(file),
        (Some(broadcast), None) if step.input.is_empty() => broadcast.start(io::stdin()),
        // Dropping the broadcast ends each launcher's input after its header.
        _ => {}
    }

    let code = children.watch(step, &mut signals).await?;
    for copy in children.copies {
        let _ = copy.join();
    }
    Ok(code)
}

impl Children {
    fn spawn(&mut self, command: Command, rank: Option<u32>) -> io::Result<()> {
        let mut child = tokio::process::Command::from(command).spawn()?;
        let process = child.id().and_then(|id| Pid::from_raw(id as i32));

        let index = self.running.len();
        self.running.push(Running { process, rank });
        self.ends.spawn(async move { (index, child.wait().await) });
        Ok(())
    }

    /// Passes signals on and enforces the step's limits until all members have ended. Returns the step's exit code.
    async fn watch(&mut self, step: &JobStep, signals: &mut Signals) -> Result<u8, Failure> {
        let Self { running, ends, .. } = self;

        let warning = warning(step);
        let warning_signal = warning.map(|(signal, _)| signal);
        let warning_delay = warning.map_or(Duration::ZERO, |(_, delay)| delay);
        let mut warning_timer = std::pin::pin!(tokio::time::sleep(warning_delay));
        let mut is_warning_pending = warning.is_some();

        let mut term_at = step.settings.time_limit.map(|limit| Instant::now() + limit);
        let mut kill_at = None;
        let mut is_stopped = false;
        let mut code: u8 = 0;

        loop {
            tokio::select! {
                ended = ends.join_next() => {
                    let Some(ended) = ended else {
                        return Ok(code);
                    };
                    let (index, status) = ended.map_err(|error| Failure::local(format!("a process is lost: {error}")))?;
                    running[index].process = None;
                    let member_code = exit_code(step, running[index].rank, status?);

                    // `--wait` counts from the first end.
                    kill_at = kill_at.or(step.settings.wait.map(|wait| Instant::now() + wait));

                    // The processes that are stopped here don't hide the code of the one that failed.
                    if !is_stopped {
                        code = code.max(member_code);
                    }
                    if code != 0 && step.kill_on_bad_exit && !is_stopped {
                        is_stopped = true;
                        stop(running);
                    }
                }
                number = signals.any() => match Signal::from_named_raw(number) {
                    Some(Signal::URG) => stop(running),
                    // Slurm's `srun` ignores it too.
                    Some(Signal::ALARM) => {}
                    signal => send(running, |_| signal),
                },
                Some(()) = reach(term_at) => {
                    tell!("srun: error: *** STEP {} CANCELLED DUE TO TIME LIMIT ***", step.file("%J", 0));
                    term_at = None;
                    kill_at = Some(Instant::now() + KILL_WAIT);
                    // The `srun` behind a launcher has the same limit.
                    send_to_trees(running, Signal::TERM);
                }
                Some(()) = reach(kill_at), if !is_stopped => {
                    tell!("srun: error: killing the remaining tasks of step {}, because of --wait or --time", step.file("%J", 0));
                    is_stopped = true;
                    code = code.max(128 + libc::SIGKILL as u8);
                    stop(running);
                }
                () = &mut warning_timer, if is_warning_pending => {
                    is_warning_pending = false;
                    // The `srun` behind a launcher warns its processes by itself.
                    send(running, |rank| rank.and(warning_signal));
                }
            }
        }
    }
}

async fn reach(time: Option<Instant>) -> Option<()> {
    sleep_until(time?).await;
    Some(())
}

/// Ends the members that still run. A launcher couldn't pass SIGKILL on, so SIGURG asks the `srun` behind it to send that.
/// `mpiexec` and older releases ignore SIGURG, and need SIGTERM.
fn stop(running: &[Running]) {
    send_to_trees(running, Signal::KILL);
    for signal in [Signal::URG, Signal::TERM] {
        send(running, |rank| rank.is_none().then_some(signal));
    }
}

/// Signals the step's processes on this node, and their descendants.
fn send_to_trees(running: &[Running], signal: Signal) {
    let parent_and_child = |entry: fs::DirEntry| {
        let child = Pid::from_raw(entry.file_name().to_str()?.parse().ok()?)?;
        let stat = fs::read_to_string(entry.path().join("stat")).ok()?;
        Some((
            stat.rsplit_once(") ")?
                .1
                .split(' ')
                .nth(1)?
                .parse::<i32>()
                .ok()?,
            child,
        ))
    };
    let mut children: BTreeMap<i32, Vec<Pid>> = BTreeMap::new();
    for (parent, child) in fs::read_dir("/proc")
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(parent_and_child)
    {
        children.entry(parent).or_default().push(child);
    }
    let mut pending: Vec<Pid> = running
        .iter()
        .filter_map(|one| one.rank.and(one.process))
        .collect();
    while let Some(process) = pending.pop() {
        let _ = kill_process(process, signal);
        pending.extend(
            children
                .remove(&process.as_raw_nonzero().get())
                .unwrap_or_default(),
        );
    }
}

/// Sends each member that still runs the signal for its rank.
fn send(running: &[Running], signal: impl Fn(Option<u32>) -> Option<Signal>) {
    for (process, signal) in running
        .iter()
        .filter_map(|one| one.process.zip(signal(one.rank)))
    {
        // The error for a process that has just exited is harmless.
        let _ = kill_process(process, signal);
    }
}

fn exit_code(step: &JobStep, rank: Option<u32>, status: ExitStatus) -> u8 {
    let (code, how) = match (status.code(), status.signal().unwrap_or(0)) {
        (Some(code), _) => ((code & 0xff) as u8, format!("Exited with exit code {code}")),
        (None, signal) => (
            128u8.saturating_add(u8::try_from(signal).unwrap_or(0)),
            format!("Ended by signal {signal}"),
        ),
    };
    if let Some(rank) = rank.filter(|_| code != 0) {
        tell!(
            "srun: error: {}: task {rank}: {how}",
            step.layout.name(rank)
        );
    }
    code
}

/// Reports why a program could not start; returns the errno as the exit code, as Slurm's `srun` does.
fn not_started(program: &str, error: &io::Error) -> u8 {
    tell!("srun: error: execve(): {program}: {error}");
    error
        .raw_os_error()
        .and_then(|code| u8::try_from(code).ok())
        .unwrap_or(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warning_signals_are_known_by_name_and_by_number() {
        for (name, raw) in [
            ("XCPU", libc::SIGXCPU),
            ("URG", libc::SIGURG),
            ("ALRM", libc::SIGALRM),
        ] {
            assert_eq!(number(name).map(Signal::as_raw), Some(raw));
            assert_eq!(number(&raw.to_string()), number(name));
        }
        assert_eq!(number("NONE"), None);
    }
}
