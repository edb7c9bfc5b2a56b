//! This member of the grid, before and after its bootstrap.

mod claiming;
mod joining;
mod lost_disk;
mod running;
mod start;

use std::{
    sync::{Arc, OnceLock},
    time::SystemTime,
};

use millgrid_config::release;
use proto::{ErrorReason, internal::Grant, v1};
use replication::DataDirectory;
use scheduler::Revocations;
use tokio::{
    runtime::Handle,
    sync::{Mutex, watch},
};
use tonic::{Code, Status};
use tracing::{error, info};

pub use joining::ask_who;
pub use lost_disk::LostDisk;
pub use running::Running;
pub use start::{HISTORY, StartError, draw_cluster_id, draw_id, random};

use crate::{
    api::status,
    auth::{
        issuing::{Issuer, aws::Sts, oidc::Providers},
        tls::Tls,
    },
    bucket::{Bucket, TimeoutProfile},
    clock,
    cluster::active_lease::ActiveLease,
    config::{Config, InvalidConfigError},
    declared_pools::{self, DeclaredPools},
    exit::Ending,
    telemetry::metrics::Metrics,
};

/// This member of the grid, bootstrapped or not.
pub struct Member {
    /// The configuration.
    pub config: Config,
    /// This member's TLS configuration.
    pub tls: Arc<Tls>,
    /// The OpenID Connect providers, if any are configured.
    pub providers: Option<Providers>,
    /// The verifier of AWS identities, if configured.
    pub sts: Option<Sts>,
    /// The pools that are declared in Parameter Store, if configured.
    pub(crate) declared_pools: Option<Arc<DeclaredPools>>,
    /// The revocations, as far as this member has applied them.
    pub(crate) revoked: Arc<watch::Sender<Revocations>>,
    identity: replication::Identity,
    /// The data directory, locked while a bootstrap is under way.
    directory: Mutex<DataDirectory>,
    ending: Ending,
    /// The metrics of this process.
    pub(crate) metrics: Arc<Metrics>,
    /// The runtime for traffic between coordinators.
    pub(crate) peer_runtime: Handle,
    /// The grid's own objects.
    pub bucket: Bucket,
    /// The lock that is held while a backup is being made.
    backups: Arc<Mutex<()>>,
    places: claiming::MemberAddresses,
    /// Evidence that this coordinator was a member of a cluster and has lost its disk.
    pub(crate) lost: LostDisk,
    /// Before bootstrap: the cluster that holds the prefix lock and has backups.
    backed_up_cluster: watch::Sender<Option<String>>,
    lease: Arc<ActiveLease>,
    running: OnceLock<Arc<Running>>,
    started: watch::Sender<bool>,
    leaves: watch::Sender<bool>,
}

impl Member {
    /// The member that owns the data directory; it starts at once when it was bootstrapped before.
    ///
    /// `peer_runtime` runs the replica, carries its messages and serves the peer port. It must serve no clients or
    /// workers: thousands of them reconnect after a failover, and a heartbeat that waits behind their handshakes causes the
    /// next failover.
    pub async fn open(
        config: Config,
        tls: Tls,
        ending: Ending,
        peer_runtime: Handle,
    ) -> Result<Arc<Self>, StartError> {
        let directory = start::open_directory(&config)?;
        let bucket = Bucket::new(&config, TimeoutProfile::Background);
        let declared_pools = DeclaredPools::open(&config);
        let member = Arc::new(Self {
            providers: Providers::new(&config.oidc),
            sts: config
                .aws
                .clone()
                .map(|aws| Sts::new(aws).following(declared_pools.clone())),
            declared_pools,
            lease: Arc::new(ActiveLease::new(&config)),
            backed_up_cluster: watch::Sender::new(None),
            config,
            tls: Arc::new(tls),
            revoked: Arc::default(),
            identity: directory.identity().clone(),
            directory: Mutex::new(directory),
            ending,
            metrics: Arc::default(),
            peer_runtime,
            bucket,
            backups: Arc::default(),
            places: claiming::MemberAddresses::default(),
            lost: LostDisk::default(),
            running: OnceLock::new(),
            started: watch::Sender::new(false),
            leaves: watch::Sender::new(false),
        });
        member.run(&*member.directory.lock().await)?;
        tokio::spawn(declared_pools::follow(Arc::clone(&member)));
        Ok(member)
    }

