//! Per-user state that persists between commands: `~/.local/state/millgrid`.

use std::{
    env,
    fs::{self, File},
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

const DAY: Duration = Duration::from_secs(86_400);

/// The folder; none without a home.
pub fn folder() -> Option<PathBuf> {
    let set = |name: &str| {
        env::var_os(name)
            .filter(|value| !value.is_empty())
            .map(PathBuf::from)
    };
    // The XDG specification has relative paths ignored.
    let base = set("XDG_STATE_HOME").filter(|path| path.is_absolute());
    Some(
        base.or_else(|| set("HOME").map(|home| home.join(".local/state")))?
            .join("millgrid"),
    )
}

/// The path where the cluster behind each endpoint is recorded.
pub fn clusters() -> Option<PathBuf> {
    folder().map(|folder| folder.join("clusters"))
}

/// The path of the list of trusted project files.
pub fn trusted() -> Option<PathBuf> {
    folder().map(|folder| folder.join("trusted.json"))
}

/// Whether a remark of this name is due: it was not made for a day. Where nothing can be remembered it always is.
pub fn is_due(remark: &str) -> bool {
    folder().is_none_or(|folder| is_due_in(&folder, remark))
}

fn is_due_in(folder: &Path, remark: &str) -> bool {
    let path = folder.join(format!("said-{remark}"));
    let said = fs::metadata(&path).and_then(|file| file.modified());
    // A timestamp in the future does not suppress the remark.
    let recent = said.is_ok_and(|said| {
        SystemTime::now()
            .duration_since(said)
            .is_ok_and(|since| since < DAY)
    });
    if !recent {
        // A failure here only repeats the remark.
        let _ = fs::create_dir_all(folder)
            .and_then(|()| File::create(&path))
            .map(drop);
    }
    !recent
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_remark_is_made_once_a_day() {
        let folder = tempfile::tempdir().unwrap();
        let state = folder.path().join("state");
        assert!(is_due_in(&state, "certificate"));
        assert!(!is_due_in(&state, "certificate"));
        assert!(is_due_in(&state, "other"));
        let file = File::options()
            .write(true)
            .open(state.join("said-certificate"))
            .unwrap();
        file.set_modified(SystemTime::now() - DAY * 2).unwrap();
        assert!(is_due_in(&state, "certificate"));
    }
}
