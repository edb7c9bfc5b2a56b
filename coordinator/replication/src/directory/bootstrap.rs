//! Founds a cluster on one disk from a given state: a backup, or what is left of a lost cluster.
//!
//! The files are prepared in a folder beside the log. Once complete and durable, the folder is renamed and its content
//! moved into place, if need be at the next open. A crash at any moment leaves the old cluster or the new.

use std::{
    fs::{self, File},
    io,
    path::Path,
};

use proto::{
    internal::Configuration,
    v1::{BootstrapRequest, Member},
};

use super::{BOOTSTRAP, DataDirectory, IDENTITY, LOG, SNAPSHOTS, canonical, write_record};
use crate::{
    FileVolume, Log, Owner, ReplicaError, Snapshots, Volume,
    volume::{failed, sync_failed},
};

const UNFINISHED: &str = "founding";
const FOUNDED_MARKER: &str = "founded";
const FORMER: &str = "former";

/// A new cluster to be created on this disk.
#[derive(Debug, Clone)]
pub struct NewCluster {
    /// A cluster id that was never used before.
    pub cluster_id: String,
    /// This disk, under an id that was never used before.
    pub first: Member,
    /// Expected members: a coordinator that starts under one of these names may join. Their ids are placeholders.
    pub awaited: Vec<Member>,
    /// The index of the last entry that the state includes.
    pub index: u64,
    /// A term no lower than that of any entry that the state includes.
    pub term: u64,
}

impl DataDirectory {
    /// Writes a new cluster's files beside the current ones, from a state given in chunks, and deletes the folder
    /// `former`. The new cluster takes effect only with [`Self::found`].
    ///
    /// # Errors
    /// A disk failure, which leaves the current cluster unchanged.
    pub fn prepare(
        &self,
        founding: &NewCluster,
        state: impl IntoIterator<Item = Vec<u8>>,
    ) -> Result<(), ReplicaError> {
        let unfinished = self.volume.path(UNFINISHED);
        for left in [&unfinished, &self.volume.path(FORMER)] {
            remove(left)?;
        }
        let NewCluster {
            cluster_id,
            first,
            awaited,
            index,
            term,
        } = founding;
        let members: Vec<Member> = std::iter::once(first).chain(awaited).cloned().collect();
        let configuration = Configuration {
            voters: vec![first.id],
            members,
            ..Configuration::default()
        };
        let mut volume = FileVolume::open(&unfinished)?;
        let mut snapshots = Snapshots::open(FileVolume::open(&volume.path(SNAPSHOTS))?)?;
        let snapshot = snapshots.store(*index, *term, &configuration, state)?;
        let owner = Owner {
            cluster_id: cluster_id.clone(),
            member_id: first.id,
        };
        Log::create_behind(FileVolume::open(&volume.path(LOG))?, &owner, &snapshot)?;
        let record = BootstrapRequest {
            cluster_id: cluster_id.clone(),
            members: vec![first.clone()],
            single: false,
        };
        write_record(&mut volume, BOOTSTRAP, &canonical(&record))?;
        let identity = Member {
            id: first.id,
            name: first.name.clone(),
            ..Member::default()
        };
        write_record(&mut volume, IDENTITY, &identity)
    }

    /// Makes this disk the only member of the cluster that was prepared. The previous content moves to the folder
    /// `former`. The directory has to be opened anew.
    ///
    /// # Errors
    /// A disk failure.
    pub fn found(self) -> Result<(), ReplicaError> {
        let root = self.volume.path("");
        rename(&root.join(UNFINISHED), &root.join(FOUNDED_MARKER))?;
        sync(&root)?;
        finish(&root)
    }
}

/// Moves the files of a completely prepared cluster into place, if there is one. Safe to repeat after a crash.
pub(super) fn finish(root: &Path) -> Result<(), ReplicaError> {
    let whole = root.join(FOUNDED_MARKER);
    let former = root.join(FORMER);
    if !whole.is_dir() {
        return Ok(());
    }
    match fs::create_dir(&former) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
            return Err(failed("create", former)(error));
        }
        _ => {}
    }
    for name in [LOG, SNAPSHOTS, IDENTITY, BOOTSTRAP] {
        let new = whole.join(name);
        let place = root.join(name);
        if new.exists() {
            if place.exists() {
                rename(&place, &former.join(name))?;
            }
            rename(&new, &place)?;
        }
    }
    sync(&former)?;
    sync(root)?;
    remove(&whole)
}

fn rename(from: &Path, to: &Path) -> Result<(), ReplicaError> {
    fs::rename(from, to).map_err(failed("rename", from.to_owned()))
}

fn sync(folder: &Path) -> Result<(), ReplicaError> {
    let opened = File::open(folder).map_err(failed("open", folder.to_owned()))?;
    opened.sync_all().map_err(sync_failed(folder.to_owned()))
}

fn remove(folder: &Path) -> Result<(), ReplicaError> {
    match fs::remove_dir_all(folder) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(failed("remove", folder.to_owned())(error))
        }
        _ => Ok(()),
    }
}
