//! Starts a member's threads and tasks, and connects them to each other.

use std::{
    io,
    sync::{Arc, Mutex, RwLock, mpsc},
    thread::JoinHandle,
};

use coordinator_core::Core;
use proto::internal::MemberReport;
use replication::{DataDirectory, FileLog, Replica, SnapshotFiles, Status};
use tokio::{runtime::Handle, sync::watch};

use crate::{
    api::{
        calls::CoreHandle,
        relay::{self, Link},
    },
    backup::BackupHealth,
    cluster::{
        address_book::Roster,
        channels::Channels,
        leadership::Leadership,
        member::{Member, Running},
        peers::{Membership, Peers, snapshot},
        reports,
    },
    disk::{self, Disk},
    fleet::{self, Fleet},
    history::{Counts, Fetcher, Files},
    insights::{self, Insights, Series},
    telemetry::audit,
    threads::{
        activity::CoreActivity,
        calendar,
        core::{self, Published},
        digests,
        history::{self, History},
        inbox::Inbox,
        log, queue, replica,
        snapshots::{self, NewestSnapshot},
        watchdog,
    },
};

/// The handles that a member's threads share, and the threads that have been started so far.
pub(super) struct Launcher<'a> {
    pub member: &'a Member,
    pub membership: Membership,
    /// The core's inbox.
    pub inbox: Arc<Inbox>,
    pub core_activity: Arc<CoreActivity>,
    pub published: Arc<Published>,
    pub to_replica: queue::Sender<replica::Message>,
    pub leadership: watch::Receiver<Leadership>,
    /// The replica's status.
    pub status: Arc<RwLock<Status>>,
    pub roster: Arc<Roster>,
    pub channels: Arc<Channels>,
    pub snapshot_files: Arc<Mutex<SnapshotFiles>>,
    pub segments: Arc<Files>,
    pub history_counts: Arc<Counts>,
    pub threads: Vec<JoinHandle<()>>,
}

