//! Who a coordinator says that it is.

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
        Ok(Response::new(Member { cluster_id: self.cluster_id.to_owned(), members, version, ..Member::default() }))
    }

    async fn get_cluster_status(&self, _: Request<GetClusterStatusRequest>) -> Result<Response<ClusterStatus>, Status> {
        Err(Status::unimplemented("not asked here"))
    }

    async fn transfer_leader(
        &self,
        _: Request<TransferLeaderRequest>,
    ) -> Result<Response<TransferLeaderResponse>, Status> {
        Err(Status::unimplemented("not asked here"))
    }

    async fn bootstrap(&self, _: Request<BootstrapRequest>) -> Result<Response<Member>, Status> {
        Err(Status::unimplemented("not asked here"))
    }

    type ReadAuditStream = tokio_stream::Empty<Result<ReadAuditResponse, Status>>;

    async fn read_audit(&self, _: Request<ReadAuditRequest>) -> Result<Response<Self::ReadAuditStream>, Status> {
        Err(Status::unimplemented("not here"))
    }

    async fn change_members(
        &self,
        _: Request<ChangeMembersRequest>,
    ) -> Result<Response<ChangeMembersResponse>, Status> {
        Err(Status::unimplemented("not asked here"))
    }

    async fn create_backup(&self, _: Request<CreateBackupRequest>) -> Result<Response<Backup>, Status> {
        Err(Status::unimplemented("not asked here"))
    }

    async fn list_backups(&self, _: Request<ListBackupsRequest>) -> Result<Response<ListBackupsResponse>, Status> {
        Err(Status::unimplemented("not asked here"))
    }
}
