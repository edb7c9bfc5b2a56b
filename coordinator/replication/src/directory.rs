//! A coordinator's data directory: its identity, the initial members, its log and its snapshots.

use std::{collections::BTreeSet, path::Path};

use prost::Message;
use proto::{
    internal::{Configuration, SnapshotMetadata},
    v1::{BootstrapRequest, Member},
};

pub use self::bootstrap::NewCluster;
use crate::{
    FileLog, FileVolume, Log, LogSettings, Owner, Recovered, ReplicaError, Reserve, SnapshotFiles,
    Snapshots, Volume,
    error::corrupt,
    recover,
    volume::{failed, read_whole, rename_durably, settle},
};

mod bootstrap;
mod failed_marker;
#[cfg(test)]
mod tests;

const IDENTITY: &str = "identity";
const BOOTSTRAP: &str = "bootstrap";
const LOG: &str = "log";
const SNAPSHOTS: &str = "snapshots";

const MAX_CLUSTER_ID_BYTES: usize = 64;
const MAX_INITIAL_MEMBERS: usize = 7;

/// The identity of a disk: drawn once, never used again for another disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// A random id, never 0.
    pub member_id: u64,
    /// The member's configured name.
    pub name: String,
}

/// A coordinator's data directory, locked until this value is dropped.
///
/// ```text
/// identity    who it is                        written at the first start
/// bootstrap   cluster id and first members     written once; comes after the log, which is empty or behind a snapshot
/// log/        segments
/// snapshots/  the newest two
/// history/    segments of what has left the state; not this crate's
/// reserve     space that the log gives up when the disk is full
/// former/     what was here before this disk began another cluster
/// sync-failed only after a failed fsync, or of an old copy: nothing is started from this directory any more
/// removed     only after this member was removed or replaced: likewise
/// ```
#[derive(Debug)]
pub struct DataDirectory {
    volume: FileVolume,
    identity: Identity,
    bootstrap: Option<BootstrapRequest>,
    reserve: Option<Reserve>,
}

impl DataDirectory {
    /// Opens a directory, or makes it and gives it the identity `(drawn_id, name)`.
    ///
    /// # Errors
    /// [`ReplicaError::IdentityDiffers`] if it has another name, [`ReplicaError::IdentityMissing`] if it has a log but no
    /// identity, [`ReplicaError::InUse`] if another process has it, [`ReplicaError::Condemned`] after [`DataDirectory::condemn`].
    pub fn open(path: &Path, name: &str, drawn_id: u64) -> Result<DataDirectory, ReplicaError> {
        let mut volume = FileVolume::open(path)?;
        if failed_marker::is_removed(path) {
            return Err(ReplicaError::Removed {
                path: path.to_owned(),
            });
        }
        if failed_marker::is_condemned(path) {
            return Err(ReplicaError::Condemned {
                path: path.to_owned(),
            });
        }

        bootstrap::finish(path)?;
        settle(&mut volume)?;

        let identity = match read_identity(&volume, name)? {
            Some(identity) => identity,
            None => create_identity(&mut volume, name, drawn_id)?,
        };
        let bootstrap = read_record(&volume, BOOTSTRAP)?;
        Ok(DataDirectory {
            volume,
            identity,
            bootstrap,
            reserve: None,
        })
    }

    /// Marks the directory as unusable, because a sync failed or it is an old copy; every later start refuses it. The
    /// process that had it open calls this before it exits.
    ///
    /// # Errors
    /// A disk failure; the mark may have been written nevertheless.
    pub fn condemn(path: &Path) -> Result<(), ReplicaError> {
        failed_marker::condemn(path).map_err(failed("mark", path.to_owned()))
    }

    /// Marks the directory as that of a removed member; every later start fails with [`ReplicaError::Removed`].
    ///
    /// # Errors
    /// A disk failure; the mark may have been written nevertheless.
    pub fn mark_removed(path: &Path) -> Result<(), ReplicaError> {
        failed_marker::mark_removed(path).map_err(failed("mark", path.to_owned()))
    }

    /// Sets the size of the log's reserve. The space isn't allocated before [`Reserve::make`].
    pub fn keep_reserve(&mut self, bytes: u64) {
        self.reserve = Some(Reserve::of(&self.volume.path(""), bytes));
    }

    /// The log's reserve.
    pub fn reserve(&self) -> Option<&Reserve> {
        self.reserve.as_ref()
    }

    /// The member that this directory belongs to.
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// The cluster and its first members; absent before bootstrap.
    pub fn bootstrap_record(&self) -> Option<&BootstrapRequest> {
        self.bootstrap.as_ref()
    }

