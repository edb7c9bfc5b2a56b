//! Behaviour of AWS that depends on an account's setup, which tests switch on.

use std::{fs, io, path::Path};

use serde::{Deserialize, Serialize};

use crate::store::PRIVATE;

const FILE: &str = "habits.json";

/// The ways in which the endpoint imitates AWS beyond its refusals. All are off by default.
///
/// They are read from `ROOT/.millgrid-s3/habits.json` for each request, so a test can change them while any process serves `ROOT`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Habits {
    /// Every write gets a new ETag, whatever its content, as in a bucket that is encrypted with KMS.
    pub opaque_etags: bool,
    /// A multipart upload ranks by its start, which is also its `Last-Modified`. After a later write or deletion of its key,
    /// its completion succeeds and changes nothing.
    pub ranks_by_start: bool,
    /// Callers besides the endpoint's own key pair, which may do everything.
    pub identities: Vec<Identity>,
}

/// A key pair with limited rights. It may list every bucket.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Identity {
    /// `AWS_ACCESS_KEY_ID` of the caller.
    pub access_key: String,
    /// `AWS_SECRET_ACCESS_KEY` of the caller.
    pub secret_key: String,
    /// The prefixes that it may read and copy from, as `BUCKET/PREFIX`.
    pub read: Vec<String>,
    /// The prefixes that it may write and delete, as `BUCKET/PREFIX`.
    pub write: Vec<String>,
}

impl Habits {
    /// Gives the endpoint of the folder `root` these habits, from its next request on.
    ///
    /// # Errors
    ///
    /// When the folder can't be written.
    pub fn apply(&self, root: &Path) -> io::Result<()> {
        let folder = root.join(PRIVATE);
        fs::create_dir_all(&folder)?;

        let draft = folder.join("habits.new");
        fs::write(&draft, serde_json::to_vec(self)?)?;
        fs::rename(draft, folder.join(FILE))
    }

    pub(crate) fn read(root: &Path) -> io::Result<Self> {
        match fs::read(root.join(PRIVATE).join(FILE)) {
            Ok(bytes) => Ok(serde_json::from_slice(&bytes)?),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Self::default()),
            Err(error) => Err(error),
        }
    }
}
