//! The open files of a process, and the peers of its sockets.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    io::{self, BufRead, BufReader},
};

use super::{at_most, one_line};
use crate::{exec::parse_address, watch::memory::sizes::as_owner};

/// The most descriptors of one process that are read, beside those on which its threads wait.
const MAX_DESCRIPTORS: usize = 16_384;
/// A file that the Python package of 0.7.0 keeps open in every call, and that nothing uses.
const UNUSED_STACKS_FILE: &str = "/memfd:millgrid-stacks (deleted)";
/// The most files, and the most connections, that are listed for one process.
const MAX_LISTED: usize = 32;
/// The states of `include/net/tcp_states.h`, from 1.
const TCP_STATES: [&str; 11] = [
    "established",
    "connecting",
    "accepting",
    "closing",
    "closing",
    "closed",
    "closed",
    "closed by the peer",
    "closing",
    "listening",
    "closing",
];

/// The descriptors of one process.
#[derive(Debug, Default)]
pub(super) struct Descriptors {
    /// The target of each descriptor's link in `/proc`.
    targets: BTreeMap<u64, String>,
    /// The descriptions of its sockets, by target.
    sockets: BTreeMap<String, String>,
    /// Whether the process has more descriptors than were read.
    is_partial: bool,
}

impl Descriptors {
    /// The first descriptors of a process, and the `awaited` ones. Empty if the process is gone.
    pub fn of(pid: i32, awaited: &[u64]) -> Self {
        Self::read(pid, awaited, MAX_DESCRIPTORS)
    }

    fn read(pid: i32, awaited: &[u64], most: usize) -> Self {
        let directory = format!("/proc/{pid}/fd");
        let read = || targets_in(&directory, awaited, most);
        let (targets, is_partial) = read()
            .ok()
            .or_else(|| as_owner(&directory, read))
            .unwrap_or_default();

        let mut sockets: BTreeMap<String, String> = targets
            .values()
            .filter(|target| target.starts_with("socket:["))
            .map(|target| (target.clone(), target.clone()))
            .collect();
        if !sockets.is_empty() {
            describe_sockets(pid, &mut sockets);
        }
        Self {
            targets,
            sockets,
            is_partial,
        }
    }

    /// The file or connection of a descriptor, for people.
    pub fn name_of(&self, descriptor: u64) -> String {
        match self.targets.get(&descriptor) {
            Some(target) => one_line(self.sockets.get(target).unwrap_or(target)),
            None => format!("descriptor {descriptor}"),
        }
    }

    /// The paths of the open files, other than the standard streams.
    pub fn files(&self) -> Vec<String> {
        let is_of_interest = |target: &str| {
            target.starts_with('/') && target != "/dev/null" && target != UNUSED_STACKS_FILE
        };
        let mut files: Vec<String> = self
            .targets
            .range(3..)
            .filter(|(_, target)| is_of_interest(target))
            .map(|(_, target)| one_line(target))
            .collect();

        files.sort_unstable();
        files.dedup();
        self.listed(files)
    }

    pub fn connections(&self) -> Vec<String> {
        let mut connections: Vec<String> =
            self.sockets.values().map(|text| one_line(text)).collect();
        connections.sort_unstable();
        self.listed(connections)
    }

    fn listed(&self, lines: Vec<String>) -> Vec<String> {
        let mut lines = at_most(lines, MAX_LISTED);
        if self.is_partial {
            lines.push("and maybe others: the process has too many descriptors to read".to_owned());
        }
        lines
    }
}

/// The targets of the first descriptors and of the awaited ones, and whether there are more.
fn targets_in(
    directory: &str,
    awaited: &[u64],
    most: usize,
) -> io::Result<(BTreeMap<u64, String>, bool)> {
    let entries = fs::read_dir(directory)?.map_while(Result::ok);
    let mut numbers = entries.filter_map(|entry| entry.file_name().to_str()?.parse::<u64>().ok());
    let mut wanted: BTreeSet<u64> = numbers.by_ref().take(most).collect();
    let is_partial = numbers.next().is_some();
    wanted.extend(awaited);

    let mut targets = BTreeMap::new();
    for descriptor in wanted {
        let target = match fs::read_link(format!("{directory}/{descriptor}")) {
            Ok(target) => target,
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => return Err(error),
            // It was closed meanwhile, or its path is too long to tell.
            Err(_) => continue,
        };
        targets.insert(descriptor, target.to_string_lossy().into_owned());
    }
    Ok((targets, is_partial))
}

/// Replaces the descriptions of those sockets that the tables of the process's network namespace have.
fn describe_sockets(pid: i32, sockets: &mut BTreeMap<String, String>) {
    for table in ["tcp", "tcp6", "udp", "udp6", "unix"] {
        let Ok(file) = File::open(format!("/proc/{pid}/net/{table}")) else {
            continue;
        };

        for line in BufReader::new(file).split(b'\n').map_while(Result::ok) {
            if let Some((inode, words)) = parse(table, &String::from_utf8_lossy(&line))
                && let Some(description) = sockets.get_mut(&format!("socket:[{inode}]"))
            {
                *description = words;
            }
        }
    }
}

/// The inode and the description of the socket in a line of a table.
fn parse(table: &str, line: &str) -> Option<(u64, String)> {
    let fields: Vec<&str> = line.split_ascii_whitespace().collect();
    if table == "unix" {
        let inode: u64 = fields.get(6)?.parse().ok()?;
        let words = match fields.get(7) {
            Some(path) => format!("unix {path}"),
            None => format!("unix socket:[{inode}]"),
        };
        return Some((inode, words));
    }

    let local = parse_address(fields.get(1)?)?;
    let peer = parse_address(fields.get(2)?)?;
    let protocol = table.trim_end_matches('6');

    let mut words = format!("{protocol} {local}");
    if peer.port() != 0 {
        words += &format!(" -> {peer}");
    }
    if protocol == "tcp" {
        let state = usize::from_str_radix(fields.get(3)?, 16).ok()?;
        words += &format!(" ({})", TCP_STATES.get(state.checked_sub(1)?)?);
    }
    Some((fields.get(9)?.parse().ok()?, words))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::{
        net::{TcpListener, TcpStream},
        os::fd::AsRawFd,
    };

    use super::*;

    #[test]
    fn a_socket_is_named_by_its_peer_and_its_state() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let server = listener.local_addr().unwrap();
        let stream = TcpStream::connect(server).unwrap();
        let client = stream.local_addr().unwrap();

        let descriptors = Descriptors::of(std::process::id() as i32, &[]);

        assert_eq!(
            descriptors.name_of(stream.as_raw_fd() as u64),
            format!("tcp {client} -> {server} (established)")
        );
        assert_eq!(
            descriptors.name_of(listener.as_raw_fd() as u64),
            format!("tcp {server} (listening)")
        );
    }

    #[test]
    fn an_awaited_socket_is_named_beyond_the_limit_and_the_lists_say_that_they_are_partial() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let server = listener.local_addr().unwrap();
        let awaited = listener.as_raw_fd() as u64;

        let descriptors = Descriptors::read(std::process::id() as i32, &[awaited], 1);

        assert_eq!(
            descriptors.name_of(awaited),
            format!("tcp {server} (listening)")
        );
        assert!(descriptors.files().concat().contains("maybe others"));
    }
}
