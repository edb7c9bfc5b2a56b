//! The report in a stalled task's log: what each of its processes is doing, as far as `/proc` tells.
//!
//! A read of `/proc` can block on a process that hangs in the kernel. So this runs on the thread of its request, without
//! the table's lock, and writes each process as soon as it is read. The agent doesn't wait long for it.

use std::{collections::BTreeMap, fs, io::Write};

use super::memory;
use crate::{keeper::shared::Shared, protocol::DescribeStall, system::process_tree, table::Watch};

/// The most processes in a report.
const MAX_PROCESSES: usize = 32;
/// The most threads of one process that are read.
const MAX_THREADS: usize = 256;
/// The most kinds of activity that are listed for one process.
const MAX_ACTIVITIES: usize = 6;
/// Longer command lines and paths are cut off.
const MAX_TEXT_CHARS: usize = 160;

/// The system calls in which programs wait, and whose first argument is a file descriptor.
const FILE_CALLS: &[(libc::c_long, &str)] = &[
    (libc::SYS_read, "read"),
    (libc::SYS_readv, "readv"),
    (libc::SYS_pread64, "pread"),
    (libc::SYS_write, "write"),
    (libc::SYS_writev, "writev"),
    (libc::SYS_pwrite64, "pwrite"),
    (libc::SYS_fsync, "fsync"),
    (libc::SYS_flock, "flock"),
    (libc::SYS_fcntl, "fcntl"),
    (libc::SYS_ioctl, "ioctl"),
    (libc::SYS_connect, "connect"),
    (libc::SYS_accept, "accept"),
    (libc::SYS_accept4, "accept"),
    (libc::SYS_recvfrom, "recv"),
    (libc::SYS_recvmsg, "recvmsg"),
    (libc::SYS_sendto, "send"),
    (libc::SYS_sendmsg, "sendmsg"),
];

/// The other system calls in which programs wait.
const OTHER_CALLS: &[(libc::c_long, &str)] = &[
    (libc::SYS_futex, "futex (a lock or condition)"),
    (libc::SYS_wait4, "wait (for a child)"),
    (libc::SYS_waitid, "wait (for a child)"),
    (libc::SYS_nanosleep, "sleep"),
    (libc::SYS_clock_nanosleep, "sleep"),
    (libc::SYS_openat, "open"),
    (libc::SYS_ppoll, "poll"),
    (libc::SYS_pselect6, "select"),
    (libc::SYS_epoll_pwait, "epoll_wait"),
    (libc::SYS_rt_sigsuspend, "sigsuspend"),
    (libc::SYS_rt_sigtimedwait, "sigwait"),
    #[cfg(target_arch = "x86_64")]
    (libc::SYS_poll, "poll"),
    #[cfg(target_arch = "x86_64")]
    (libc::SYS_select, "select"),
    #[cfg(target_arch = "x86_64")]
    (libc::SYS_epoll_wait, "epoll_wait"),
    #[cfg(target_arch = "x86_64")]
    (libc::SYS_pause, "pause"),
];

/// Writes the report to a task's standard error; does nothing if the task has ended.
pub(crate) fn describe(shared: &Shared, request: &DescribeStall) {
    let mut tasks = shared.lock().watched(Watch::All);
    tasks.retain(|task| request.key == Some(task.key.into()));
    let Some(task) = tasks.first() else {
        return;
    };
    let Some(mut log) = shared.lock().stderr_of(task.main, task.key) else {
        return;
    };

    // A write fails only if the task has ended meanwhile.
    let mut write = |text: String| {
        let _ = log.write_all(text.as_bytes());
    };

    // The task's last line may be unfinished, as that of a progress bar is.
    let reason = &request.reason;
    write(format!(
        "\nmillgrid: stopping this stalled task: {reason}\n"
    ));

    let members = memory::members(&tasks).into_iter().flatten();
    let mut pids: Vec<i32> = members.map(|(pid, _)| pid).collect();
    pids.sort_unstable_by_key(|pid| (*pid != task.main, *pid));

    for pid in pids.iter().take(MAX_PROCESSES) {
        write(describe_process(*pid));
    }
    if pids.len() > MAX_PROCESSES {
        let more = pids.len() - MAX_PROCESSES;
        write(format!("millgrid:   and {more} more processes\n"));
    }
}

/// A line with a process's command, and one for each thing that its threads do. Empty if the process is gone.
fn describe_process(pid: i32) -> String {
    let Some(command) = command_of(pid) else {
        return String::new();
    };

    // The task knows its processes by their ids in its sandbox.
    let own_pid = process_tree::inner_pid(pid).unwrap_or(pid);
    let cpu_seconds = process_tree::cpu_ms_of(std::iter::once(pid)) as f64 / 1000.0;
    let mut text = format!("millgrid:   pid {own_pid}, {cpu_seconds:.1}s of CPU: {command}\n");

    for (activity, threads) in activities_of(pid).into_iter().take(MAX_ACTIVITIES) {
        text += &match threads {
            1 => format!("millgrid:     {activity}\n"),
            _ => format!("millgrid:     {threads} threads {activity}\n"),
        };
    }
    text
}

