//! From a data directory to a running member: read the disk, then start the threads.

mod launcher;
mod settings;

use std::sync::{Arc, Mutex, PoisonError, RwLock};

use coordinator_core::Core;
use proto::v1::BootstrapRequest;
use replication::{
    DataDirectory, FileLog, LogSettings, Recovered, Replica, ReplicaError, SnapshotFiles,
};
use scheduler::State;
use tokio::sync::watch;
use tracing::{info, warn};

use self::launcher::Launcher;
use super::{Member, Running};
use crate::{
    clock,
    cluster::{
        active_lease, address_book::Roster, channels::Channels, leadership::Leadership,
        peers::Membership, prefix_lock,
    },
    config::Config,
    disk,
    exit::Exit,
    history::Files,
    threads::{
        core::Published,
        replica,
        snapshots::{self, NewestSnapshot},
    },
};

/// The folder of the history, in the data directory.
pub const HISTORY: &str = "history";

/// The reason why a member can't start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The disk failed.
    #[error(transparent)]
    Disk(#[from] ReplicaError),
    /// The stored snapshot can't be loaded.
    #[error(transparent)]
    Snapshot(#[from] snapshots::SnapshotLoadError),
    /// A thread can't be spawned.
    #[error("can't start a thread: {0}")]
    Thread(#[from] std::io::Error),
}

impl StartError {
    /// The exit status for this error.
    pub fn exit(&self) -> Exit {
        match self {
            StartError::Disk(failure)
            | StartError::Snapshot(snapshots::SnapshotLoadError::Failure(failure)) => {
                Exit::of(failure)
            }
            StartError::Snapshot(snapshots::SnapshotLoadError::Malformed { .. }) => Exit::Corrupt,
            StartError::Thread(_) => Exit::Failed,
        }
    }
}

/// Opens the data directory; an empty one gets an identity of its own, random and for good.
pub(super) fn open_directory(config: &Config) -> Result<DataDirectory, ReplicaError> {
    let mut directory = DataDirectory::open(&config.data_dir, &config.name, draw_id())?;
    directory.keep_reserve(disk::reserve_bytes(config.election));
    Ok(directory)
}

/// Starts all threads and the tasks that feed them.
pub(super) fn start(
    member: &Member,
    directory: &DataDirectory,
    record: &BootstrapRequest,
) -> Result<Arc<Running>, StartError> {
    let config = &member.config;
    let me = directory.identity().member_id;

    let stored = Stored::read(config, directory)?;
    let index = stored.index;
    let members = stored.recovered.configuration.clone();
    let snapshot = stored.recovered.snapshot.clone();
    if config.skip_panics_from.is_some() {
        warn!("`skip_panics_from` is set; remove it from all coordinators before you upgrade them");
    }

    let replica = Replica::new(settings::of_replica(config, me), stored.recovered)?;
    let core_settings = settings::of_core(config, &record.cluster_id, me, &members);

    let roster = Arc::new(Roster::new(index, members));
    roster.note(clock::wall_ns(), member.record());
    let channels = Arc::new(Channels::new(Arc::clone(&roster), me, member.tls.dials()));

    let snapshot = snapshot.map(|metadata| NewestSnapshot::of(metadata, &stored.state));
    let newest = watch::Sender::new(snapshot);
    let newest_snapshot = newest.subscribe();

    let core = Core::new(core_settings, index, stored.state);
    let published = Arc::new(Published {
        figures: RwLock::new(core.figures()),
        applied: watch::Sender::new(index),
        revoked: Arc::clone(&member.revoked),
    });

    let (to_replica, replica_inbox) = replica::channel();
    let leadership = watch::Sender::new(Leadership::default());
    let mut launcher = Launcher {
        member,
        membership: Membership {
            cluster_id: record.cluster_id.clone(),
            me,
            record: member.record(),
        },
        inbox: Arc::default(),
        core_activity: Arc::default(),
        published,
        to_replica,
        leadership: leadership.subscribe(),
        status: Arc::new(RwLock::new(replica.status())),
        roster,
        channels,
        snapshot_files: stored.snapshot_files,
        segments: stored.segments,
        history_counts: Arc::default(),
        threads: Vec::new(),
    };

    let to_log = launcher.start_log(stored.log)?;
    let to_snapshots = launcher.start_snapshots(newest)?;
    let series = launcher.start_core(core, to_snapshots.clone())?;
    launcher.start_replica(replica, replica_inbox, leadership, to_log, to_snapshots);
    let disk = launcher.watch_disk(directory);
    let links = launcher.link_to_leader();

    let running = Arc::new(launcher.into_running(newest_snapshot, series, disk, links));
    let retry_pause = prefix_lock::retry_pause(config);
    tokio::spawn(active_lease::keep(Arc::clone(&running), retry_pause));

    Ok(running)
}

/// The contents of a member's disk.
struct Stored {
    log: FileLog,
    snapshot_files: Arc<Mutex<SnapshotFiles>>,
    segments: Arc<Files>,
    recovered: Recovered,
    /// The index of the newest snapshot; 0 if there is none.
    index: u64,
    /// The state at `index`.
    state: State,
}

impl Stored {
    fn read(config: &Config, directory: &DataDirectory) -> Result<Self, StartError> {
        let (log, snapshot_files, recovered) = directory.recover(LogSettings::default())?;
        let snapshot_files = Arc::new(Mutex::new(snapshot_files));

        let history_directory = config.data_dir.join(HISTORY);
        let segments = Files::open(&history_directory, directory.reserve().cloned())?;

        let mut index = 0;
        let mut state = State::new();
        if let Some(metadata) = &recovered.snapshot {
            index = metadata.index;
            state = snapshots::load(&snapshot_files, metadata)?;
        }
        info!(
            id = directory.identity().member_id,
            snapshot = index,
            last = recovered.last_index(),
            "disk read"
        );

        Ok(Self {
            log,
            snapshot_files,
            segments: Arc::new(segments),
            recovered,
            index,
            state,
        })
    }
}

/// The id of a disk. 53 bits: exact in every reader of JSON.
pub fn draw_id() -> u64 {
    (random() >> 11).max(1)
}

/// The id of a grid: 128 bits, so that two never have the same one.
pub fn draw_cluster_id() -> String {
    format!("{:016x}{:016x}", random(), random())
}

/// A random number from the operating system.
pub fn random() -> u64 {
    let mut bytes = [0; 8];
    rustls::crypto::ring::default_provider()
        .secure_random
        .fill(&mut bytes)
        .expect("the system has randomness: TLS was set up with it");
    u64::from_le_bytes(bytes)
}

impl Running {
    /// Stops all threads and joins them, for callers whose process goes on, such as tests.
    pub fn stop(&self) {
        // The send fails only if the replica has ended already. The log thread ends after it, so that is awaited too.
        let _ = self.replica.send(replica::Message::Stop);
        self.core.inbox().close();
        let threads =
            std::mem::take(&mut *self.threads.lock().unwrap_or_else(PoisonError::into_inner));
        for thread in threads {
            let _ = thread.join();
        }
    }
}
