//! From a data directory to a running member: read the disk, then start the threads.

use std::sync::{Arc, Mutex, PoisonError, RwLock, mpsc};

use coordinator_core::{Core, Settings};
use proto::v1::BootstrapRequest;
use replication::{DataDirectory, LogLevel, LogSettings, Replica, ReplicaError};
use scheduler::State;
use tokio::{runtime::Handle, sync::watch};
use tracing::{error, info, warn};

use super::{Member, Running};
use crate::{
    api::{calls::CoreHandle, relay},
    backup::BackupHealth,
    clock,
    cluster::{
        active_lease,
        address_book::Roster,
        channels::Channels,
        leadership::Leadership,
        peers::{Membership, Peers, snapshot},
        prefix_lock, reports,
    },
    config::Config,
    disk::{self, Disk},
    exit::Exit,
    fleet::{self, Fleet},
    history::{Counts, Fetcher, Files},
    insights::{self, Series},
    telemetry::audit,
    threads::{
        activity::CoreActivity, calendar, core, digests, history, inbox::Inbox, log, replica,
        snapshots, watchdog,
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
    let (file_log, files, recovered) = directory.recover(LogSettings::default())?;
    let files = Arc::new(Mutex::new(files));
    let segments = Arc::new(Files::open(
        &config.data_dir.join(HISTORY),
        directory.reserve().cloned(),
    )?);
    let members = recovered.configuration.clone();
    let stored = recovered.snapshot.clone();
    let (index, state) = match &recovered.snapshot {
        Some(metadata) => (metadata.index, snapshots::load(&files, metadata)?),
        None => (0, State::new()),
    };
    info!(
        id = me,
        snapshot = index,
        last = recovered.last_index(),
        "disk read"
    );
    if config.skip_panics_from.is_some() {
        warn!("`skip_panics_from` is set; remove it from all coordinators before you upgrade them");
    }

    let mut settings = replication::Settings::new(me, random(), random());
    settings.election = config.election;
    settings.replace_after = match config.replace_after {
        Some(silence) => silence.as_millis() as u64 / replication::TICK_MS,
        None => settings.election.replace_ticks(),
    };
    settings.trailing.entries = config.log_entries_kept;
    settings.trailing.bytes = settings.trailing.bytes.min(config.memory_bytes / 64);
    settings.log = Some(Arc::new(|level, line| match level {
        LogLevel::Info => tracing::debug!(target: "raft", "{line}"),
        LogLevel::Warning => warn!(target: "raft", "{line}"),
        LogLevel::Error => error!(target: "raft", "{line}"),
    }));
    let consensus = Replica::new(settings, recovered)?;

    let mut core_settings = Settings::new(record.cluster_id.clone(), random());
    core_settings.member = me;
    core_settings.members.clone_from(&members.voters);
    core_settings.leaving.clone_from(&members.voters_outgoing);
    core_settings.pools = config.pools.clone();
    core_settings.fleet_batch = fleet::batch_size(config);
    core_settings.snapshot_commands = config.snapshot_commands;
    core_settings.snapshot_bytes = config.snapshot_bytes;
    core_settings.newest_rules = config.newest_rules;
    core_settings.skip_panics_from = config.skip_panics_from;
    core_settings.memory_bytes = config.memory_bytes;
    core_settings.sends_ends = config.sends_ends();
    core_settings.accounting = config.accounting.is_some();
    core_settings.accounting_tasks = config
        .accounting
        .as_ref()
        .is_some_and(|accounting| accounting.tasks);
    core_settings.cut_pause_ms = config.history_pause.as_millis() as u64;
    core_settings.grid_prefix = config.grid_prefix.clone();
    core_settings.folders = config.folders.clone();
    core_settings.disk = format!("{} on `{}`", config.data_dir.display(), config.name);

    let inbox = Arc::new(Inbox::default());
    let (to_replica, from_all) = replica::channel();
    let membership = Membership {
        cluster_id: record.cluster_id.clone(),
        me,
        record: member.record(),
    };
    let roster = Arc::new(Roster::new(index, members));
    roster.note(clock::wall_ns(), member.record());
    let channels = Arc::new(Channels::new(Arc::clone(&roster), me, member.tls.dials()));
    let newest =
        watch::Sender::new(stored.map(|metadata| snapshots::NewestSnapshot::of(metadata, &state)));
    let leadership = watch::Sender::new(Leadership::default());
    let status = Arc::new(RwLock::new(consensus.status()));
    let decider = Core::new(core_settings, index, state);
    let figures = RwLock::new(decider.figures());
    let published = Arc::new(core::Published {
        figures,
        applied: watch::Sender::new(index),
        revoked: Arc::clone(&member.revoked),
    });

    let mut threads = Vec::new();
    let (to_log, handle) = log::start(
        file_log,
        Arc::clone(&files),
        to_replica.clone(),
        member.ending.clone(),
        Arc::clone(&member.metrics),
    )?;
    threads.push(handle);
    let newest_snapshot = newest.subscribe();
    let (to_snapshots, handle) = snapshots::start(snapshots::Parts {
        newest,
        files: Arc::clone(&files),
        roster: Arc::clone(&roster),
        core: Arc::clone(&inbox),
        replica: to_replica.clone(),
        ending: member.ending.clone(),
        metrics: Arc::clone(&member.metrics),
    })?;
    threads.push(handle);
    let (to_audit, handle) = audit::start(audit::Files::of(&config.data_dir))?;
    threads.push(handle);
    let (to_calendar, handle) = calendar::start(Arc::clone(&inbox))?;
    threads.push(handle);
    let (to_digests, handle) = digests::start(Arc::clone(&inbox))?;
    threads.push(handle);
    let series = Series::open(&config.data_dir);
    let (to_insights, handle) = insights::start(Arc::clone(&inbox), series.clone())?;
    threads.push(handle);
    tokio::spawn(insights::peers::copy(
        Arc::clone(&channels),
        record.cluster_id.clone(),
        series.clone(),
    ));
    let counts = Arc::new(Counts::default());
    let (history, handles) = history::start(history::Parts {
        files: Arc::clone(&segments),
        fetcher: Fetcher::new(
            Arc::clone(&channels),
            record.cluster_id.clone(),
            Handle::current(),
        ),
        core: Arc::clone(&inbox),
        ending: member.ending.clone(),
        counts: Arc::clone(&counts),
    })?;
    threads.extend(handles);
    let to_others = watch::Sender::default();
    let duty = Arc::new(CoreActivity::default());
    tokio::spawn(reports::tell(
        Arc::clone(&channels),
        to_others.subscribe(),
        Arc::clone(&duty),
    ));
    let (lives, core_lives) = mpsc::channel();
    let watchdog = watchdog::Parts {
        look: watchdog::CHECK_INTERVAL,
        duty: Arc::clone(&duty),
        replica: to_replica.clone(),
        leadership: leadership.subscribe(),
        ending: member.ending.clone(),
    };
    threads.push(watchdog::start(watchdog, core_lives)?);
    threads.push(core::start(core::Parts {
        core: decider,
        inbox: Arc::clone(&inbox),
        duty: Arc::clone(&duty),
        lives,
        replica: to_replica.clone(),
        snapshots: to_snapshots.clone(),
        calendar: to_calendar,
        digests: to_digests,
        insights: to_insights,
        audit: to_audit,
        fleet: fleet::start(
            Fleet {
                command: config.fleet_command.clone(),
                cluster_id: membership.cluster_id.clone(),
            },
            Arc::clone(&inbox),
        ),
        history,
        reports: to_others,
        ending: member.ending.clone(),
        published: Arc::clone(&published),
        lease: Arc::clone(&member.lease),
        metrics: Arc::clone(&member.metrics),
    })?);
    let sender = snapshot::Sender {
        membership: membership.clone(),
        channels: Arc::clone(&channels),
        files: Arc::clone(&files),
        replica: to_replica.clone(),
    };
    let peers = Peers::new(sender, member.ending.clone(), member.peer_runtime.clone());
    let leads = leadership.subscribe();
    replica::start(
        replica::Parts {
            replica: consensus,
            core: Arc::clone(&inbox),
            log: to_log,
            snapshots: to_snapshots,
            peers,
            roster: Arc::clone(&roster),
            leadership,
            applied: published.applied.subscribe(),
            status: Arc::clone(&status),
            ending: member.ending.clone(),
        },
        from_all,
        &member.peer_runtime,
    );
    let disk = Arc::new(Disk::default());
    if let Some(reserve) = directory.reserve() {
        tokio::spawn(disk::watch(
            reserve.clone(),
            Arc::clone(&disk),
            Arc::clone(&inbox),
            leads.clone(),
        ));
    }
    let links = watch::Sender::new(None);
    let linked = links.subscribe();
    tokio::spawn(relay::keep_link(
        Arc::clone(&channels),
        leads.clone(),
        links,
    ));

    let running = Arc::new(Running {
        membership,
        tls: Arc::clone(&member.tls),
        data_dir: config.data_dir.clone(),
        core: CoreHandle::new(inbox, duty),
        replica: to_replica,
        leadership: leads,
        links: linked,
        channels,
        snapshots: files,
        newest_snapshot,
        segments,
        history: counts,
        series,
        status,
        disk,
        published,
        ending: member.ending.clone(),
        threads: Mutex::new(threads),
        lease: Arc::clone(&member.lease),
        reachable: Mutex::default(),
        backup_health: BackupHealth::default(),
        backup_interval: config.backup_interval,
    });
    tokio::spawn(active_lease::keep(
        Arc::clone(&running),
        prefix_lock::retry_pause(config),
    ));
    Ok(running)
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
