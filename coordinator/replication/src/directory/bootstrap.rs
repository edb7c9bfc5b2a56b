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

impl NewCluster {
    /// The first member as the only voter, with the awaited members listed after it.
    fn configuration(&self) -> Configuration {
        let mut members = vec![self.first.clone()];
        members.extend_from_slice(&self.awaited);
        Configuration {
            voters: vec![self.first.id],
            members,
            ..Configuration::default()
        }
    }

    fn log_owner(&self) -> Owner {
        Owner {
            cluster_id: self.cluster_id.clone(),
            member_id: self.first.id,
        }
    }

    fn bootstrap_record(&self) -> BootstrapRequest {
        canonical(&BootstrapRequest {
            cluster_id: self.cluster_id.clone(),
            members: vec![self.first.clone()],
            single: false,
        })
    }

    fn identity_record(&self) -> Member {
        Member {
            id: self.first.id,
            name: self.first.name.clone(),
            ..Member::default()
        }
    }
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
        remove(&unfinished)?;
        remove(&self.volume.path(FORMER))?;
        let mut volume = FileVolume::open(&unfinished)?;

        let snapshot_volume = FileVolume::open(&volume.path(SNAPSHOTS))?;
        let mut snapshots = Snapshots::open(snapshot_volume)?;
        let configuration = founding.configuration();
        let snapshot = snapshots.store(founding.index, founding.term, &configuration, state)?;

        let log_volume = FileVolume::open(&volume.path(LOG))?;
        Log::create_behind(log_volume, &founding.log_owner(), &snapshot)?;

        write_record(&mut volume, BOOTSTRAP, &founding.bootstrap_record())?;
        write_record(&mut volume, IDENTITY, &founding.identity_record())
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
    let founded = root.join(FOUNDED_MARKER);
    if !founded.is_dir() {
        return Ok(());
    }

    let former = root.join(FORMER);
    create_if_missing(&former)?;

    for name in [LOG, SNAPSHOTS, IDENTITY, BOOTSTRAP] {
        let prepared = founded.join(name);
        if !prepared.exists() {
            // It was moved before a crash.
            continue;
        }

        let destination = root.join(name);
        if destination.exists() {
            rename(&destination, &former.join(name))?;
        }
        rename(&prepared, &destination)?;
    }

    sync(&former)?;
    sync(root)?;
    remove(&founded)
}

fn create_if_missing(folder: &Path) -> Result<(), ReplicaError> {
    match fs::create_dir(folder) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        result => result.map_err(failed("create", folder.to_owned())),
    }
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
