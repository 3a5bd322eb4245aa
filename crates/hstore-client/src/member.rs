//! Reaches one particular member, although addresses are shared and reused (ADR 0036).
//!
//! Invariants:
//! - Every request carries the IDs, and another node refuses it.
//! - Another program at the address, such as etcd, ignores them. So the sender first asks the node who it is, on a
//!   channel that cannot reconnect to a different process.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::BoxFuture;
use hstore_core::id::{ClusterId, NodeId};
use hstore_core::peer_url::{self, host_port};
use hstore_proto::etcdserverpb::MemberListRequest;
use hstore_proto::etcdserverpb::cluster_client::ClusterClient;
use hstore_proto::{metadata, status};
use tokio::time::timeout;
use tonic::metadata::{AsciiMetadataValue, MetadataMap};
use tonic::transport::Channel;
use tonic::{Extensions, Request, Status};

use crate::attempt_error::AttemptError;
use crate::local::RunningNode;
use crate::plaintext::PlaintextDial;
use crate::v1::discovery_client::DiscoveryClient;
use crate::v1::standby_client::StandbyClient;
use crate::v1::{ClusterDescription, GetStandbyRequest, ProbeRequest};
use crate::{Connector, Dial, ErrorCode, Race, Wire};

/// After this time, a member is tried only at its main address.
const URLS_TIMEOUT: Duration = Duration::from_secs(1);

/// The node that a request is meant for, and where it may be.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberRef {
    /// `None` accepts any cluster.
    pub cluster: Option<ClusterId>,
    /// `None` accepts any member.
    pub node: Option<NodeId>,
    /// The name to show.
    pub name: String,
    /// The client addresses, in the order in which to try them. There is at least one.
    pub addresses: Vec<String>,
    /// Whether a member with this name and a later ID counts too, as after a self-replacement.
    pub accepts_successor: bool,
}

impl MemberRef {
    /// Refers to whichever node is at an address that the user gave.
    pub fn at(address: &str) -> MemberRef {
        MemberRef {
            name: address.to_owned(),
            addresses: vec![address.to_owned()],
            ..MemberRef::default()
        }
    }

    /// Refers to one member.
    pub fn new(cluster: ClusterId, node: NodeId, name: &str, address: &str) -> MemberRef {
        MemberRef {
            cluster: Some(cluster),
            node: Some(node),
            name: name.to_owned(),
            ..MemberRef::at(address)
        }
    }

    /// Refers to a node of this machine. One without a cluster has the IDs 0.
    pub fn local(node: &RunningNode) -> MemberRef {
        let cluster = metadata::decode_cluster_id(&node.cluster_id).unwrap_or(ClusterId(0));
        MemberRef::new(
            cluster,
            NodeId(node.node_id),
            &node.name,
            &node.client_address,
        )
    }

    /// Refers to each member of `view`, which the node at `via` has sent.
    pub(crate) fn all(
        view: &ClusterDescription,
        via: &str,
        mut urls: BTreeMap<u64, Vec<String>>,
    ) -> Vec<MemberRef> {
        let rows = view
            .members
            .iter()
            .map(|row| row.member.clone().unwrap_or_default());
        let members = rows.map(|row| {
            // This address works even through a forwarded port.
            let first = if row.node_id == view.node_id {
                via
            } else {
                &row.client_address
            };
            MemberRef::new(
                ClusterId(view.cluster_id),
                NodeId(row.node_id),
                &row.name,
                first,
            )
            .or_at([row.client_address])
            .or_at(urls.remove(&row.node_id).unwrap_or_default())
        });
        members.collect()
    }

    /// Adds addresses to try.
    #[must_use]
    pub fn or_at(mut self, addresses: impl IntoIterator<Item = String>) -> MemberRef {
        for address in addresses {
            if self
                .addresses
                .iter()
                .all(|known| host_port(known) != host_port(&address))
            {
                self.addresses.push(address);
            }
        }
        self
    }

    /// Returns a copy for observing the member across a restart, in which it may replace itself.
    #[must_use]
    pub fn or_successor(&self) -> MemberRef {
        MemberRef {
            accepts_successor: true,
            ..self.clone()
        }
    }

    /// Runs `connect` for each address in turn. Returns the first success, or else the error of the
    /// first address.
    pub async fn try_addresses<T, E, F>(&self, connect: impl Fn(String) -> F) -> Result<T, E>
    where
        F: Future<Output = Result<T, E>>,
    {
        let mut attempts = Vec::new();
        for (index, address) in self.addresses.iter().enumerate() {
            let attempt = connect(address.clone());
            attempts.push(async move { (index, attempt.await) });
        }
        let mut race = Race::new(attempts);
        let mut first_error = None;
        while let Some(finished) = race.next().await {
            match finished {
                (_, Ok(connected)) => return Ok(connected),
                (0, Err(error)) => first_error = Some(error),
                _ => {}
            }
        }
        Err(first_error.expect("a member has an address"))
    }

