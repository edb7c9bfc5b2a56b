//! The user that a task has inside its image.

use std::{io::Read, path::Path};

use bytes::Bytes;
use proto::v1::Image;
use worker_keeper::protocol::Alias;

use super::{ImageError, manifest::Config, root};

const USERS: &str = "etc/passwd";
const GROUPS: &str = "etc/group";
/// The most bytes read of an image's user or group file.
const TABLE_BYTES: u64 = 1 << 20;
/// The most bytes read of a script that may restart itself.
const SCRIPT_BYTES: u64 = 64 << 10;
/// The words of a command among which such a script is looked for, as in `tini -- sh -c 'exec start.sh'`.
const CHECKED_WORDS: usize = 6;
/// Programs that run a command as another user.
const USER_SWITCHERS: [&str; 5] = ["gosu", "su-exec", "setpriv", "runuser", "--userspec"];

/// A user of an image.
pub struct Account {
    pub alias: Alias,
    pub name: String,
    pub home: Option<String>,
    /// Whether this is root only because neither the job nor the image names a user.
    pub is_default: bool,
}

impl Account {
    /// The job's user, or else the image's, or else root or the user to whom its script changes. `None`: the task keeps the
    /// number that it has on the machine.
    pub fn choose(
        tree: &Path,
        config: &Config,
        job: &Image,
        command: &[Bytes],
        can_alias: bool,
    ) -> Result<Option<Self>, ImageError> {
        if !job.user.is_empty() {
            return Self::find(tree, &job.user).map(Some);
        }
        let is_default = config.user().is_empty();
        let account = Self {
            is_default,
            ..Self::find(tree, if is_default { "0" } else { config.user() })?
        };
        if is_default && !can_alias {
            return Ok(None);
        }
        if account.alias.user != 0 {
            return Ok(Some(account));
        }

        let restart = command
            .iter()
            .flat_map(|text| str::from_utf8(text))
            .flat_map(str::split_whitespace)
            .take(CHECKED_WORDS)
            .find_map(|word| restart_line(tree, config, word));
        Ok(match restart {
            None => Some(account),
            Some(line) if can_alias => Self::named_in(tree, &line),
            Some(_) => None,
        })
    }

    /// The user to whom a [restart](restart_line) changes; `None` unless it names one of the image's, other than root.
    fn named_in(tree: &Path, line: &str) -> Option<Self> {
        let is_switcher = |word: &str| USER_SWITCHERS.iter().any(|name| word.ends_with(name));
        let is_listed = |word: &str| {
            let user = word.split_once(':').map_or(word, |(user, _)| user);
            !user.is_empty() && row(tree, USERS, user).is_some()
        };

        let wanted = line
            .split([' ', '\t', '=', '"', '\''])
            .filter(|word| !word.is_empty())
            .skip_while(|word| !is_switcher(word))
            .take_while(|word| !names_script(word))
            .take(CHECKED_WORDS)
            .find(|word| is_listed(word))?;
        let account = Self::find(tree, wanted).ok()?;
        (account.alias.user != 0).then_some(account)
    }

    /// Looks `USER[:GROUP]` up in a root. A number without an entry has group 0, as with Docker.
    fn find(tree: &Path, wanted: &str) -> Result<Self, ImageError> {
        let (user, group) = wanted.split_once(':').unwrap_or((wanted, ""));
        let id = |file, name: &str, row: &[String]| {
            let found = number(row.get(2).map_or(name, String::as_str));
            found
                .or((name == "root").then_some(0))
                .ok_or_else(|| ImageError::Account {
                    file,
                    name: name.to_owned(),
                })
        };
        let listed = row(tree, USERS, user).unwrap_or_default();
        let group = match group {
            "" => listed.get(3).and_then(|text| number(text)).unwrap_or(0),
            name => id(GROUPS, name, &row(tree, GROUPS, name).unwrap_or_default())?,
        };
        let name = listed
            .first()
            .map_or(user, String::as_str)
            .chars()
            .take(256)
            .collect();
        let home = listed
            .get(5)
            .filter(|home| home.starts_with('/') && root::open_in(tree, home).is_ok())
            .cloned();
        Ok(Self {
            alias: Alias {
                user: id(USERS, user, &listed)?,
                group,
            },
            name,
            home,
            is_default: false,
        })
    }
}

