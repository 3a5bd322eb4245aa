//! Cluster and node status queries.

use futures::{Stream, TryStreamExt as _};
use hstore_proto::hstore::v1::backup_client::BackupClient;
use hstore_proto::hstore::v1::cluster_client::ClusterClient;
use hstore_proto::hstore::v1::discovery_client::DiscoveryClient;
use hstore_proto::hstore::v1::node_client::NodeClient;
use hstore_proto::hstore::v1::trust_client::TrustClient;
use hstore_proto::hstore::v1::{
    ClusterDescription, DescribeRequest, ExamineRequest, ExamineResponse, GetBackupStatusRequest,
    GetBackupStatusResponse, GetTrustRequest, GetTrustResponse, NodeStatusRequest,
    NodeStatusResponse, ProbeRequest, ProbeResponse,
};
use tonic::{Request, Status};

use crate::address::Address;
use crate::attempt_error::stream_error;
use crate::client::{Client, rpc};
use crate::error::Error;
use crate::retry::Kind;

impl Client {
    /// Returns one node's view of every member's status, including unreachable members.
    pub async fn describe(&self) -> Result<ClusterDescription, Error> {
        self.description(DescribeRequest::default()).await
    }

    /// Like [`Client::describe`], but includes each member's runtime statistics.
    pub async fn describe_with_stats(&self) -> Result<ClusterDescription, Error> {
        let request = DescribeRequest {
            with_stats: true,
            ..DescribeRequest::default()
        };
        self.description(request).await
    }

    async fn description(&self, request: DescribeRequest) -> Result<ClusterDescription, Error> {
        let send = |channel, request| async move {
            let mut responses = ClusterClient::new(channel).describe(request).await?;
            let first = responses.get_mut().message().await?;
            first.map(tonic::Response::new).ok_or_else(|| {
                Status::unavailable("the stream ended without a cluster description")
            })
        };
        let call = self
            .shared
            .call(Kind::Read, self.call_options(), request, send);
        Ok(call.await?.0)
    }

    /// Streams one node's cluster description on every change, until the connection closes.
    pub async fn describe_changes(
        &self,
    ) -> Result<impl Stream<Item = Result<ClusterDescription, Error>> + Unpin + use<>, Error> {
        self.changes(false).await
    }

    /// Like [`Client::describe_changes`], but includes runtime statistics, which change once per
    /// second.
    pub async fn stats_changes(
        &self,
    ) -> Result<impl Stream<Item = Result<ClusterDescription, Error>> + Unpin + use<>, Error> {
        self.changes(true).await
    }

    async fn changes(
        &self,
        with_stats: bool,
    ) -> Result<impl Stream<Item = Result<ClusterDescription, Error>> + Unpin + use<>, Error> {
        let request = DescribeRequest {
            watch: true,
            with_stats,
        };
        let send = |channel, request: Request<DescribeRequest>| async move {
            ClusterClient::new(channel)
                .describe(without_deadline(request))
                .await
        };
        let call = self
            .shared
            .call(Kind::Read, self.call_options(), request, send);
        Ok(call.await?.0.map_err(stream_error))
    }

    /// Returns the status and address of the responding node.
    pub async fn status(&self) -> Result<(NodeStatusResponse, Address), Error> {
        let send = |channel, request| async move { NodeClient::new(channel).status(request).await };
        self.shared
            .call(Kind::Read, self.call_options(), NodeStatusRequest {}, send)
            .await
    }

    /// Runs host diagnostics on the responding node, including disk checks if `disk` is set. Use
    /// [`Client::only`] to select the node.
    pub async fn examine(&self, disk: bool) -> Result<ExamineResponse, Error> {
        let request = ExamineRequest { disk };
        rpc!(self, Kind::Read, NodeClient::examine(request))
    }

    /// Returns the identity of the responding node. This needs no credentials.
    pub async fn probe(&self) -> Result<ProbeResponse, Error> {
        rpc!(self, Kind::Read, DiscoveryClient::probe(ProbeRequest {}))
    }

    /// Returns the state of continuous backup, as the responding node knows it.
    pub async fn backup_status(&self) -> Result<GetBackupStatusResponse, Error> {
        let request = GetBackupStatusRequest {};
        rpc!(self, Kind::Read, BackupClient::get_backup_status(request))
    }

    /// Returns the TLS state that is in effect on the responding node. This needs the root role.
    pub async fn trust(&self) -> Result<GetTrustResponse, Error> {
        rpc!(self, Kind::Read, TrustClient::get_trust(GetTrustRequest {}))
    }
}

/// Removes a request's deadline, which would otherwise terminate a long-lived stream.
pub(crate) fn without_deadline<T>(request: Request<T>) -> Request<T> {
    let (mut headers, extensions, message) = request.into_parts();
    headers.remove("grpc-timeout");
    Request::from_parts(headers, extensions, message)
}