    /// Returns whether a request was sent, and its connection broke before a response arrived.
    pub fn may_have_exited(error: &Status) -> bool {
        let failure = AttemptError::from_status(error);
        !failure.from_node && failure.may_be_applied
    }

    /// Adds the IDs to a request.
    pub fn attach(&self, headers: &mut MetadataMap) {
        if let Some(cluster) = self.cluster.and_then(|id| id.to_string().parse().ok()) {
            headers.insert(metadata::CLUSTER, cluster);
        }
        if let Some(node) = self.node.filter(|_| !self.accepts_successor) {
            headers.insert(metadata::MEMBER, node.0.into());
        }
    }

    /// Fails unless `channel`, which must come from [`dial_once`], leads to this member.
    pub fn verify<'a>(
        &'a self,
        channel: &'a Channel,
        token: Option<AsciiMetadataValue>,
    ) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async move {
            let (Some(cluster), Some(node)) = (self.cluster, self.node) else {
                return Ok(());
            };
            let (found_cluster, found_node, name) = identify(channel, token).await?;
            let is_successor = self.accepts_successor && name == self.name && found_node > node.0;
            let found = match ClusterId(found_cluster) {
                other if other == cluster && (found_node == node.0 || is_successor) => {
                    return Ok(());
                }
                other if other == cluster => format!("member {name} ({found_node})"),
                ClusterId(0) => format!("{name}, which has no cluster yet"),
                other => format!("{name} of cluster {other}"),
            };
            Err(status::other_member(format_args!(
                "the address of {} leads to {found}",
                self.name
            )))
        })
    }
}

/// Returns the cluster ID, the node ID and the name of a node, which may be in standby.
async fn identify(
    channel: &Channel,
    token: Option<AsciiMetadataValue>,
) -> Result<(u64, u64, String), Status> {
    let error = match DiscoveryClient::new(channel.clone())
        .probe(ProbeRequest {})
        .await
    {
        Ok(response) => {
            let node = response.into_inner();
            return Ok((node.cluster_id, node.node_id, node.name));
        }
        Err(error) => error,
    };
    let mut headers = MetadataMap::new();
    if let Some(token) = token {
        headers.insert(metadata::AUTHORIZATION, token);
    }
    let request = Request::from_parts(headers, Extensions::new(), ());
    let (cluster, member) = match status::read(&error).code {
        ErrorCode::ShuttingDown => {
            let request = request.map(|()| GetStandbyRequest {});
            let state = StandbyClient::new(channel.clone())
                .get_standby(request)
                .await?;
            let view = state.into_inner().cluster.ok_or(error)?;
            let mut members = view.members.into_iter().filter_map(|row| row.member);
            (
                view.cluster_id,
                members.find(|it| it.node_id == view.node_id),
            )
        }
        _ => return Err(error),
    };
    let member = member.unwrap_or_default();
    Ok((cluster, member.node_id, member.name))
}

/// Returns each member's client addresses that have the caller's scheme, or nothing on an error.
pub(crate) async fn client_urls(
    channel: Channel,
    request: Request<()>,
    uses_tls: bool,
) -> BTreeMap<u64, Vec<String>> {
    let mut service = ClusterClient::new(channel);
    let listing = service.member_list(request.map(|()| MemberListRequest::default()));
    let Ok(Ok(list)) = timeout(URLS_TIMEOUT, listing).await else {
        return BTreeMap::new();
    };
    let members = list.into_inner().members.into_iter().map(|member| {
        let urls = member.client_ur_ls.iter();
        let usable = urls.filter(|url| peer_url::uses_tls(url) == Some(uses_tls));
        (
            member.id,
            usable.map(|url| host_port(url).to_owned()).collect(),
        )
    });
    members.collect()
}

/// Returns a connector that opens a single connection, with `dial` or else in plaintext.
pub fn dial_once(dial: Option<Arc<dyn Dial>>) -> Connector {
    Connector::new(Arc::new(Once {
        dial: dial.unwrap_or_else(|| Arc::new(PlaintextDial::default())),
        is_used: AtomicBool::new(false),
    }))
}

struct Once {
    dial: Arc<dyn Dial>,
    is_used: AtomicBool,
}

impl Dial for Once {
    fn dial(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Wire>>> {
        if self.is_used.swap(true, Ordering::Relaxed) {
            return Box::pin(async { Err(io::Error::other("the connection was closed")) });
        }
        self.dial.dial(address)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tcp::Tcp;

    #[tokio::test]
    async fn second_connection_is_refused() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let once = Once {
            dial: Arc::new(Tcp::default()),
            is_used: false.into(),
        };
        assert!(once.dial(&address).await.is_ok());
        assert!(once.dial(&address).await.is_err());
    }
}
