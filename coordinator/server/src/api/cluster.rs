//! The cluster service: the status and administration of the coordinators.

use std::{
    sync::Arc,
    time::{Duration, UNIX_EPOCH},
};

use futures::future::join_all;
use proto::{
    ErrorReason, Timestamp,
    internal::{GetMemberStatusRequest, call_request, relay_service_client::RelayServiceClient},
    v1::{cluster_service_server::ClusterService, *},
};
use replication::Configuration;
use tokio::{
    sync::mpsc,
    time::{Instant, timeout},
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Extensions, Request, Response, Status};

use crate::{
    api::{Answers, Frontend, accounting::AccountingLoader, identity, mark, route, status},
    backup::{self, BackupError, Manifest},
    bucket::{Bucket, BucketError},
    clock,
    cluster::{
        leadership::Leadership,
        member::{Member as Coordinator, Running},
        prefix_lock::Claim,
    },
    telemetry::audit,
};

/// A member that doesn't answer by then can't be reached.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(1);
/// A step of a planned change of leader takes no longer than this, or has failed.
const TRANSFER_WAIT: Duration = Duration::from_secs(3);

/// Timeout for S3's first answer in a call about backups. A client gives up on a coordinator after ten seconds.
const S3_TIMEOUT: Duration = Duration::from_secs(4);

/// Lines of one message.
const AUDIT_LINES: usize = 500;

/// The cluster service of one member.
pub struct Cluster {
    front: Frontend,
    member: Arc<Coordinator>,
    accounting: AccountingLoader,
}

#[tonic::async_trait]
impl ClusterService for Cluster {
    async fn get_cluster_status(
        &self,
        request: Request<GetClusterStatusRequest>,
    ) -> Result<Response<ClusterStatus>, Status> {
        self.front.check_caller(request.extensions()).await?;
        let running = self.member.running()?;
        let settled = running.roster().configuration();
        let mark = mark(&running).await;
        let own = running.own_status(mark.unwrap_or(0)).await?;
        // Without a leader, all members are compared at this member's newest digest.
        let index = mark.unwrap_or(own.digest_index);
        let members = running.members();
        let members = members
            .iter()
            .map(|member| member_status(&running, member, index, &own));
        let mut members = join_all(members).await;
        let leadership = *running.leadership().borrow();
        for member in &mut members {
            member.state = state(&settled, member.id).to_owned();
            if member.digest_index != index || index == 0 {
                (member.digest_index, member.digest) = (index, String::new());
            }
        }
        Ok(Response::new(ClusterStatus {
            cluster_id: running.cluster_id().to_owned(),
            leader: leadership
                .leader
                .map_or_else(String::new, |leader| running.name_of(leader)),
            term: leadership.term,
            members,
            answered_by: self.member.config.address.clone(),
        }))
    }

    async fn transfer_leader(
        &self,
        request: Request<TransferLeaderRequest>,
    ) -> Result<Response<TransferLeaderResponse>, Status> {
        let (_, extensions, request) = request.into_parts();
        self.front
            .check_admin(&extensions, "TransferLeader")
            .await?;
        let target = request.member.clone();
        let moved = self.transfer(&extensions, request).await;
        self.front
            .audit(&extensions, "TransferLeader", &target, moved.as_ref().err());
        moved
    }

    async fn get_member(
        &self,
        request: Request<GetMemberRequest>,
    ) -> Result<Response<Member>, Status> {
        self.front.check_caller(request.extensions()).await?;
        Ok(Response::new(self.member.describe()))
    }

    async fn bootstrap(
        &self,
        request: Request<BootstrapRequest>,
    ) -> Result<Response<Member>, Status> {
        self.front
            .check_admin(request.extensions(), "Bootstrap")
            .await?;
        self.member
            .bootstrap(request.get_ref())
            .await
            .map(Response::new)
    }

