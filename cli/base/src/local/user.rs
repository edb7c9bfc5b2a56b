//! The user who runs this program, as the operating system knows them.

use std::path::{Path, PathBuf};

/// The positions of fields in a line of `/etc/passwd`.
const NAME: usize = 0;
const USER_ID: usize = 2;
const HOME: usize = 5;

/// The caller's local user name: tools ask for the jobs of that name.
pub fn name() -> String {
    let named = ["USER", "LOGNAME"]
        .into_iter()
        .find_map(|name| std::env::var(name).ok().filter(|name| !name.is_empty()));
    named.or_else(listed_name).unwrap_or_default()
}

/// The file that a path in a table names: one below `folder`, or, if there is none and the path starts with `~` or
/// `~USER`, one below that home directory. No shell has expanded such a path.
pub fn resolve(folder: &Path, path: &str) -> PathBuf {
    let literal = folder.join(path);
    let Some(rest) = path.strip_prefix('~').filter(|_| !literal.exists()) else {
        return literal;
    };

    let (user, below) = rest.split_once('/').unwrap_or((rest, ""));
    let home = match user {
        "" => std::env::home_dir(),
        _ => listed(NAME, user, HOME).map(PathBuf::from),
    };
    home.map_or(literal, |home| home.join(below.trim_start_matches('/')))
}

/// The user's name from `/etc/passwd`: services and containers may lack `USER` and `LOGNAME`.
fn listed_name() -> Option<String> {
    let own = rustix::process::getuid().as_raw().to_string();
    listed(USER_ID, &own, NAME)
}

/// The field `wanted` of the first user in `/etc/passwd` whose field `key` has this value.
fn listed(key: usize, value: &str, wanted: usize) -> Option<String> {
    let users = std::fs::read_to_string("/etc/passwd").ok()?;
    let user = users
        .lines()
        .find(|line| line.split(':').nth(key) == Some(value))?;
    user.split(':').nth(wanted).map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tilde_is_the_home_directory_unless_a_file_has_that_name() {
        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path();
        std::fs::create_dir_all(folder.join("~/here")).unwrap();

        let home = std::env::home_dir().unwrap();
        assert_eq!(resolve(folder, "~/data"), home.join("data"));
        for literal in ["~/here", "a/~", "~no such user/data"] {
            assert_eq!(resolve(folder, literal), folder.join(literal));
        }
    }
}
