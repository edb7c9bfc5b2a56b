//! The processes of a step: started together, told together to end, and waited for.

use std::{
    fs::{File, OpenOptions},
    io::{self, BufRead, BufReader, PipeReader, Read, Write},
    os::unix::{
        fs::OpenOptionsExt,
        process::{CommandExt, ExitStatusExt},
    },
    path::Path,
    process::{Command, ExitStatus, Stdio},
    time::{Duration, SystemTime},
};

use rustix::process::{Pid, Signal, kill_process};

use super::{SIGNAL, Step, process};
use crate::{failure::Failure, grammar::slurm, signals::Signals, terminal::tell};

/// Runs the step to its end. Its exit code is the highest of its processes'.
pub fn run(step: &Step) -> Result<u8, Failure> {
    let warning = warning();
    if step.count == 1 && !step.label && warning.is_none() {
        // A single process without labels or a warning signal needs no supervision, and replaces this one.
        let (mut command, _) = process(step, 0)?;
        return Ok(not_started(step, &command.exec()));
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| Failure::local(format!("can't wait for processes: {error}")))?;
    runtime.block_on(wait(step, warning))
}

/// The signal that processes get before the time limit, and its timing.
fn warning() -> Option<(Signal, Duration)> {
    let asked = slurm::signal(&std::env::var(SIGNAL).ok()?).ok()?;
    let deadline: u64 = std::env::var("MILLGRID_DEADLINE").ok()?.parse().ok()?;
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).ok()?.as_secs();
    let Some(signal) = number(&asked.name) else {
        tell!("srun: warning: --signal={} is not supported; no signal is sent before the time limit", asked.name);
        return None;
    };
    Some((signal, Duration::from_secs(deadline.saturating_sub(asked.seconds).saturating_sub(now))))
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
    named.into_iter().find(|(one, signal)| *one == name || Some(signal.as_raw()) == number).map(|(_, signal)| signal)
}

async fn wait(step: &Step, warning: Option<(Signal, Duration)>) -> Result<u8, Failure> {
    let mut children = tokio::task::JoinSet::new();
    let mut running: Vec<Option<Pid>> = Vec::new();
    let mut copies = Vec::new();
    for rank in 0..step.count {
        let (command, labelled) = process(step, rank).inspect_err(|_| tell(&running, Signal::KILL))?;
        let mut child = match tokio::process::Command::from(command).spawn() {
            Ok(child) => child,
            Err(error) => {
                tell(&running, Signal::KILL);
                return Ok(not_started(step, &error));
            }
        };
        running.push(child.id().and_then(|id| Pid::from_raw(id as i32)));
        copies.extend(labelled.into_iter().map(|(from, to)| std::thread::spawn(move || copy(from, rank, to))));
        children.spawn(async move { (rank, child.wait().await) });
    }
    let mut signals = Signals::new(&[libc::SIGTERM, libc::SIGINT, libc::SIGHUP, libc::SIGUSR1, libc::SIGUSR2])?;
    let (early, after) = warning.map_or((None, Duration::ZERO), |(signal, after)| (Some(signal), after));
    let mut due = std::pin::pin!(tokio::time::sleep(after));
    let (mut warned, mut code) = (early.is_none(), 0);
    loop {
        tokio::select! {
            ended = children.join_next() => {
                let Some(ended) = ended else { break };
                let (rank, status) = ended.map_err(|error| Failure::local(format!("a process is lost: {error}")))?;
                running[rank as usize] = None;
                code = code.max(exit_code(rank, status?));
            }
            number = signals.any() => Signal::from_named_raw(number).into_iter().for_each(|signal| tell(&running, signal)),
            () = &mut due, if !warned => {
                warned = true;
                early.into_iter().for_each(|signal| tell(&running, signal));
            }
        }
    }
    for copy in copies {
        let _ = copy.join();
    }
    Ok(code)
}