/// A process's command line, or else its name.
fn command_of(pid: i32) -> Option<String> {
    let mut command = fs::read(format!("/proc/{pid}/cmdline")).ok()?;
    if command.is_empty() {
        command = fs::read(format!("/proc/{pid}/comm")).ok()?;
    }
    Some(one_line(&String::from_utf8_lossy(&command)))
}

/// What a process's threads do, each with their number. The rarest comes first, since idle pools have many threads.
fn activities_of(pid: i32) -> Vec<(String, usize)> {
    let threads = fs::read_dir(format!("/proc/{pid}/task"))
        .into_iter()
        .flatten();

    let mut counts = BTreeMap::<String, usize>::new();
    for thread in threads.flatten().take(MAX_THREADS) {
        if let Some(activity) = activity_of(&thread.path().to_string_lossy()) {
            *counts.entry(activity).or_default() += 1;
        }
    }

    let mut activities: Vec<_> = counts.into_iter().collect();
    activities.sort_by_key(|(_, threads)| *threads);
    activities
}

/// What the thread with this directory in `/proc` does, as in `waiting in read on pipe:[4711] [pipe_read]`.
fn activity_of(thread: &str) -> Option<String> {
    let stat = fs::read(format!("{thread}/stat")).ok()?;
    let stat = String::from_utf8_lossy(&stat);
    let (_, fields) = stat.rsplit_once(')')?;

    let mut activity = match fields.trim_start().chars().next()? {
        'R' => return Some("running".to_owned()),
        'T' => return Some("stopped by a signal".to_owned()),
        't' => return Some("stopped by a debugger".to_owned()),
        'Z' | 'X' => return Some("exited".to_owned()),
        'D' => "waiting uninterruptibly".to_owned(),
        _ => "waiting".to_owned(),
    };

    if let Some(call) = system_call_of(thread) {
        activity += &format!(" in {call}");
    }
    if let Some(function) = read_protected(&format!("{thread}/wchan")) {
        activity += &format!(" [{}]", one_line(&function));
    }
    Some(activity)
}

/// The system call in which a thread waits, with the file that it concerns.
fn system_call_of(thread: &str) -> Option<String> {
    // The file has the call's number and then its arguments; the number is -1 outside a call.
    let text = read_protected(&format!("{thread}/syscall"))?;
    let mut words = text.split_ascii_whitespace();
    let number: libc::c_long = words.next()?.parse().ok()?;
    if number < 0 {
        return None;
    }

    let name_in = |calls: &[(libc::c_long, &str)]| {
        let call = calls.iter().find(|(known, _)| *known == number);
        call.map(|(_, name)| (*name).to_owned())
    };
    let Some(name) = name_in(FILE_CALLS) else {
        return Some(name_in(OTHER_CALLS).unwrap_or_else(|| format!("system call {number}")));
    };

    let descriptor = u64::from_str_radix(words.next()?.strip_prefix("0x")?, 16).ok()?;
    let file = match fs::read_link(format!("{thread}/fd/{descriptor}")) {
        Ok(path) => one_line(&path.to_string_lossy()),
        Err(_) => format!("descriptor {descriptor}"),
    };
    Some(format!("{name} on {file}"))
}

/// Reads a file that needs the right to trace its process. Without that right, `wchan` holds `0`.
fn read_protected(path: &str) -> Option<String> {
    let is_known = |text: &String| text.trim() != "0";
    let direct = fs::read_to_string(path).ok().filter(is_known);

    // Root in a container lacks `CAP_SYS_PTRACE`.
    direct.or_else(|| memory::sizes::read_as_owner(path).filter(is_known))
}

/// A task's text as part of one line, without control characters.
fn one_line(text: &str) -> String {
    let words: Vec<&str> = text
        .split(char::is_control)
        .filter(|word| !word.is_empty())
        .collect();
    let line = words.join(" ");

    match line.char_indices().nth(MAX_TEXT_CHARS) {
        Some((end, _)) => format!("{}...", &line[..end]),
        None => line,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::{
        process::{Command, Stdio},
        thread,
        time::{Duration, Instant},
    };

    use super::*;

    #[test]
    fn a_process_that_reads_a_pipe_is_described_with_its_command() {
        let mut child = Command::new("cat")
            .arg("-")
            .stdin(Stdio::piped())
            .spawn()
            .unwrap();
        let pid = child.id() as i32;

        let deadline = Instant::now() + Duration::from_secs(30);
        let mut text = String::new();
        while !text.contains("cat -\nmillgrid:     waiting") && Instant::now() < deadline {
            thread::sleep(Duration::from_millis(5));
            text = describe_process(pid);
        }
        child.kill().unwrap();
        child.wait().unwrap();

        assert!(
            text.contains("of CPU: cat -\nmillgrid:     waiting"),
            "{text}"
        );
        assert_eq!(describe_process(pid), "");
    }

    #[test]
    fn a_command_stays_one_short_line() {
        assert_eq!(one_line("sh\0-c\0a\n\x1b[2Jb\0"), "sh -c a [2Jb");
        assert_eq!(
            one_line(&"é".repeat(500)).chars().count(),
            MAX_TEXT_CHARS + 3
        );
    }
}
