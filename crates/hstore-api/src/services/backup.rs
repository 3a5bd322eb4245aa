//! hstore's Backup service: reports the state of continuous backup.

use hstore_node::Node;
use hstore_proto::hstore::v1::{self, GetBackupStatusRequest, GetBackupStatusResponse};
use tonic::{Request, Response};

use crate::pipeline::call::RpcResult;

#[derive(Clone, Debug)]
pub(crate) struct BackupService {
    pub(crate) node: Node,
}

implement!(
    #[service]
    impl v1::backup_server::Backup for BackupService {
        async fn get_backup_status(
            &self,
            _request: Request<GetBackupStatusRequest>,
        ) -> RpcResult<GetBackupStatusResponse> {
            let status = self.node.archive_status().unwrap_or_default();
            Ok(Response::new(GetBackupStatusResponse {
                target: status.target,
                restorable: status.is_restorable,
                age_ms: status.age_ms,
                archived_index: status.archived_index,
                error: status.error,
                gap: status.gap,
                warnings: status.warnings,
            }))
        }
    }
);
