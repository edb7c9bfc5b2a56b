//! The setting `task_users`: which users tasks run as.

use std::{fmt, fs};

use rustix::{
    process::geteuid,
    thread::{CapabilitySet, capabilities},
};
use serde::{Deserialize, Serialize};

/// The smallest range; with fewer ids they would be reused too soon.
const MIN_IDS: u32 = 1_000;
/// The highest id, since some programs treat user ids as signed.
const HIGHEST: u32 = i32::MAX as u32;
/// The ranges that a container tries. One with a user namespace usually has only 65,536 ids, and its image may use some.
const IN_CONTAINER: [Range; 3] = [
    Range {
        first: 2_140_000_000,
        last: Range::OURS.last,
    },
    Range {
        first: 20_000,
        last: 49_999,
    },
    Range {
        first: 61_000,
        last: 64_999,
    },
];

/// The users that tasks run as.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TaskUsers {
    /// Tasks run as the worker itself.
    Worker,
    /// Each task runs as a user of its own: one of these, or of a range that the agent finds.
    Own(Option<Range>),
}

/// A range of user ids, which are also used as group ids.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Range {
    /// The first id.
    pub first: u32,
    /// The last id, inclusive.
    pub last: u32,
}

impl TaskUsers {
    /// Separate users if this container has the capabilities and the ids for them, and otherwise the worker's own.
    pub fn in_container() -> Self {
        let for_files = CapabilitySet::CHOWN | CapabilitySet::DAC_OVERRIDE | CapabilitySet::FOWNER;
        let needed =
            for_files | CapabilitySet::KILL | CapabilitySet::SETGID | CapabilitySet::SETUID;
        let is_able = geteuid().is_root()
            && capabilities(None).is_ok_and(|sets| sets.effective.contains(needed));
        let range = IN_CONTAINER
            .into_iter()
            .find(|range| is_able && range.check().is_ok());
        range.map_or(Self::Worker, |range| Self::Own(Some(range)))
    }

    /// Parses the key `task_users`. Only root can have other users, and has them by default.
    pub fn read(written: Option<&str>) -> Result<Self, String> {
        match written {
            Some("none") => Ok(Self::Worker),
            None if !geteuid().is_root() => Ok(Self::Worker),
            Some(_) if !geteuid().is_root() => Err(
                "only root can run tasks as other users; leave it out, or start the worker as root"
                    .to_owned(),
            ),
            None => Range::OURS.check().map(|()| Self::Own(None)),
            Some(text) => {
                let range =
                    Range::parse(text).filter(|range| range.first > 0 && range.last <= HIGHEST);
                let range =
                    range.filter(|range| range.first <= range.last && range.count() >= MIN_IDS);
                let range = range.ok_or_else(|| {
                    format!(
                        "`{text}` is not a range of at least {MIN_IDS} users; write e.g. `200000-265535`, or `none`"
                    )
                })?;
                range.check().map(|()| Self::Own(Some(range)))
            }
        }
    }
}

impl fmt::Display for TaskUsers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Worker => f.write_str("none"),
            Self::Own(None) => f.write_str("(found)"),
            Self::Own(Some(range)) => range.fmt(f),
        }
    }
}

impl Range {
    /// The default range, of which each worker of a machine takes a part. It is unassigned: containers, directory
    /// accounts (sssd-ldap(5), `ldap_idmap_range_max`) and dynamic service users are below, foreign images above
    /// (systemd.io/UIDS-GIDS).
    pub const OURS: Self = Self {
        first: 2_001_000_000,
        last: 2_140_999_999,
    };

    /// Reads `FIRST-LAST`.
    pub fn parse(text: &str) -> Option<Self> {
        let (first, last) = text.split_once('-')?;
        Some(Self {
            first: first.trim().parse().ok()?,
            last: last.trim().parse().ok()?,
        })
    }

    /// The number of ids.
    pub fn count(&self) -> u32 {
        self.last - self.first + 1
    }

    /// Whether the id is in the range.
    pub fn contains(&self, id: u32) -> bool {
        (self.first..=self.last).contains(&id)
    }

    /// Whether the ranges share an id.
    pub fn overlaps(&self, other: &Self) -> bool {
        self.first <= other.last && other.first <= self.last
    }

    /// Whether this machine has these numbers, and nobody else uses them.
    fn check(&self) -> Result<(), String> {
        let read = |path| fs::read_to_string(path).unwrap_or_default();
        for (map, accounts) in [
            ("/proc/self/uid_map", "/etc/passwd"),
            ("/proc/self/gid_map", "/etc/group"),
        ] {
            if !self.is_mapped(&read(map)) {
                return Err(format!(
                    "this container has no users {self} ({map}); name some that it has, or set `none`: then tasks can do \
                     whatever the worker can"
                ));
            }
            if let Some(name) = self.account(&read(accounts)) {
                return Err(format!(
                    "`{name}` of {accounts} is one of {self}; choose IDs that no account uses"
                ));
            }
        }
        Ok(())
    }

    /// Reads user_namespaces(7): first number here, first number outside, how many.
    fn is_mapped(&self, map: &str) -> bool {
        map.lines().any(|line| {
            let numbers: Vec<u64> = line
                .split_whitespace()
                .filter_map(|word| word.parse().ok())
                .collect();
            matches!(numbers[..], [first, _, count]
                if first <= self.first.into() && u64::from(self.last) < first.saturating_add(count))
        })
    }

    /// Reads passwd(5) and group(5): the name comes first, the number third.
    fn account<'a>(&self, accounts: &'a str) -> Option<&'a str> {
        accounts.lines().find_map(|line| {
            let mut words = line.split(':');
            let name = words.next()?;
            words
                .nth(1)?
                .parse()
                .is_ok_and(|id| self.contains(id))
                .then_some(name)
        })
    }
}

impl fmt::Display for Range {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.first, self.last)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_numbers_that_are_there_and_nobodys_will_do() {
        let range = Range {
            first: 1_000,
            last: 1_999,
        };
        for (map, expected) in [
            ("         0          0 4294967295\n", true),
            ("0 100000 65536", true),
            ("0 100000 2000", true),
            ("0 100000 1999", false),
            ("1001 5 10000\n0 1 1", false),
            ("", false),
        ] {
            assert_eq!(range.is_mapped(map), expected, "{map}");
        }
        let accounts =
            "root:x:0:0:root:/root:/bin/bash\n+::::::\nada:x:1000:1000::/home/ada:/bin/sh\n";
        assert_eq!(range.account(accounts), Some("ada"));
        assert_eq!(
            Range {
                first: 1_001,
                last: 1_999
            }
            .account(accounts),
            None
        );
    }

    #[test]
    fn what_is_no_range_is_refused() {
        if !geteuid().is_root() {
            let problem = TaskUsers::read(Some("200000-265535")).expect_err("this isn't root");
            assert!(problem.contains("only root"), "{problem}");
            assert_eq!(TaskUsers::read(None), Ok(TaskUsers::Worker));
        }
        if !test_needs::Need::OtherUsers.is_met() {
            return;
        }

        for text in [
            "",
            "7",
            "0-5000",
            "5000-10",
            "200000-200998",
            "200000-2147483648",
            "-1-5000",
        ] {
            let problem = TaskUsers::read(Some(text)).expect_err(text);
            assert!(problem.contains("`none`"), "{problem}");
        }
        assert_eq!(TaskUsers::read(Some("none")), Ok(TaskUsers::Worker));
    }
}
