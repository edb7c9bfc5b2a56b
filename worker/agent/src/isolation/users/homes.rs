//! The homes of owners outlast their tasks, but give way when the disk is nearly full.
//!
//! Fork servers run from environments in a home, so no home is emptied in place: its owner gets another user, and with that
//! another home and other servers.

use std::{
    fs, io,
    path::{Path, PathBuf},
    thread,
    time::{Duration, Instant},
};

use super::{HOMES, Users};

/// The least time between two looks at the disk.
const INTERVAL: Duration = Duration::from_secs(1);
/// After a walk through the homes, the next one waits this many times as long as the walk took.
const WALK_PAUSE_FACTOR: u32 = 20;

/// The home of an owner's user.
pub fn of(state_dir: &Path, user: u32) -> PathBuf {
    state_dir.join(HOMES).join(user.to_string())
}

/// Starts a thread that names the user of the largest home, again and again while that home has to give way.
pub fn watch(state_dir: &Path, tell: impl Fn(u32) + Send + 'static) -> io::Result<()> {
    let homes = state_dir.join(HOMES);
    thread::Builder::new()
        .name("homes".to_owned())
        .spawn(move || {
            loop {
                let start = Instant::now();
                if let Some(user) =
                    worker_keeper::folder_to_evict(&homes).and_then(|home| user_of(&home))
                {
                    tell(user);
                }
                thread::sleep(INTERVAL.max(start.elapsed() * WALK_PAUSE_FACTOR));
            }
        })?;
    Ok(())
}

impl Users {
    /// Takes a user from its owner. Tasks that have the user already keep it, and its home.
    pub fn retire(&mut self, user: u32) {
        for (owner, _) in self
            .owners
            .users
            .iter()
            .filter(|(_, known)| **known == user)
        {
            tracing::warn!("the disk is nearly full: deleting the home directory of `{owner}`");
            self.is_saved = false;
        }
        self.owners.users.retain(|_, known| *known != user);
    }

    /// The homes that have neither an owner nor a task, and are to be deleted. Also saves who was retired, which a full
    /// disk may allow only after that deletion.
    pub fn abandoned_homes(&mut self, has_tasks: impl Fn(u32) -> bool) -> Vec<PathBuf> {
        self.is_saved = self.is_saved || self.save().is_ok();
        let is_abandoned =
            |user: u32| !self.owners.users.values().any(|known| *known == user) && !has_tasks(user);
        let entries = fs::read_dir(self.state_dir.join(HOMES))
            .into_iter()
            .flatten()
            .flatten();
        entries
            .map(|entry| entry.path())
            .filter(|home| user_of(home).is_some_and(is_abandoned))
            .collect()
    }
}

fn user_of(home: &Path) -> Option<u32> {
    home.file_name()?.to_str()?.parse().ok()
}
