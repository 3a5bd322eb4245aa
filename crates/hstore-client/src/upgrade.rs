//! Observes the rollback window of an upgrade.

use hstore_proto::hstore::v1::upgrade_client::UpgradeClient;
use hstore_proto::hstore::v1::{GetUpgradeRequest, UpgradeStatus};

use crate::client::{Client, rpc};
use crate::error::Error;
use crate::retry::Kind;

impl Client {
    /// Returns the state of the cluster's upgrade.
    pub async fn upgrade_status(&self) -> Result<UpgradeStatus, Error> {
        let request = GetUpgradeRequest {};
        rpc!(self, Kind::Read, UpgradeClient::get_upgrade(request))
    }
}
