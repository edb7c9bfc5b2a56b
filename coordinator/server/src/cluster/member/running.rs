//! A bootstrapped, running member: the handles that its services use.

use std::{
    collections::BTreeSet,
    path::PathBuf,
    sync::{Arc, Mutex, PoisonError, RwLock},
    thread::JoinHandle,
    time::Duration,
};

use coordinator_core::{Metrics, refusal};
use millgrid_config::release;
use proto::{
    ErrorReason, Timestamp,
    internal::Refusal,
    v1::{self, MemberStatus},
};
use replication::{
    Configuration, DiskState, Input, MembershipError, RaftRole, Replica, SnapshotFiles, Status,
};
use tokio::{
    sync::{oneshot, watch},
    time::timeout,
};
use tonic::{Code, Request};

use crate::{
    api::{calls::CoreHandle, relay::Link, status},
    auth::tls::Tls,
    backup::BackupHealth,
    cluster::{
        active_lease::ActiveLease, address_book::Roster, channels::Channels,
        leadership::Leadership, peers::Membership,
    },
    disk::Disk,
    exit::Ending,
    history::{Counts, Files},
    identity::Identity,
    insights::Series,
    telemetry::audit,
    threads::{core::Published, queue, replica, snapshots::NewestSnapshot},
};

/// Timeout of a request to the replica's thread. That thread never blocks, so a timeout means a fault.
const REPLICA_WAIT: Duration = Duration::from_secs(10);
/// The digest after a given index is waited for so long.
const DIGEST_WAIT: Duration = Duration::from_secs(1);
/// The most entries by which a follower may lag and still be made leader at once.
const CAUGHT_UP: u64 = 4_096;

/// A bootstrapped member whose threads run.
pub struct Running {
    pub(super) membership: Membership,
    pub(super) tls: Arc<Tls>,
    pub(super) data_dir: PathBuf,
    /// The core of this process.
    pub(crate) core: CoreHandle,
    /// The replica of this process.
    pub(crate) replica: queue::Sender<replica::Message>,
    pub(super) leadership: watch::Receiver<Leadership>,
    pub(super) links: watch::Receiver<Option<Arc<Link>>>,
    /// Connections to the other members.
    pub channels: Arc<Channels>,
    /// The snapshots on this disk.
    pub(crate) snapshots: Arc<Mutex<SnapshotFiles>>,
    pub(super) newest_snapshot: watch::Receiver<Option<NewestSnapshot>>,
    /// The segments of the history on this disk.
    pub(crate) segments: Arc<Files>,
    /// The numbers of all segments and of the segments on this disk.
    pub history: Arc<Counts>,
    /// The time series of the grid's load.
    pub(crate) series: Series,
    pub(super) status: Arc<RwLock<Status>>,
    /// The status of this member's disk.
    pub(crate) disk: Arc<Disk>,
    pub(super) published: Arc<Published>,
    /// The handle that ends the process.
    pub(crate) ending: Ending,
    pub(super) threads: Mutex<Vec<JoinHandle<()>>>,
    /// The lease that allows users' writes.
    pub(crate) lease: Arc<ActiveLease>,
    /// The other members that answered their last probe.
    pub(crate) reachable: Mutex<BTreeSet<u64>>,
    /// Whether backups keep up, as seen from here.
    pub(crate) backup_health: BackupHealth,
    pub(super) backup_interval: Option<Duration>,
}

impl Running {
    /// The cluster's id.
    pub fn cluster_id(&self) -> &str {
        &self.membership.cluster_id
    }

    /// This member's id.
    pub fn id(&self) -> u64 {
        self.membership.me
    }

    /// The members and their addresses.
    pub fn roster(&self) -> &Roster {
        self.channels.roster()
    }

    /// All members.
    pub fn members(&self) -> Vec<v1::Member> {
        self.roster().members()
    }

    /// The number of voters that this member can reach, itself included.
    pub fn reachable_voters(&self) -> u64 {
        let voters = self.roster().configuration().voters;
        let reachable = self
            .reachable
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        voters
            .iter()
            .filter(|id| **id == self.id() || reachable.contains(id))
            .count() as u64
    }

    /// Whether this member leads, and refuses users' writes because its lease has run out.
    pub fn is_unconfirmed(&self) -> bool {
        self.leadership.borrow().leading && !self.lease.holds()
    }