    /// Records the initial members: creates the empty log, then the bootstrap record, both durably. Only id, name and
    /// addresses of the members count; repeating the same request changes nothing.
    ///
    /// # Errors
    /// [`ReplicaError::BootstrapInvalid`], naming the field; [`ReplicaError::BootstrapDiffers`] if it was bootstrapped
    /// with another content.
    pub fn bootstrap(&mut self, request: &BootstrapRequest) -> Result<(), ReplicaError> {
        let record = canonical(request);
        validate(&record, &self.identity)?;

        if let Some(existing) = &self.bootstrap {
            if *existing == record {
                return Ok(());
            }
            return Err(self.already_bootstrapped(existing));
        }

        let log_volume = FileVolume::open(&self.volume.path(LOG))?;
        Log::create(log_volume, &self.owner(&record), &configuration(&record))?;

        write_record(&mut self.volume, BOOTSTRAP, &record)?;
        self.bootstrap = Some(record);
        Ok(())
    }

    /// The snapshots alone, to receive the one with which this disk joins a cluster that it isn't part of yet.
    ///
    /// # Errors
    /// A disk failure.
    pub fn snapshots(&self) -> Result<SnapshotFiles, ReplicaError> {
        let volume = FileVolume::open(&self.volume.path(SNAPSHOTS))?;
        Snapshots::open(volume.sparing(self.reserve.clone()))
    }

    /// Joins an existing cluster, starting after a stored snapshot that lists this disk as a member. The change is
    /// durable on return; a call that a crash interrupted can be repeated.
    ///
    /// # Errors
    /// [`ReplicaError::BootstrapInvalid`] if the snapshot doesn't count this disk; [`ReplicaError::BootstrapDiffers`] if it is a member
    /// of a cluster already.
    pub fn join(
        &mut self,
        cluster_id: &str,
        snapshot: &SnapshotMetadata,
    ) -> Result<(), ReplicaError> {
        if let Some(existing) = &self.bootstrap {
            return Err(self.already_bootstrapped(existing));
        }

        let members = snapshot.configuration.clone().unwrap_or_default().members;
        let lists_this_disk = members
            .iter()
            .any(|member| member.id == self.identity.member_id);
        if !lists_this_disk {
            return Err(invalid("snapshot", "doesn't count this disk as a member"));
        }

        let record = canonical(&BootstrapRequest {
            cluster_id: cluster_id.to_owned(),
            members,
            single: false,
        });
        let log_volume = FileVolume::open(&self.volume.path(LOG))?;
        Log::create_behind(log_volume, &self.owner(&record), snapshot)?;

        write_record(&mut self.volume, BOOTSTRAP, &record)?;
        self.bootstrap = Some(record);
        Ok(())
    }

    /// Opens log and snapshots and checks them against each other: fsync first, then read.
    ///
    /// # Errors
    /// [`ReplicaError::NotBootstrapped`]; [`ReplicaError::Wiped`] if it was bootstrapped and the log is gone.
    pub fn recover(
        &self,
        settings: LogSettings,
    ) -> Result<(FileLog, SnapshotFiles, Recovered), ReplicaError> {
        let path = self.volume.path("");
        let Some(bootstrap) = &self.bootstrap else {
            return Err(ReplicaError::NotBootstrapped { path });
        };
        if !path.join(LOG).is_dir() {
            return Err(ReplicaError::Wiped { path });
        }

        let volume = FileVolume::open(&path.join(LOG))?.with_reserve(self.reserve.clone());
        let (log, contents) = Log::open(volume, &self.owner(bootstrap), settings)?;
        let mut snapshots = self.snapshots()?;
        let mut recovered = recover(contents, &mut snapshots)?;

        // A configuration may list only ids; names and addresses are then those of the bootstrap record.
        let members = &mut recovered.configuration.members;
        if members.is_empty() {
            members.clone_from(&bootstrap.members);
        }
        Ok((log, snapshots, recovered))
    }

    fn already_bootstrapped(&self, existing: &BootstrapRequest) -> ReplicaError {
        ReplicaError::BootstrapDiffers {
            path: self.volume.path(""),
            cluster_id: existing.cluster_id.clone(),
        }
    }

    fn owner(&self, bootstrap: &BootstrapRequest) -> Owner {
        Owner {
            cluster_id: bootstrap.cluster_id.clone(),
            member_id: self.identity.member_id,
        }
    }
}

/// The directory's identity, which must have this name; `None` if it has none.
fn read_identity(volume: &FileVolume, name: &str) -> Result<Option<Identity>, ReplicaError> {
    let Some(member) = read_record::<Member>(volume, IDENTITY)? else {
        return Ok(None);
    };
    if member.name != name {
        return Err(ReplicaError::IdentityDiffers {
            path: volume.path(IDENTITY),
            found: member.name,
            wanted: name.to_owned(),
        });
    }

    Ok(Some(Identity {
        member_id: member.id,
        name: member.name,
    }))
}

