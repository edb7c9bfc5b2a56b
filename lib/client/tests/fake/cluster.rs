//! The fake coordinator's cluster service.

use proto::v1::{cluster_service_server::ClusterService, *};
use tonic::{Request, Response, Status};

pub struct Fake {
    pub cluster_id: &'static str,
}

#[tonic::async_trait]
impl ClusterService for Fake {
    async fn get_member(&self, _: Request<GetMemberRequest>) -> Result<Response<Member>, Status> {
        let members = vec![Member::default(); 3];
        let version = "0.0.1".to_owned();
        Ok(Response::new(Member {
            cluster_id: self.cluster_id.to_owned(),
            members,
            version,
            ..Member::default()
        }))
    }

    type ReadAuditStream = tokio_stream::Empty<Result<ReadAuditResponse, Status>>;

    unused! {
        get_cluster_status(GetClusterStatusRequest) -> ClusterStatus,
        transfer_leader(TransferLeaderRequest) -> TransferLeaderResponse,
        bootstrap(BootstrapRequest) -> Member,
        read_audit(ReadAuditRequest) -> Self::ReadAuditStream,
        change_members(ChangeMembersRequest) -> ChangeMembersResponse,
        confirm_active(ConfirmActiveRequest) -> ConfirmActiveResponse,
        load_accounting(LoadAccountingRequest) -> LoadAccountingResponse,
        create_backup(CreateBackupRequest) -> Backup,
        list_backups(ListBackupsRequest) -> ListBackupsResponse
    }
}