    /// Whether a configured or declared IAM role gives workers this grant's pool and labels.
    pub fn has_role_for(&self, grant: &Grant) -> bool {
        self.config.aws.as_ref().is_some_and(|aws| aws.gives(grant))
            || self
                .declared_pools
                .as_ref()
                .is_some_and(|declared| declared.gives(grant))
    }

    /// The running member, or a `NOT_BOOTSTRAPPED` refusal until the members are known.
    pub fn running(&self) -> Result<Arc<Running>, Status> {
        self.running
            .get()
            .cloned()
            .ok_or_else(|| self.not_bootstrapped())
    }

    /// The refusal of a coordinator with an empty disk. It advises a bootstrap only without a sign of an earlier cluster.
    fn not_bootstrapped(&self) -> Status {
        let (message, hint) = match (self.lost.cluster(), &*self.backed_up_cluster.borrow()) {
            (Some(cluster), _) => (cluster.problem(), lost_disk::HINT),
            (None, Some(cluster)) => (
                format!(
                    "this coordinator has an empty disk, but its `grid_prefix` has backups of cluster {cluster}"
                ),
                "start the coordinators that still have their disks; if they are too few for a quorum, run \
                 `millgrid-coordinator recover` on one; if none is left, run `millgrid-coordinator restore --from latest`",
            ),
            (None, None) => return status::not_bootstrapped(),
        };
        status::refused(
            Code::Unavailable,
            ErrorReason::NotBootstrapped,
            &message,
            hint,
            "",
        )
    }

    /// The id of this disk.
    pub fn id(&self) -> u64 {
        self.identity.member_id
    }

    /// Waits until the members are known.
    pub async fn wait_until_running(&self) -> Option<Arc<Running>> {
        let mut started = self.started.subscribe();
        started.wait_for(|started| *started).await.ok()?;
        self.running.get().cloned()
    }

    /// Marks this coordinator as about to stop, which fails its readiness checks.
    pub fn leave(&self) {
        self.leaves.send_replace(true);
    }

    /// A watch on whether this coordinator is about to stop.
    pub fn leaves(&self) -> watch::Receiver<bool> {
        self.leaves.subscribe()
    }

    /// The lock that allows one backup at a time.
    pub fn backups(&self) -> Arc<Mutex<()>> {
        Arc::clone(&self.backups)
    }

    /// The issuing authority, if configured. Its files are read on each call, so that they can be replaced without a
    /// restart.
    pub fn issuer(&self) -> Result<Option<Issuer>, InvalidConfigError> {
        Issuer::load(&self.config)
    }