/// Gives a new directory its identity. A directory with a log or a bootstrap record is refused: it has lost its own.
fn create_identity(
    volume: &mut FileVolume,
    name: &str,
    member_id: u64,
) -> Result<Identity, ReplicaError> {
    let was_used = volume.path(LOG).exists() || volume.path(BOOTSTRAP).exists();
    if was_used {
        return Err(ReplicaError::IdentityMissing {
            path: volume.path(""),
        });
    }

    let member = Member {
        id: member_id,
        name: name.to_owned(),
        ..Member::default()
    };
    write_record(volume, IDENTITY, &member)?;
    Ok(Identity {
        member_id,
        name: member.name,
    })
}

fn configuration(bootstrap: &BootstrapRequest) -> Configuration {
    Configuration {
        voters: bootstrap.members.iter().map(|member| member.id).collect(),
        ..Configuration::default()
    }
}

/// The request with its members sorted by id, and reduced to id, name and addresses.
fn canonical(request: &BootstrapRequest) -> BootstrapRequest {
    let mut members: Vec<Member> = request
        .members
        .iter()
        .map(|member| Member {
            id: member.id,
            name: member.name.clone(),
            peer_address: member.peer_address.clone(),
            address: member.address.clone(),
            ..Member::default()
        })
        .collect();
    members.sort_by_key(|member| member.id);

    BootstrapRequest {
        cluster_id: request.cluster_id.clone(),
        members,
        single: false,
    }
}

fn validate(request: &BootstrapRequest, identity: &Identity) -> Result<(), ReplicaError> {
    let members = &request.members;
    if request.cluster_id.is_empty() || request.cluster_id.len() > MAX_CLUSTER_ID_BYTES {
        return Err(invalid("cluster_id", "has to have 1 to 64 bytes"));
    }
    if members.is_empty() || members.len() > MAX_INITIAL_MEMBERS {
        return Err(invalid("members", "has to name 1 to 7 members"));
    }

    if members.iter().any(|member| member.id == 0) {
        return Err(invalid(
            "members.id",
            "can't be 0; ask each member for its id first",
        ));
    }
    let lacks_address = members
        .iter()
        .any(|member| member.peer_address.is_empty() || member.address.is_empty());
    if lacks_address {
        return Err(invalid(
            "members.peer_address",
            "and members.address can't be empty",
        ));
    }

    if has_duplicates(members.iter().map(|member| member.id)) {
        return Err(invalid("members.id", "names a member twice"));
    }
    let repeats_name = has_duplicates(members.iter().map(|member| &member.name));
    let repeats_address = has_duplicates(members.iter().map(|member| &member.peer_address));
    if repeats_name || repeats_address {
        return Err(invalid(
            "members",
            "has two members with one name or one peer address",
        ));
    }

    let lists_this_disk = members
        .iter()
        .any(|member| member.id == identity.member_id && member.name == identity.name);
    if !lists_this_disk {
        return Err(invalid(
            "members",
            "doesn't contain the member that is asked, under its id and name",
        ));
    }
    Ok(())
}

fn has_duplicates<T: Ord>(values: impl ExactSizeIterator<Item = T>) -> bool {
    let count = values.len();
    let distinct: BTreeSet<T> = values.collect();
    distinct.len() < count
}

fn invalid(field: &'static str, reason: &'static str) -> ReplicaError {
    ReplicaError::BootstrapInvalid { field, reason }
}

/// Reads a file that [`write_record`] wrote; `None` if there is no such file.
fn read_record<M: Message + Default>(
    volume: &FileVolume,
    name: &str,
) -> Result<Option<M>, ReplicaError> {
    let path = volume.path(name);
    if !path.exists() {
        return Ok(None);
    }

    let bytes = read_whole(volume, name)?;
    let Some((checksum, encoded)) = bytes.split_first_chunk() else {
        return Err(corrupt(path, 0, "it is too short"));
    };
    if u32::from_le_bytes(*checksum) != crc32c::crc32c(encoded) {
        return Err(corrupt(path, 0, "it doesn't fit its checksum"));
    }

    let message = M::decode(encoded).map_err(|_| corrupt(path, 0, "it can't be read"))?;
    Ok(Some(message))
}

/// Writes a checksum and a message atomically and durably, by renaming a temporary file.
fn write_record<M: Message>(
    volume: &mut FileVolume,
    name: &str,
    message: &M,
) -> Result<(), ReplicaError> {
    let encoded = message.encode_to_vec();
    let mut bytes = crc32c::crc32c(&encoded).to_le_bytes().to_vec();
    bytes.extend_from_slice(&encoded);

    let unfinished = format!("{name}.new");
    let path = volume.path(&unfinished);
    if path.exists() {
        volume
            .remove(&unfinished)
            .map_err(failed("remove", path.clone()))?;
    }

    volume
        .create(&unfinished)
        .map_err(failed("create", path.clone()))?;
    volume
        .append(&unfinished, &bytes)
        .map_err(failed("write", path))?;
    rename_durably(volume, &unfinished, name)
}