    async fn create_backup(
        &self,
        request: Request<CreateBackupRequest>,
    ) -> Result<Response<Backup>, Status> {
        self.front
            .check_admin(request.extensions(), "CreateBackup")
            .await?;
        let running = self.member.running()?;
        let member = Arc::clone(&self.member);
        if let Err(refused) = reach(&member.bucket).await {
            if member.bucket.is_set() {
                running.backup_health.failed();
            }
            self.front
                .audit(request.extensions(), "CreateBackup", "", Some(&refused));
            return Err(refused);
        }
        let turn = member.backups().try_lock_owned().map_err(|_| {
            let hint = "see it with `millgrid cluster backup ls` in a moment, or retry then";
            status::refused(
                Code::Unavailable,
                ErrorReason::BackupUnderWay,
                "this coordinator is making a backup",
                hint,
                "",
            )
        })?;
        // The backup continues even if its caller hangs up.
        let making = tokio::spawn(async move {
            let made = backup::make(&running, &member.bucket).await;
            match &made {
                Ok(backup) => running.backup_health.saved(backup),
                Err(_) => running.backup_health.failed(),
            }
            drop(turn);
            made.map(|backup| described(&member, &backup))
        });
        let made = making
            .await
            .map_err(|_| status::internal("the backup ended"))?;
        let made = made.map_err(|trouble| no_backup(&trouble));
        self.front.audit(
            request.extensions(),
            "CreateBackup",
            "",
            made.as_ref().err(),
        );
        made.map(Response::new)
    }

    async fn list_backups(
        &self,
        request: Request<ListBackupsRequest>,
    ) -> Result<Response<ListBackupsResponse>, Status> {
        self.front
            .check_admin(request.extensions(), "ListBackups")
            .await?;
        reach(&self.member.bucket).await?;
        let all = backup::list(&self.member.bucket)
            .await
            .map_err(|trouble| no_backup(&trouble.into()))?;
        let backups = all
            .iter()
            .map(|backup| described(&self.member, backup))
            .collect();
        Ok(Response::new(ListBackupsResponse { backups }))
    }

    async fn confirm_active(
        &self,
        request: Request<ConfirmActiveRequest>,
    ) -> Result<Response<ConfirmActiveResponse>, Status> {
        self.front
            .check_admin(request.extensions(), "ConfirmActive")
            .await?;
        let running = self.member.running()?;
        // Without a leader to extend it, the lease would run out again.
        led(&mut running.leadership(), Instant::now() + TRANSFER_WAIT).await?;
        // The leader learns of it by its next probe.
        running.lease.confirm(clock::boot_ms());
        self.front
            .audit(request.extensions(), "ConfirmActive", "", None);
        Ok(Response::new(ConfirmActiveResponse {}))
    }

    async fn load_accounting(
        &self,
        request: Request<LoadAccountingRequest>,
    ) -> Result<Response<LoadAccountingResponse>, Status> {
        self.accounting
            .load(request.extensions(), *request.get_ref())
            .await
            .map(Response::new)
    }

    type ReadAuditStream = Answers<ReadAuditResponse>;

