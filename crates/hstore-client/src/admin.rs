//! Cluster administration: membership, leadership transfer, alarms and hashes.

use hstore_core::error::ErrorCode;
use hstore_core::id::Revision;
use hstore_proto::etcdserverpb::alarm_request::AlarmAction;
use hstore_proto::etcdserverpb::cluster_client::ClusterClient as MemberClient;
use hstore_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use hstore_proto::etcdserverpb::{
    AlarmMember, AlarmRequest, HashKvRequest, HashKvResponse, Member, MemberAddRequest,
    MemberListRequest, MemberPromoteRequest, MemberRemoveRequest, MemberUpdateRequest,
};
use hstore_proto::hstore::v1::TransferLeaderRequest;
use hstore_proto::hstore::v1::cluster_client::ClusterClient;

use crate::client::{Client, rpc};
use crate::error::Error;
use crate::retry::Kind;

impl Client {
    /// Returns all members, including those that were added but have not started.
    pub async fn members(&self) -> Result<Vec<Member>, Error> {
        let request = MemberListRequest { linearizable: true };
        Ok(rpc!(self, Kind::Read, MemberClient::member_list(request))?.members)
    }

    /// Reserves an ID for a member that will start with `peer_address` (`host:port`). Until it
    /// starts, repeating the call returns the same member.
    pub async fn add_member(&self, peer_address: &str, learner: bool) -> Result<Member, Error> {
        let urls = self.peer_urls(peer_address).await?;
        let request = MemberAddRequest {
            peer_ur_ls: urls.clone(),
            is_learner: learner,
        };
        match rpc!(self, Kind::Read, MemberClient::member_add(request)) {
            Ok(response) => response.member.ok_or(Error::malformed("missing member")),
            Err(error) if error.code() == ErrorCode::PeerAddressTaken => {
                let mut all = self.members().await?.into_iter();
                let existing = all.find(|member| {
                    member.name.is_empty()
                        && member.is_learner == learner
                        && urls.iter().all(|url| member.peer_ur_ls.contains(url))
                });
                existing.ok_or(error)
            }
            Err(error) => Err(error),
        }
    }

    /// Removes a member permanently.
    pub async fn remove_member(&self, id: u64) -> Result<Vec<Member>, Error> {
        let request = MemberRemoveRequest { id };
        Ok(rpc!(self, Kind::Write, MemberClient::member_remove(request))?.members)
    }

    /// Changes a member's peer address. Separate several with commas, also when adding a member.
    pub async fn update_member(&self, id: u64, peer_address: &str) -> Result<Vec<Member>, Error> {
        let request = MemberUpdateRequest {
            id,
            peer_ur_ls: self.peer_urls(peer_address).await?,
        };
        Ok(rpc!(self, Kind::Read, MemberClient::member_update(request))?.members)
    }

    /// Promotes a learner to a voter. Retries until the deadline if the learner has not caught up.
    pub async fn promote_member(&self, id: u64) -> Result<Vec<Member>, Error> {
        let request = MemberPromoteRequest { id };
        Ok(rpc!(self, Kind::Write, MemberClient::member_promote(request))?.members)
    }

    /// Transfers leadership to the voter `to`, or to the best candidate. Returns the new leader's
    /// ID.
    pub async fn transfer_leader(&self, to: Option<u64>) -> Result<u64, Error> {
        let node_id = to.unwrap_or(0);
        let request = TransferLeaderRequest { node_id };
        Ok(rpc!(self, Kind::Read, ClusterClient::transfer_leader(request))?.leader)
    }

    /// Returns all active alarms.
    pub async fn alarms(&self) -> Result<Vec<AlarmMember>, Error> {
        self.alarm(AlarmRequest::default()).await
    }

    /// Clears an alarm and returns the alarms that were cleared.
    pub async fn disarm(&self, alarm: AlarmMember) -> Result<Vec<AlarmMember>, Error> {
        self.alarm(AlarmRequest {
            action: AlarmAction::Deactivate.into(),
            member_id: alarm.member_id,
            alarm: alarm.alarm,
        })
        .await
    }

    async fn alarm(&self, request: AlarmRequest) -> Result<Vec<AlarmMember>, Error> {
        Ok(rpc!(self, Kind::Read, MaintenanceClient::alarm(request))?.alarms)
    }

    /// Returns the hash of the responding node's store at revision `at` (0 for the current one).
    /// Use [`Client::only`] to select the node.
    pub async fn hash(&self, at: Revision) -> Result<HashKvResponse, Error> {
        let request = HashKvRequest { revision: at.0 };
        rpc!(self, Kind::Read, MaintenanceClient::hash_kv(request))
    }

    async fn peer_urls(&self, addresses: &str) -> Result<Vec<String>, Error> {
        let mut urls = Vec::new();
        for address in addresses.split(',') {
            urls.push(self.peer_url(address).await?);
        }
        Ok(urls)
    }

    /// Converts a peer address to the URL that etcd's API expects. The default scheme is that of
    /// the members' peer ports, which may differ from that of their client ports.
    async fn peer_url(&self, address: &str) -> Result<String, Error> {
        if address.contains("://") {
            return Ok(address.to_owned());
        }
        let request = MemberListRequest::default();
        let members = rpc!(self, Kind::Read, MemberClient::member_list(request))?.members;
        let mut urls = members.iter().flat_map(|member| &member.peer_ur_ls);
        let uses_tls = urls.any(|url| url.starts_with("https://"));
        let scheme = if uses_tls { "https" } else { "http" };
        Ok(format!("{scheme}://{address}"))
    }
}