/// The line by which a script, as root, starts itself again as another user, like the entrypoints of databases. Root's
/// changes of user have no effect here, so it would do that for ever.
fn restart_line(tree: &Path, config: &Config, program: &str) -> Option<String> {
    let is_restart =
        |line: &str| USER_SWITCHERS.iter().any(|name| line.contains(name)) && names_script(line);
    let directories = config
        .search_path()
        .split(':')
        .take(64)
        .chain([config.directory()]);
    let mut found = directories
        .filter_map(|directory| read(tree, &Path::new(directory).join(program), SCRIPT_BYTES));

    let script = found.next()?;
    let line = script
        .lines()
        .filter(|line| !line.trim_start().starts_with('#'))
        .find(|line| is_restart(line))?;
    Some(line.to_owned())
}

/// Whether a piece of a shell script refers to the script itself.
fn names_script(text: &str) -> bool {
    ["$0", "${0}", "BASH_SOURCE"]
        .iter()
        .any(|word| text.contains(word))
}

/// The first fields of the line with this name or number.
fn row(tree: &Path, file: &str, wanted: &str) -> Option<Vec<String>> {
    let table = read(tree, file.as_ref(), TABLE_BYTES)?;
    let column = if number(wanted).is_some() { 2 } else { 0 };
    let line = table
        .lines()
        .find(|line| line.split(':').nth(column) == Some(wanted))?;
    Some(line.split(':').take(6).map(str::to_owned).collect())
}

fn read(tree: &Path, file: &Path, max_bytes: u64) -> Option<String> {
    let mut content = Vec::new();
    root::open_in(tree, file)
        .ok()?
        .take(max_bytes)
        .read_to_end(&mut content)
        .ok()?;
    Some(String::from_utf8_lossy(&content).into_owned())
}

/// The highest number means "unchanged" to the kernel.
fn number(text: &str) -> Option<u32> {
    text.parse().ok().filter(|id| *id != u32::MAX)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::fs;

    use super::*;

    #[test]
    fn a_script_that_restarts_itself_starts_as_the_user_that_it_names() {
        let folder = tempfile::tempdir().unwrap();
        let tree = folder.path();
        fs::create_dir(tree.join("etc")).unwrap();
        let users = "root:x:0:0::/root:/bin/sh\npostgres:x:70:71::/:/bin/sh\n";
        fs::write(tree.join(USERS), users).unwrap();
        fs::write(tree.join(GROUPS), "data:x:9:\n").unwrap();

        let postgres = |group: u32| Some(("postgres", 70, group));
        for (line, expected) in [
            (r#"exec gosu postgres "$BASH_SOURCE" "$@""#, postgres(71)),
            (r#"exec /sbin/su-exec 'postgres:data' "$0""#, postgres(9)),
            (r#"exec setpriv --reuid=70 --regid=71 "$0""#, postgres(71)),
            (r#"exec runuser -u postgres -- "$0""#, postgres(71)),
            (r#"exec chroot --userspec=postgres / "$0""#, postgres(71)),
            ("  # gosu restarts $0\nexec gosu postgres $0", postgres(71)),
            ("# exec gosu postgres $0", Some(("root", 0, 0))),
            (r#"exec gosu "$name" "$0" postgres"#, None),
            (r#"exec gosu absent "$0""#, None),
            (r#"exec gosu root "$0""#, None),
            ("exec gosu postgres psql", Some(("root", 0, 0))),
        ] {
            fs::write(tree.join("start"), format!("#!/bin/sh\n{line}\n")).unwrap();
            let command = [Bytes::from_static(b"/start")];

            let account =
                Account::choose(tree, &Config::default(), &Image::default(), &command, true);
            let account = account.unwrap();
            let chosen = account
                .as_ref()
                .map(|one| (one.name.as_str(), one.alias.user, one.alias.group));
            assert_eq!(chosen, expected, "{line}");
        }
    }
}