    async fn read_audit(
        &self,
        request: Request<ReadAuditRequest>,
    ) -> Result<Response<Self::ReadAuditStream>, Status> {
        self.front
            .check_admin(request.extensions(), "ReadAudit")
            .await?;
        let files = audit::Files::of(&self.member.config.data_dir);
        let ReadAuditRequest { since, owner } = request.into_inner();
        // RFC 3339 in UTC sorts as times do.
        let since = since
            .and_then(|time| u64::try_from(time.seconds.min(clock::LAST_SECOND)).ok())
            .map(Duration::from_secs);
        let since = since.and_then(|since| UNIX_EPOCH.checked_add(since));
        let since = since
            .map(|since| humantime::format_rfc3339_millis(since).to_string())
            .unwrap_or_default();
        // The small channel keeps the read from running ahead of the caller.
        let (sender, receiver) = mpsc::channel(2);
        tokio::task::spawn_blocking(move || {
            let mut lines = Vec::new();
            let read = files.read(0, &mut |text, line| {
                if line.time < since || (!owner.is_empty() && line.owner != owner) {
                    return !sender.is_closed();
                }
                lines.push(text.trim_end().to_owned());
                let send = lines.len() >= AUDIT_LINES;
                !send
                    || sender
                        .blocking_send(Ok(ReadAuditResponse {
                            lines: std::mem::take(&mut lines),
                        }))
                        .is_ok()
            });
            // The send fails only if the caller has gone.
            let _ = match read {
                Ok(()) => sender.blocking_send(Ok(ReadAuditResponse { lines })),
                Err(error) => sender.blocking_send(Err(status::internal(&format!(
                    "can't read the audit log: {error}"
                )))),
            };
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(receiver))))
    }

    async fn change_members(
        &self,
        request: Request<ChangeMembersRequest>,
    ) -> Result<Response<ChangeMembersResponse>, Status> {
        self.front
            .check_admin(request.extensions(), "ChangeMembers")
            .await?;
        let running = self.member.running()?;
        let leader = led(&mut running.leadership(), Instant::now() + TRANSFER_WAIT).await?;
        let (_, extensions, request) = request.into_parts();
        let target = format!("{} {}", request.change().as_str_name(), request.member);
        let changed = if leader == running.id() {
            running.change_members(request).await.map(Response::new)
        } else {
            let channel = running
                .channels
                .relay(leader)
                .ok_or_else(status::no_leader)?;
            RelayServiceClient::new(channel)
                .change_members(request)
                .await
        };
        self.front.audit(
            &extensions,
            "ChangeMembers",
            &target,
            changed.as_ref().err(),
        );
        changed
    }
}

impl Cluster {
    pub fn new(front: Frontend) -> Self {
        Self {
            member: Arc::clone(front.member()),
            accounting: AccountingLoader::new(front.clone()),
            front,
        }
    }

    async fn transfer(
        &self,
        extensions: &Extensions,
        request: TransferLeaderRequest,
    ) -> Result<Response<TransferLeaderResponse>, Status> {
        let identity = identity(extensions)?;
        let running = self.member.running()?;
        let wanted = match request.member.as_str() {
            "" => None,
            name => Some(
                running
                    .member_named(name)
                    .map_err(|refused| status::from_refusal(&refused))?,
            ),
        };
        let mut leadership = running.leadership();
        let old = led(&mut leadership, Instant::now() + TRANSFER_WAIT).await?;
        if wanted == Some(old) {
            let name = running.name_of(old);
            return Ok(Response::new(TransferLeaderResponse {
                old_leader: name.clone(),
                new_leader: name,
            }));
        }
        if leadership.borrow().leading {
            running
                .begin_transfer(&request.member)
                .map_err(|refused| status::from_refusal(&refused))?;
        } else {
            let ask = call_request::Request::TransferLeader(request);
            let mut call = route(
                &running,
                &identity,
                &Arc::default(),
                ask,
                false,
                Instant::now() + TRANSFER_WAIT,
            )
            .await?;
            // The leader answers only to refuse: when it resigns, the relay breaks.
            tokio::select! {
                answer = call.next() => if let Some(Err(refused)) = answer
                    && refused.reason != ErrorReason::LeaderChanged {
                    return Err(status::from_refusal(&refused));
                },
                _ = leadership.wait_for(|now| now.leader != Some(old)) => {}
                () = tokio::time::sleep(TRANSFER_WAIT) => {}
            }
        }
        let moved = leadership.wait_for(|now| now.leader.is_some_and(|leader| leader != old));
        match timeout(TRANSFER_WAIT, moved).await {
            Ok(Ok(now)) => {
                let new = now.leader.unwrap_or_default();
                Ok(Response::new(TransferLeaderResponse {
                    old_leader: running.name_of(old),
                    new_leader: running.name_of(new),
                }))
            }
            _ => Err(status::refused(
                Code::FailedPrecondition,
                ErrorReason::TransferFailed,
                &format!(
                    "`{}` is still the leader: no other member caught up in time",
                    running.name_of(old)
                ),
                "see `millgrid cluster status`, then retry",
                "",
            )),
        }
    }
}

