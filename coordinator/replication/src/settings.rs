//! The settings of one replica.

use std::{fmt, sync::Arc};

/// Milliseconds between two ticks.
pub const TICK_MS: u64 = 50;

/// The election timeout: the time that a follower waits for its leader, in ticks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum Election {
    /// 20 to 39 ticks: 1 to 2 s. etcd's default.
    #[default]
    Default,
    /// 10 to 19 ticks: 0.5 to 1 s. For one machine, or disks that are known to be quick.
    Fast,
}

impl Election {
    /// The shortest wait, in ticks; the longest is just under twice that.
    pub fn ticks(self) -> usize {
        match self {
            Election::Default => 20,
            Election::Fast => 10,
        }
    }

    /// Ticks of a member's silence after which another disk may take its place: 30 s, or 2 s.
    pub fn replace_ticks(self) -> u64 {
        match self {
            Election::Default => 600,
            Election::Fast => 40,
        }
    }
}

/// The amount of log that is kept behind a snapshot, so that a follower that was away for a minute catches up from the
/// log. Whichever bound is reached first counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Trailing {
    /// The limit in entries.
    pub entries: u64,
    /// The limit in bytes of the entries' data.
    pub bytes: u64,
}

impl Default for Trailing {
    fn default() -> Trailing {
        Trailing {
            entries: 50_000,
            bytes: 64 << 20,
        }
    }
}

/// The severity of a line that the consensus library logs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LogLevel {
    /// Elections, changes of role.
    Info,
    /// Unexpected, but the replica continues.
    Warning,
    /// A human must look.
    Error,
}

/// Takes the lines that the consensus library logs.
pub type LogSink = Arc<dyn Fn(LogLevel, &str) + Send + Sync>;

/// The settings of one replica. Everything random is drawn by the caller.
#[derive(Clone)]
pub struct Settings {
    /// This member's id; not 0.
    pub id: u64,
    /// The election profile; the same on all members.
    pub election: Election,
    /// Ticks of a member's silence after which another disk may take its place.
    pub replace_after: u64,
    /// The seed for election timeouts.
    pub seed: u64,
    /// A fresh random number each time the process starts: with the member's id and a counter it makes the
    /// context of a read unique.
    pub boot: u64,
    /// The amount of log that a compaction keeps.
    pub trailing: Trailing,
    /// The sink for the consensus library's log lines; `None` discards them.
    pub log: Option<LogSink>,
}

impl Settings {
    /// The defaults for member `id`.
    pub fn new(id: u64, seed: u64, boot: u64) -> Settings {
        let election = Election::Default;
        Settings {
            id,
            election,
            replace_after: election.replace_ticks(),
            seed,
            boot,
            trailing: Trailing::default(),
            log: None,
        }
    }
}

impl fmt::Debug for Settings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Settings")
            .field("id", &self.id)
            .field("election", &self.election)
            .field("replace_after", &self.replace_after)
            .field("seed", &self.seed)
            .field("boot", &self.boot)
            .field("trailing", &self.trailing)
            .finish_non_exhaustive()
    }
}
