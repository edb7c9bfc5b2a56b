//! Facts about the session that the keeper doesn't hold, saved in a file for a restarted agent.

use std::{io, path::Path};

use serde::{Deserialize, Serialize};

use crate::files;

const FILE: &str = "session.json";

/// The identity and the storage location of the current or latest session.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionRecord {
    /// The session's number.
    pub session: u64,
    /// The grid's id.
    pub cluster_id: String,
    /// Bucket and prefix of the grid's own objects; ends in a slash.
    pub grid_prefix: String,
    /// Whether inputs and outputs are limited to the folders of each job's owner.
    #[serde(default)]
    pub limits_folders: bool,
}

impl SessionRecord {
    /// Reads what a previous agent saved; session 0 if the file is missing or unreadable.
    pub fn read(state_dir: &Path) -> Self {
        let text = files::read(&state_dir.join(FILE)).unwrap_or_default();
        serde_json::from_slice(&text).unwrap_or_default()
    }

    /// Saves these facts for a restarted agent.
    pub fn write(&self, state_dir: &Path) -> io::Result<()> {
        files::replace(&state_dir.join(FILE), &serde_json::to_vec(self)?)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::fs;

    use super::*;

    #[test]
    fn a_successor_reads_what_was_left() {
        let folder = tempfile::tempdir().unwrap();
        assert_eq!(SessionRecord::read(folder.path()), SessionRecord::default());
        let session_record = SessionRecord {
            session: 3,
            cluster_id: "c".into(),
            grid_prefix: "s3://b/p/".into(),
            limits_folders: true,
        };
        session_record.write(folder.path()).unwrap();
        assert_eq!(SessionRecord::read(folder.path()), session_record);
        fs::write(folder.path().join(FILE), "{").unwrap();
        assert_eq!(SessionRecord::read(folder.path()), SessionRecord::default());
    }
}
