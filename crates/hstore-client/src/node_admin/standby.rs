//! The requests for standby.

use hstore_proto::hstore::v1;
use hstore_proto::hstore::v1::standby_client::StandbyClient;
use tonic::Streaming;

use super::{AdminClient, Result};

impl AdminClient {
    /// Requests a stop that [`AdminClient::restart`] can undo. Without `force`, the node refuses if
    /// the cluster would lose its quorum.
    pub async fn enter_standby(&self, force: bool) -> Result<()> {
        let mut client = StandbyClient::new(self.channel.clone());
        let request = self.timed(v1::EnterStandbyRequest { force }, self.rpc_timeout);
        self.call(client.enter_standby(request)).await.map(drop)
    }

    /// Returns the state of a node in standby, or `None` if it is running.
    pub async fn standby(&self) -> Result<Option<v1::GetStandbyResponse>> {
        let mut client = StandbyClient::new(self.channel.clone());
        let state = self
            .call(client.get_standby(self.request(v1::GetStandbyRequest {})))
            .await?;
        Ok(state.cluster.is_some().then_some(state))
    }

    /// Streams the members and users from a peer port, on behalf of a member in standby.
    pub async fn follow_cluster(
        &self,
        member: v1::FollowClusterRequest,
    ) -> Result<Streaming<v1::FollowClusterResponse>> {
        let mut client = StandbyClient::new(self.channel.clone());
        self.call(client.follow_cluster(self.request(member))).await
    }
}
