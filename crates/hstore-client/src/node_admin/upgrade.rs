//! The requests for the rollback window.

use hstore_proto::hstore::v1;
use hstore_proto::hstore::v1::upgrade_client::UpgradeClient;

use super::{AdminClient, CHANGE_TIMEOUT, Result};

impl AdminClient {
    /// Returns the state of the cluster's upgrade.
    pub async fn upgrade_status(&self) -> Result<v1::UpgradeStatus> {
        let mut client = UpgradeClient::new(self.channel.clone());
        let request = self.timed(v1::GetUpgradeRequest {}, self.rpc_timeout);
        self.call(client.get_upgrade(request)).await
    }

    /// Ends the rollback window.
    pub async fn finish_upgrade(&self) -> Result<v1::UpgradeStatus> {
        let mut client = UpgradeClient::new(self.channel.clone());
        let request = self.timed(v1::FinishUpgradeRequest {}, CHANGE_TIMEOUT);
        let response = self.within(CHANGE_TIMEOUT, client.finish_upgrade(request));
        Ok(response.await?.into_inner())
    }
}