/// Checks that S3 answers, so that the caller learns of an outage before its own timeout.
async fn reach(bucket: &Bucket) -> Result<(), Status> {
    match bucket.within(S3_TIMEOUT, Claim::read(bucket)).await {
        Ok(_) | Err(BucketError::Foreign(_)) => Ok(()),
        Err(trouble) => Err(no_backup(&trouble.into())),
    }
}

/// The status for a failed call about backups.
fn no_backup(trouble: &BackupError) -> Status {
    let (code, reason, what, hint) = match trouble {
        BackupError::Bucket(BucketError::NoBucket) => (
            Code::FailedPrecondition,
            ErrorReason::NoBucket,
            "backups need S3",
            "set it in the configuration of all coordinators, and restart them",
        ),
        BackupError::NoLeader => return status::no_leader(),
        BackupError::Bucket(_) => (
            Code::Unavailable,
            ErrorReason::BackupFailed,
            "the coordinator can't use its backups on S3",
            "check that the bucket of `grid_prefix` exists, and the coordinators' credentials and network path to S3",
        ),
        BackupError::Disk(_) | BackupError::TooLate => (
            Code::Unavailable,
            ErrorReason::BackupFailed,
            "the backup failed",
            "retry, and see the coordinator's log",
        ),
    };
    status::refused(code, reason, &format!("{what}: {trouble}"), hint, "")
}

fn described(member: &Coordinator, backup: &Manifest) -> Backup {
    Backup {
        url: member.bucket.url(&backup.key()),
        cluster_id: backup.cluster_id.clone(),
        create_time: Some(Timestamp {
            seconds: backup.time_s,
            nanos: 0,
        }),
        index: backup.index,
        size_bytes: backup.size_bytes(),
    }
}

/// Waits until a leader is known.
async fn led(
    leadership: &mut tokio::sync::watch::Receiver<Leadership>,
    deadline: Instant,
) -> Result<u64, Status> {
    let known = leadership.wait_for(|now| now.leader.is_some());
    match tokio::time::timeout_at(deadline, known).await {
        Ok(Ok(now)) => now.leader.ok_or_else(status::no_leader),
        _ => Err(status::no_leader()),
    }
}

/// A member's state: voter, joining or removed. `members` are those from before a mark was committed: that entry has
/// put them on the disks of a majority, so a grid that is shown as whole bears the loss of any disk, the leader's too.
fn state(members: &Configuration, id: u64) -> &'static str {
    let votes = members.voters.contains(&id);
    let voted = members.voters_outgoing.contains(&id);
    if votes && (voted || members.voters_outgoing.is_empty()) {
        "voter"
    } else if voted || members.removed.contains(&id) {
        "removed"
    } else {
        // The member is awaited, is catching up, or its promotion to voter isn't complete.
        "joining"
    }
}

async fn member_status(
    running: &Running,
    member: &Member,
    index: u64,
    own: &MemberStatus,
) -> MemberStatus {
    let known = MemberStatus {
        id: member.id,
        name: member.name.clone(),
        address: member.address.clone(),
        role: "follower".to_owned(),
        version: member.version.clone(),
        zone: member.zone.clone(),
        ..MemberStatus::default()
    };
    let with = |status: MemberStatus| MemberStatus {
        name: known.name.clone(),
        address: known.address.clone(),
        ..status
    };
    if member.id == running.id() {
        return with(own.clone());
    }
    let Some(channel) = running.channels.relay(member.id) else {
        return known;
    };
    let mut client = RelayServiceClient::new(channel);
    let ask = client.get_member_status(GetMemberStatusRequest {
        digest_index: index,
    });
    match timeout(MEMBER_TIMEOUT + Duration::from_millis(200), ask).await {
        // Another disk may answer at the address of a lost one.
        Ok(Ok(answer)) if answer.get_ref().id == member.id => with(MemberStatus {
            reachable: true,
            ..answer.into_inner()
        }),
        _ => known,
    }
}