/// Sends a signal to the processes that still run.
fn tell(running: &[Option<Pid>], signal: Signal) {
    for process in running.iter().flatten() {
        // The error for a process that has just exited is harmless.
        let _ = kill_process(*process, signal);
    }
}

fn exit_code(rank: u32, status: ExitStatus) -> u8 {
    let node = std::env::var("SLURMD_NODENAME").unwrap_or_default();
    match (status.code(), status.signal()) {
        (Some(0), _) => 0,
        (Some(code), _) => {
            tell!("srun: error: {node}: task {rank}: Exited with exit code {code}");
            (code & 0xff) as u8
        }
        (None, signal) => {
            let signal = signal.unwrap_or(0);
            tell!("srun: error: {node}: task {rank}: Ended by signal {signal}");
            128u8.saturating_add(u8::try_from(signal).unwrap_or(0))
        }
    }
}

/// Reports why the program could not start; returns the errno as the exit code, as Slurm's `srun` does.
fn not_started(step: &Step, error: &io::Error) -> u8 {
    tell!("srun: error: execve(): {}: {error}", step.command[0]);
    error.raw_os_error().and_then(|code| u8::try_from(code).ok()).unwrap_or(1)
}

/// A process's output pipes, each with the destination of its labelled lines.
pub type Labelled = Vec<(PipeReader, Box<dyn Write + Send>)>;

/// Gives a process its files.
pub fn redirect(command: &mut Command, step: &Step, rank: u32) -> Result<Labelled, Failure> {
    // File names are relative to the directory in which the process starts.
    let directory = Path::new(step.directory.as_deref().unwrap_or_default());
    let open = |name: &str| {
        let path = directory.join(step.file(name, rank));
        let mut options = OpenOptions::new();
        // Processes that share a file append to it, and only the first of them empties it.
        let is_first = rank == 0 || step.file(name, rank) != step.file(name, 0);
        options.create(true).write(true).custom_flags(libc::O_APPEND).truncate(is_first && !step.append);
        options.open(&path).map_err(|error| Failure::file("write", &path, &error))
    };
    if !step.input.is_empty() {
        let path = directory.join(step.file(&step.input, rank));
        let file = File::open(&path).map_err(|error| Failure::file("read", &path, &error))?;
        command.stdin(file);
    }
    let mut labelled: Labelled = Vec::new();
    let output = if step.output.is_empty() { None } else { Some(open(&step.output)?) };
    let error = match step.error.is_empty() {
        true => output.as_ref().map(File::try_clone).transpose()?,
        false => Some(open(&step.error)?),
    };
    let mut pipe = |to: Box<dyn Write + Send>| {
        let (reader, writer) = io::pipe()?;
        labelled.push((reader, to));
        Ok::<_, Failure>(Stdio::from(writer))
    };
    match output {
        Some(file) => _ = command.stdout(file),
        None if step.label => _ = command.stdout(pipe(Box::new(io::stdout()))?),
        None => {}
    }
    match error {
        Some(file) => _ = command.stderr(file),
        None if step.label => _ = command.stderr(pipe(Box::new(io::stderr()))?),
        None => {}
    }
    Ok(labelled)
}

/// Copies lines with the number of their process in front.
fn copy(from: impl Read, rank: u32, mut to: impl Write) {
    let mut from = BufReader::new(from);
    let mut line = Vec::new();
    // A line without an end is passed on in pieces.
    while (&mut from).take(64 << 10).read_until(b'\n', &mut line).is_ok_and(|count| count > 0) {
        let text = [format!("{rank}: ").as_bytes(), &line].concat();
        if to.write_all(&text).is_err() {
            return;
        }
        line.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warning_signals_are_known_by_name_and_by_number() {
        for (name, raw) in [("XCPU", libc::SIGXCPU), ("URG", libc::SIGURG), ("ALRM", libc::SIGALRM)] {
            assert_eq!(number(name).map(Signal::as_raw), Some(raw));
            assert_eq!(number(&raw.to_string()), number(name));
        }
        assert_eq!(number("NONE"), None);
    }
}
