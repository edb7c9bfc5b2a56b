//! The Unix ids and groups of users. A grid knows only names, so the rest comes from the caller's machine.

use std::{collections::BTreeMap, fs};

/// The id of `nobody` and of its group, which stand for a user that this machine doesn't know.
const NOBODY: u32 = 65_534;

/// A user's ids.
#[derive(Debug, Clone, Copy)]
pub struct UnixIds {
    /// The user id.
    pub user: u32,
    /// The id of the primary group.
    pub group: u32,
}

/// The users and groups of this machine.
#[derive(Debug, Clone)]
pub struct Users {
    ids: BTreeMap<String, UnixIds>,
    group_names: BTreeMap<u32, String>,
}

impl Users {
    /// Reads `/etc/passwd` and `/etc/group`, and adds the caller, who may come from a directory service.
    pub fn read() -> Self {
        let passwd = fs::read_to_string("/etc/passwd").unwrap_or_default();
        let groups = fs::read_to_string("/etc/group").unwrap_or_default();

        let mut ids: BTreeMap<_, _> = passwd.lines().filter_map(user_entry).collect();
        let own = UnixIds {
            user: rustix::process::getuid().as_raw(),
            group: rustix::process::getgid().as_raw(),
        };
        ids.entry(cli_base::local::user::name()).or_insert(own);

        Self {
            ids,
            group_names: groups.lines().filter_map(group_entry).collect(),
        }
    }

    /// The ids of a user.
    pub fn ids(&self, name: &str) -> UnixIds {
        let unknown = UnixIds {
            user: NOBODY,
            group: NOBODY,
        };
        self.ids.get(name).copied().unwrap_or(unknown)
    }

    /// The name of a user's group, or its id if it has none.
    pub fn group_name(&self, user: &str) -> String {
        let id = self.ids(user).group;
        self.group_names
            .get(&id)
            .cloned()
            .unwrap_or_else(|| id.to_string())
    }

    /// Adds the names of the user ids in an option's list.
    pub fn with_names(&self, words: Vec<String>) -> Vec<String> {
        let is_listed = |ids: &UnixIds| words.contains(&ids.user.to_string());
        let listed = self.ids.iter().filter(|(_, ids)| is_listed(ids));
        let names: Vec<String> = listed.map(|(name, _)| name.clone()).collect();

        [words, names].concat()
    }
}

fn user_entry(line: &str) -> Option<(String, UnixIds)> {
    let mut fields = line.split(':');
    let name = fields.next()?.to_owned();
    let user = fields.nth(1)?.parse().ok()?;
    let group = fields.next()?.parse().ok()?;
    Some((name, UnixIds { user, group }))
}

fn group_entry(line: &str) -> Option<(u32, String)> {
    let mut fields = line.split(':');
    let name = fields.next()?.to_owned();
    Some((fields.nth(1)?.parse().ok()?, name))
}