impl Launcher<'_> {
    pub(super) fn start_log(
        &mut self,
        file_log: FileLog,
    ) -> io::Result<queue::Sender<log::Message>> {
        let started = log::start(
            file_log,
            Arc::clone(&self.snapshot_files),
            self.to_replica.clone(),
            self.member.ending.clone(),
            Arc::clone(&self.member.metrics),
        )?;
        Ok(self.keep_thread(started))
    }

    pub(super) fn start_snapshots(
        &mut self,
        newest: watch::Sender<Option<NewestSnapshot>>,
    ) -> io::Result<mpsc::Sender<snapshots::Message>> {
        let started = snapshots::start(snapshots::Parts {
            newest,
            files: Arc::clone(&self.snapshot_files),
            roster: Arc::clone(&self.roster),
            core: Arc::clone(&self.inbox),
            replica: self.to_replica.clone(),
            ending: self.member.ending.clone(),
            metrics: Arc::clone(&self.member.metrics),
        })?;
        Ok(self.keep_thread(started))
    }

    /// Starts the threads that work for the core, and then the core. Returns the time series of the grid's load.
    pub(super) fn start_core(
        &mut self,
        core: Core,
        to_snapshots: mpsc::Sender<snapshots::Message>,
    ) -> io::Result<Series> {
        let member = self.member;
        let config = &member.config;

        let to_audit = self.keep_thread(audit::start(audit::Files::of(&config.data_dir))?);
        let to_calendar = self.keep_thread(calendar::start(Arc::clone(&self.inbox))?);
        let to_digests = self.keep_thread(digests::start(Arc::clone(&self.inbox))?);

        let series = Series::open(&config.data_dir);
        let to_insights = self.start_insights(&series)?;
        let history = self.start_history()?;
        let to_other_members = self.start_reports();

        // The watchdog ends when the core's thread drops its end of this channel.
        let (lives, core_lives) = mpsc::channel();
        let watchdog = watchdog::start(self.watchdog_parts(), core_lives)?;
        self.threads.push(watchdog);

        let fleet = Fleet {
            command: config.fleet_command.clone(),
            cluster_id: self.membership.cluster_id.clone(),
        };
        let to_fleet = fleet::start(fleet, Arc::clone(&self.inbox));

        let thread = core::start(core::Parts {
            core,
            inbox: Arc::clone(&self.inbox),
            duty: Arc::clone(&self.core_activity),
            lives,
            replica: self.to_replica.clone(),
            snapshots: to_snapshots,
            calendar: to_calendar,
            digests: to_digests,
            insights: to_insights,
            audit: to_audit,
            fleet: to_fleet,
            history,
            reports: to_other_members,
            ending: member.ending.clone(),
            published: Arc::clone(&self.published),
            lease: Arc::clone(&member.lease),
            metrics: Arc::clone(&member.metrics),
        })?;
        self.threads.push(thread);

        Ok(series)
    }

    /// Starts the insights thread, and the task that copies the other members' samples.
    fn start_insights(&mut self, series: &Series) -> io::Result<Insights> {
        let started = insights::start(Arc::clone(&self.inbox), series.clone())?;
        let to_insights = self.keep_thread(started);

        let channels = Arc::clone(&self.channels);
        let cluster_id = self.membership.cluster_id.clone();
        tokio::spawn(insights::peers::copy(channels, cluster_id, series.clone()));

        Ok(to_insights)
    }

    fn start_history(&mut self) -> io::Result<History> {
        let cluster_id = self.membership.cluster_id.clone();
        let fetcher = Fetcher::new(Arc::clone(&self.channels), cluster_id, Handle::current());

        let (history, threads) = history::start(history::Parts {
            files: Arc::clone(&self.segments),
            fetcher,
            core: Arc::clone(&self.inbox),
            ending: self.member.ending.clone(),
            counts: Arc::clone(&self.history_counts),
        })?;
        self.threads.extend(threads);

        Ok(history)
    }

    /// Starts the task that sends the core's status reports to the other members.
    fn start_reports(&self) -> watch::Sender<MemberReport> {
        let to_other_members = watch::Sender::default();
        tokio::spawn(reports::tell(
            Arc::clone(&self.channels),
            to_other_members.subscribe(),
            Arc::clone(&self.core_activity),
        ));
        to_other_members
    }

    fn watchdog_parts(&self) -> watchdog::Parts {
        watchdog::Parts {
            look: watchdog::CHECK_INTERVAL,
            duty: Arc::clone(&self.core_activity),
            replica: self.to_replica.clone(),
            leadership: self.leadership.clone(),
            ending: self.member.ending.clone(),
        }
    }

    /// Starts the replica on the runtime for traffic between coordinators.
    pub(super) fn start_replica(
        &self,
        replica: Replica,
        replica_inbox: queue::Receiver<replica::Message>,
        leadership: watch::Sender<Leadership>,
        to_log: queue::Sender<log::Message>,
        to_snapshots: mpsc::Sender<snapshots::Message>,
    ) {
        let member = self.member;

        let snapshot_sender = snapshot::Sender {
            membership: self.membership.clone(),
            channels: Arc::clone(&self.channels),
            files: Arc::clone(&self.snapshot_files),
            replica: self.to_replica.clone(),
        };
        let peers = Peers::new(
            snapshot_sender,
            member.ending.clone(),
            member.peer_runtime.clone(),
        );

        let parts = replica::Parts {
            replica,
            core: Arc::clone(&self.inbox),
            log: to_log,
            snapshots: to_snapshots,
            peers,
            roster: Arc::clone(&self.roster),
            leadership,
            applied: self.published.applied.subscribe(),
            status: Arc::clone(&self.status),
            ending: member.ending.clone(),
        };
        replica::start(parts, replica_inbox, &member.peer_runtime);
    }

    /// Starts the tasks that probe the disk, and that watch its free space if the directory keeps a reserve.
    pub(super) fn watch_disk(&self, directory: &DataDirectory) -> Arc<Disk> {
        let data_dir = self.member.config.data_dir.clone();
        tokio::spawn(disk::probe::repeat(data_dir, self.to_replica.clone()));

        let disk = Arc::new(Disk::default());
        if let Some(reserve) = directory.reserve() {
            tokio::spawn(disk::watch(
                reserve.clone(),
                Arc::clone(&disk),
                Arc::clone(&self.inbox),
                self.to_replica.clone(),
                self.leadership.clone(),
            ));
        }
        disk
    }

    /// Starts the task that keeps a link for relayed calls to the current leader.
    pub(super) fn link_to_leader(&self) -> watch::Receiver<Option<Arc<Link>>> {
        let sender = watch::Sender::new(None);
        let links = sender.subscribe();

        let channels = Arc::clone(&self.channels);
        tokio::spawn(relay::keep_link(channels, self.leadership.clone(), sender));

        links
    }

    /// The running member, once everything has been started.
    pub(super) fn into_running(
        self,
        newest_snapshot: watch::Receiver<Option<NewestSnapshot>>,
        series: Series,
        disk: Arc<Disk>,
        links: watch::Receiver<Option<Arc<Link>>>,
    ) -> Running {
        let member = self.member;

        Running {
            membership: self.membership,
            tls: Arc::clone(&member.tls),
            data_dir: member.config.data_dir.clone(),
            core: CoreHandle::new(self.inbox, self.core_activity),
            replica: self.to_replica,
            leadership: self.leadership,
            links,
            channels: self.channels,
            snapshots: self.snapshot_files,
            newest_snapshot,
            segments: self.segments,
            history: self.history_counts,
            series,
            status: self.status,
            disk,
            published: self.published,
            ending: member.ending.clone(),
            threads: Mutex::new(self.threads),
            lease: Arc::clone(&member.lease),
            reachable: Mutex::default(),
            backup_health: BackupHealth::default(),
            backup_interval: member.config.backup_interval,
        }
    }

    /// Keeps a new thread for [`Running::stop`], and returns the sender of its messages.
    fn keep_thread<Sender>(&mut self, (sender, thread): (Sender, JoinHandle<()>)) -> Sender {
        self.threads.push(thread);
        sender
    }
}