    /// A watch on who leads.
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.leadership.clone()
    }

    /// A watch on the relay stream to the leader.
    pub fn links(&self) -> watch::Receiver<Option<Arc<Link>>> {
        self.links.clone()
    }

    /// The audit files on this disk.
    pub fn audit(&self) -> audit::Files {
        audit::Files::of(&self.data_dir)
    }

    /// A watch on the newest snapshot that is stored here.
    pub fn newest_snapshot(&self) -> watch::Receiver<Option<NewestSnapshot>> {
        self.newest_snapshot.clone()
    }

    /// The replica's status, as of the last 50 ms.
    pub fn replica_status(&self) -> Status {
        self.status
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    /// The condition of this member's disk, as of the last 50 ms.
    pub fn disk_state(&self) -> DiskState {
        self.status
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .disk
    }

    /// Whether this member's state keeps up with the leader's. It applies only entries that are on its own disk.
    pub fn can_serve_reads(&self) -> bool {
        let is_disk_late = matches!(self.disk_state(), DiskState::Slow | DiskState::Hung);
        !is_disk_late && !self.core.is_held_up()
    }

    /// The core's counts, as of the last 50 ms.
    pub fn figures(&self) -> Metrics {
        *self
            .published
            .figures
            .read()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// The core's applied index.
    pub fn applied_index(&self) -> u64 {
        *self.published.applied.borrow()
    }

    /// Waits until the core has applied the log so far.
    pub async fn wait_until_applied(&self, index: u64) {
        // The wait fails only when the process is ending.
        let _ = self
            .published
            .applied
            .subscribe()
            .wait_for(|applied| *applied >= index)
            .await;
    }

    /// The leader, if it is known and another member.
    pub fn other_leader(&self) -> Option<v1::Member> {
        let leader = self.leadership().borrow().other_leader()?;
        self.roster().find(leader)
    }

    /// A member's name, or `unknown`.
    pub fn name_of(&self, id: u64) -> String {
        self.roster()
            .find(id)
            .map_or_else(|| "unknown".to_owned(), |member| member.name)
    }

    /// The id of the member with this name. A voter is preferred to a learner of the same name.
    pub fn member_named(&self, name: &str) -> Result<u64, Refusal> {
        let Configuration {
            voters, members, ..
        } = self.roster().configuration();
        let named = members
            .iter()
            .filter(|member| member.name == name)
            .map(|member| member.id);
        named
            .max_by_key(|id| voters.contains(id))
            .ok_or_else(|| Refusal {
                field: "member".to_owned(),
                ..refusal::refusal(
                    refusal::Code::NotFound,
                    ErrorReason::NotFound,
                    format!("no member is named `{name}`"),
                    "see `millgrid cluster status`",
                )
            })
    }

    /// The other member whose certificate this request came with.
    pub fn peer_of<T>(&self, request: &Request<T>) -> Result<Arc<Identity>, tonic::Status> {
        let identity = request.extensions().get::<Arc<Identity>>().cloned();
        identity
            .filter(|identity| self.is_other(identity))
            .ok_or_else(not_a_member)
    }

    /// Checks that the member id `id` belongs to the peer with this certificate and was not removed. An unknown id
    /// passes: it may have joined in entries that haven't arrived here yet.
    pub fn check_disk(&self, identity: &Identity, id: u64) -> Result<(), tonic::Status> {
        if self.roster().configuration().removed.contains(&id) {
            let message = format!("the disk with id {id} was removed from the grid");
            let hint = format!("start `{}` with an empty data directory", identity.name);
            return Err(status::refused(
                Code::FailedPrecondition,
                ErrorReason::Removed,
                &message,
                &hint,
                "",
            ));
        }
        let known = self.members().into_iter().find(|member| member.id == id);
        match known {
            _ if !self.is_other(identity) => Err(not_a_member()),
            Some(member) if member.name != identity.name => {
                Err(status::wrong_peer("a disk in another member's name"))
            }
            Some(_) | None => Ok(()),
        }
    }

    fn is_other(&self, identity: &Identity) -> bool {
        self.members()
            .iter()
            .any(|member| member.name == identity.name && member.id != self.id())
    }

    /// Changes the members at an operator's request; leader only. A removal returns once it is committed.
    pub async fn change_members(
        &self,
        request: v1::ChangeMembersRequest,
    ) -> Result<v1::ChangeMembersResponse, tonic::Status> {
        use v1::change_members_request::Change;
        let change = request.change();
        let name = request.member;
        let is_known = self.members().iter().any(|member| member.name == name);
        if matches!(change, Change::Replace | Change::Remove) && name == self.name_of(self.id()) {
            if self.roster().configuration().voters.len() == 1 {
                let message = format!("`{name}` is the only coordinator with a vote");
                let hint = "add two others first, with `millgrid cluster add`";
                return Err(status::refused(
                    Code::FailedPrecondition,
                    ErrorReason::NoMajority,
                    &message,
                    hint,
                    "member",
                ));
            }
            // A leader can't take itself out: the caller's next try reaches its successor.
            self.begin_transfer("")
                .map_err(|refused| status::from_refusal(&refused))?;
            return Err(crate::cluster::peers::refused(&MembershipError::NotLeading));
        }
        let named = name.clone();
        let unchanged = match change {
            Change::Add if is_known => Err(MembershipError::NameInUse { name: named }),
            Change::Replace | Change::Remove if !is_known => {
                Err(MembershipError::Unknown { name: named })
            }
            Change::Add | Change::Replace => {
                self.ask_replica(move |replica| replica.invite(&named))
                    .await?
            }
            Change::Remove => {
                self.ask_replica(move |replica| replica.remove(&named))
                    .await?
            }
            Change::Unspecified => {
                return Err(status::invalid(
                    "change",
                    "change: is missing",
                    "name what is to change",
                ));
            }
        };
        unchanged.map_err(|unchanged| crate::cluster::peers::refused(&unchanged))?;
        let mut changes = self.roster().changes();
        let gone = async {
            while change == Change::Remove
                && self.members().iter().any(|member| member.name == name)
            {
                if changes.changed().await.is_err() {
                    return;
                }
            }
        };
        match timeout(REPLICA_WAIT, gone).await {
            Ok(()) => Ok(v1::ChangeMembersResponse {}),
            Err(_) => Err(tonic::Status::unavailable("the change isn't committed yet")),
        }
    }

    /// Asks the replica, and waits for what it says.
    pub async fn ask_replica<T: Send + 'static>(
        &self,
        ask: impl FnOnce(&mut Replica) -> T + Send + 'static,
    ) -> Result<T, tonic::Status> {
        let (answer, answered) = oneshot::channel();
        // The send fails only if the caller has timed out.
        let ask = replica::Message::Ask(Box::new(move |replica| _ = answer.send(ask(replica))));
        self.replica
            .try_send(ask)
            .map_err(|_| tonic::Status::resource_exhausted("the replica is busy"))?;
        match timeout(REPLICA_WAIT, answered).await {
            Ok(Ok(answer)) => Ok(answer),
            _ => Err(tonic::Status::unavailable("the replica doesn't answer")),
        }
    }

    /// This member's status; with the digest after `digest_index` (0: the newest), if it gets there in time.
    pub async fn own_status(&self, digest_index: u64) -> Result<MemberStatus, tonic::Status> {
        // A member with a hung disk won't get there, and a late answer would make it look unreachable.
        let is_hung = self.disk_state() == DiskState::Hung;
        let digest_index = if is_hung { 0 } else { digest_index };

        let digest = self.core.inbox().ask_status(digest_index);
        let known = timeout(DIGEST_WAIT, digest).await.ok().and_then(Result::ok);
        let status = self.replica_status();
        let applied_index = self.applied_index();
        let role = match status.standing {
            RaftRole::Leader => "leader",
            RaftRole::Follower | RaftRole::Candidate => "follower",
            RaftRole::Learner => "learner",
        };
        Ok(MemberStatus {
            id: self.id(),
            name: self.name_of(self.id()),
            role: role.to_owned(),
            reachable: true,
            term: status.term,
            // The two indexes are read at different moments, and an applied entry is always committed.
            commit_index: status.commit_index.max(applied_index),
            applied_index,
            certificate_expire_time: Some(Timestamp {
                seconds: self.tls.expires_s(),
                nanos: 0,
            }),
            version: self.membership.record.version.clone(),
            commit: release::commit().to_owned(),
            zone: self.membership.record.zone.clone(),
            disk_free_bytes: Some(self.disk.free_bytes()),
            disk_state: status.disk.name().to_owned(),
            active_unconfirmed: self.is_unconfirmed(),
            backup_age: self.backup_health.age().and_then(|age| age.try_into().ok()),
            backup_overdue: self
                .backup_interval
                .is_some_and(|interval| self.backup_health.is_overdue(interval)),
            ..known.unwrap_or_default()
        })
    }

    /// Asks the replica to hand leadership to the member of that name, or to the best one when it is empty.
    pub fn begin_transfer(&self, member: &str) -> Result<(), Refusal> {
        let leads = *self.leadership.borrow();
        if !leads.leading {
            return Err(crate::api::calls::not_leading());
        }
        let to = if member.is_empty() {
            None
        } else {
            Some(self.member_named(member)?)
        };
        let status = self.replica_status();
        let ready = status.followers.iter().any(|follower| {
            to.is_none_or(|to| to == follower.id)
                && follower.active
                && follower.matched_index + CAUGHT_UP >= status.last_index
        });
        if !ready && to != Some(self.id()) {
            let who = if member.is_empty() {
                "no other member".to_owned()
            } else {
                format!("`{member}` is unreachable or")
            };
            return Err(refusal::refusal(
                refusal::Code::FailedPrecondition,
                ErrorReason::NotCaughtUp,
                format!("{who} has not caught up with the leader"),
                "see `millgrid cluster status`, then retry",
            ));
        }
        let asked = self
            .replica
            .try_send(replica::Message::Step(Input::TransferLeader { to }));
        asked.map_err(|_| crate::api::calls::overloaded())
    }
}

fn not_a_member() -> tonic::Status {
    let message = "the certificate is of none of the other members";
    status::refused(
        Code::PermissionDenied,
        ErrorReason::NotAMember,
        message,
        "see `millgrid cluster status`",
        "",
    )
}
