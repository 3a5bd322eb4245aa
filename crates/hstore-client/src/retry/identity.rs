//! Restricts a client to one cluster, or to one member.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use hstore_core::id::{ClusterId, NodeId};
use hstore_core::peer_url::host_port;
use hstore_proto::etcdserverpb::MemberListRequest;
use hstore_proto::etcdserverpb::cluster_client::ClusterClient;
use hstore_proto::hstore::v1::ListAncestorsRequest;
use hstore_proto::hstore::v1::lineage_client::LineageClient;
use tokio::time::timeout;
use tonic::transport::Channel;

use super::{DISCOVERY_TIMEOUT, Kind, Shared};
use crate::attempt_error::AttemptError;
use crate::client::rpc;
use crate::member::{MemberRef, client_urls};
use crate::v1::ClusterDescription;
use crate::{Address, Client, Error, ErrorCode};

impl Client {
    /// Returns the ID and the name of the cluster. All later requests are bound to it.
    pub async fn cluster_identity(&self) -> Result<(ClusterId, String), Error> {
        match self.probe().await {
            Ok(node) if node.cluster_id != 0 => {
                self.shared.bind(ClusterId(node.cluster_id));
                return Ok((ClusterId(node.cluster_id), node.cluster_name));
            }
            Err(error) if error.code() != ErrorCode::Unsupported => return Err(error),
            _etcd_or_forwarder => {}
        }
        let request = MemberListRequest::default();
        let list = rpc!(self, Kind::Read, ClusterClient::member_list(request))?;
        Ok((
            ClusterId(list.header.unwrap_or_default().cluster_id),
            String::new(),
        ))
    }

    /// Returns the IDs of the clusters from which this one was recovered or restored.
    pub async fn ancestors(&self) -> Result<Vec<u64>, Error> {
        let request = ListAncestorsRequest {};
        Ok(rpc!(self, Kind::Read, LineageClient::list_ancestors(request))?.cluster_ids)
    }

    /// Returns the members of `view`, which came from the current node, in the same order.
    pub async fn members_of(&self, view: &ClusterDescription) -> Vec<MemberRef> {
        let via = self.address();
        let urls = self.shared.client_urls(&via).await;
        MemberRef::all(view, &via.to_string(), urls)
    }

    /// Returns the members that have started. Those of etcd, which cannot be verified, have no cluster.
    pub async fn started_members(&self) -> Result<Vec<MemberRef>, Error> {
        match self.describe().await {
            Err(error) if error.code() == ErrorCode::Unsupported => {}
            view => return Ok(self.members_of(&view?).await),
        }
        let members = self.members().await?.into_iter().filter_map(|member| {
            let address = MemberRef::at(host_port(member.client_ur_ls.first()?));
            Some(MemberRef {
                node: Some(NodeId(member.id)),
                name: member.name,
                ..address
            })
        });
        Ok(members.collect())
    }

    /// Returns a client that tries each address of `member`, and sends nothing to any other node.
    /// It supports only calls with one request.
    pub fn only_member(&self, member: &MemberRef) -> Result<Client, Error> {
        let parsed = || member.addresses.iter().map(|it| it.parse::<Address>());
        let addresses: Vec<_> = parsed().flatten().collect();
        if addresses.is_empty() {
            return Err(parsed().find_map(Result::err).unwrap_or(Error::NoHost));
        }
        let mut client = self.clone();
        client.shared = Arc::new(self.shared.pinned_to(addresses));
        client.shared.bind(member.cluster.unwrap_or(ClusterId(0)));
        client.shared.pool().member = Some(Arc::new(member.clone()));
        Ok(client)
    }

    /// Makes other clusters refuse this client's requests.
    pub fn bind(&self, cluster: ClusterId) {
        self.shared.bind(cluster);
    }
}

impl Shared {
    pub(super) fn bind(&self, cluster: ClusterId) {
        if cluster != ClusterId(0)
            && let Ok(id) = cluster.to_string().parse()
        {
            let _first_one_stays = self.cluster.set(id);
        }
    }

    pub(super) async fn client_urls(&self, via: &Address) -> BTreeMap<u64, Vec<String>> {
        let Ok(channel) = self.pool().channel(via) else {
            return BTreeMap::new();
        };
        let uses_tls = !self.pool().is_plaintext();
        client_urls(channel, self.request((), DISCOVERY_TIMEOUT), uses_tls).await
    }

    /// Returns a channel whose only connection leads to `member`.
    pub(super) async fn channel_to(
        &self,
        member: &MemberRef,
        address: &Address,
        budget: Duration,
    ) -> Result<Result<Channel, AttemptError>, Error> {
        if let Some(channel) = self.pool().verified.get(address) {
            return Ok(Ok(channel.clone()));
        }
        let channel = self.pool().new_channel(address, true)?;
        let verifying = member.verify(&channel, self.cached_token().flatten());
        Ok(match timeout(budget, verifying).await {
            Ok(Ok(())) => {
                self.pool()
                    .verified
                    .insert(address.clone(), channel.clone());
                Ok(channel)
            }
            Ok(Err(status)) => Err(AttemptError::from_status(&status)),
            Err(_elapsed) => Err(AttemptError::timed_out()),
        })
    }
}