    /// This member's id, name and addresses.
    pub fn record(&self) -> v1::Member {
        v1::Member {
            id: self.identity.member_id,
            name: self.config.name.clone(),
            peer_address: self.config.peer_address.clone(),
            address: self.config.address.clone(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            zone: self.config.zone.clone(),
            ..v1::Member::default()
        }
    }

    /// This member's answer to `GetMember`.
    pub fn describe(&self) -> v1::Member {
        let commit = release::commit().to_owned();
        let member = v1::Member {
            time: Some(SystemTime::now().into()),
            commit,
            ..self.record()
        };
        match (self.running.get(), self.lost.cluster()) {
            (Some(running), _) => {
                let members = running.members();
                v1::Member {
                    cluster_id: running.cluster_id().to_owned(),
                    members,
                    ..member
                }
            }
            (None, Some(cluster)) => v1::Member {
                lost_cluster_id: cluster.id,
                lost_cluster_member: cluster.member,
                ..member
            },
            (None, None) => {
                let backed_up_cluster_id =
                    self.backed_up_cluster.borrow().clone().unwrap_or_default();
                v1::Member {
                    backed_up_cluster_id,
                    ..member
                }
            }
        }
    }

    /// Bootstraps a new grid with the given first members. This can't be undone.
    pub async fn bootstrap(&self, request: &v1::BootstrapRequest) -> Result<v1::Member, Status> {
        if self.running.get().is_none() {
            if request.members.len() == 1 && !request.single {
                return Err(status::refused(
                    Code::FailedPrecondition,
                    ErrorReason::SingleMember,
                    "a grid of one coordinator needs `--single`",
                    "list the endpoints of all coordinators, or pass `--single`",
                    "members",
                ));
            }
            if let Some(cluster) = self.lost.cluster() {
                return Err(cluster.refusal());
            }
            self.check_addresses(request)?;
            self.take_place(request).await?;
            // A cluster that doesn't exist yet can't have been replaced.
            self.lease.confirm(clock::boot_ms());
        }
        self.set_first_members(request).await
    }

    /// Learns who the first members are, and starts.
    async fn set_first_members(
        &self,
        request: &v1::BootstrapRequest,
    ) -> Result<v1::Member, Status> {
        let mut directory = self.directory.lock().await;
        directory
            .bootstrap(request)
            .map_err(|failure| self.refuse_bootstrap(&failure))?;
        self.run(&directory).map_err(|error| {
            error!(%error, "this coordinator can't start");
            self.ending.end(error.exit());
            status::internal("this coordinator can't start; see its log")
        })?;
        Ok(self.describe())
    }

    /// Starts a bootstrapped member unless it runs. The caller holds the directory, so this is done once.
    fn run(&self, directory: &DataDirectory) -> Result<(), StartError> {
        let Some(record) = directory
            .bootstrap_record()
            .filter(|_| self.running.get().is_none())
        else {
            return Ok(());
        };
        info!(
            cluster_id = record.cluster_id,
            members = record.members.len(),
            "starting as a member"
        );
        // The cell is empty, as checked above under the directory's lock.
        let _ = self.running.set(start::start(self, directory, record)?);
        self.started.send_replace(true);
        Ok(())
    }

    /// Checks that each peer address can be dialled, which the bootstrap record's own validation doesn't.
    fn check_addresses(&self, request: &v1::BootstrapRequest) -> Result<(), Status> {
        let wrong = request.members.iter().find(|member| {
            member
                .peer_address
                .rsplit_once(':')
                .is_none_or(|(host, port)| host.is_empty() || port.parse::<u16>().is_err())
                || tonic::transport::Endpoint::from_shared(format!(
                    "https://{}",
                    member.peer_address
                ))
                .is_err()
        });
        wrong.map_or(Ok(()), |member| {
            Err(status::invalid(
                "members.peer_address",
                &format!(
                    "members.peer_address: `{}` of `{}` is not a HOST:PORT address",
                    member.peer_address, member.name
                ),
                "let `millgrid cluster bootstrap` ask each coordinator",
            ))
        })
    }

    fn refuse_bootstrap(&self, failure: &replication::ReplicaError) -> Status {
        use replication::ReplicaError;
        match failure {
            ReplicaError::BootstrapDiffers { .. } => status::refused(
                Code::FailedPrecondition,
                ErrorReason::AlreadyBootstrapped,
                &failure.to_string(),
                "ask it with `millgrid cluster status`; another grid needs other data directories",
                "",
            ),
            ReplicaError::BootstrapInvalid { field, .. } => status::invalid(
                field,
                &failure.to_string(),
                "let `millgrid cluster bootstrap` ask each coordinator",
            ),
            _ => {
                self.ending.fail(failure);
                status::internal("this coordinator can't write its disk; see its log")
            }
        }
    }
}
