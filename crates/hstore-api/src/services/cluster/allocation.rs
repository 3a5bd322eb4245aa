//! Gives a joining node its ID, and with it the role and the URL that were reserved for it.
//!
//! As in etcd, two peer addresses are the same if they resolve to the same socket address. The state
//! machine compares only their text.

use std::net::SocketAddr;
use std::time::Duration;

use futures::future::join_all;
use hstore_client::Address;
use hstore_client::dns::Resolver;
use hstore_core::error::ErrorCode;
use hstore_core::id::{Incarnation, NodeId};
use hstore_core::peer_url::{host_port, is_url, uses_tls};
use hstore_core::topology::Topology;
use hstore_node::{Allocation, Roster};
use hstore_proto::hstore::v1::AllocateNodeRequest;
use tokio::time::timeout;
use tonic::Status;

use crate::errors::{node_error, with_remedy};
use crate::pipeline::call::CallContext;
use crate::services::peer_urls::PeerUrls;

/// Shorter than the deadline of a joining node's request. The lookup continues, for its retry.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(2);

/// The caller must have been authorized, on a node that has caught up.
pub(crate) async fn allocate(
    urls: PeerUrls<'_>,
    request: &AllocateNodeRequest,
    call: &CallContext,
) -> Result<Allocation, Status> {
    let node = urls.node;
    let principal = &call.principal;
    let deadline = call.deadline;
    let incarnation = Incarnation(request.incarnation);
    let own = &request.peer_address;
    let roster = node.roster();
    let Some(id) = find_reservation(&roster, &node.topology(), &request.name, own).await? else {
        let address = urls.address(own, is_url(own))?;
        urls.prepare(&address, call).await?;
        let allocated =
            node.allocate_unreserved(principal, incarnation, &request.name, &address, deadline);
        return allocated.await.map_err(node_error);
    };
    let reserved = &roster.reserved[&id].peer_address;
    let listed = urls.url(reserved);
    let advertised = urls.url(own);
    if uses_tls(&listed) != uses_tls(&advertised) {
        let text = "hstore: the member was added with another scheme";
        let detail = format!(
            "member {id} was added as {listed}, but this node has {advertised}. Change its peer \
             URLs, or run member update"
        );
        return Err(with_remedy(ErrorCode::InvalidArgument, text, detail));
    }
    // Clients find the member by the URL that they added, and its certificate must name that host.
    let address = urls.address(&listed, is_url(own) || own != reserved)?;
    if address != *reserved {
        let updated = node.update_member(principal, id, address.clone(), deadline);
        updated.await.map_err(node_error)?;
    }
    urls.prepare(&address, call).await?;
    let allocated = node.allocate(principal, incarnation, &address, deadline);
    allocated.await.map_err(node_error)
}

/// Returns the ID that is reserved for the address of the node `name`, in any spelling.
pub(super) async fn find_reservation(
    roster: &Roster,
    topology: &Topology,
    name: &str,
    peer_address: &str,
) -> Result<Option<NodeId>, Status> {
    let own = host_port(peer_address);
    let mut candidates = Vec::new();
    for (node, reservation) in &roster.reserved {
        let address = host_port(&reservation.peer_address);
        let urls = topology.peer_urls(*node, address);
        if urls
            .iter()
            .any(|url| host_port(url).eq_ignore_ascii_case(own))
        {
            return Ok(Some(*node));
        }
        if address.rsplit(':').next() == own.rsplit(':').next() {
            candidates.push((*node, address));
        }
    }
    if candidates.is_empty() {
        return Ok(None);
    }
    let mut lookups = vec![resolve(own)];
    for (_, address) in &candidates {
        lookups.push(resolve(address));
    }
    let resolved = join_all(lookups).await;
    let mut undecided = None;
    for ((node, address), sockets) in candidates.into_iter().zip(&resolved[1..]) {
        let (Some(sockets), Some(own_sockets)) = (sockets, &resolved[0]) else {
            undecided = Some(address);
            continue;
        };
        if sockets.iter().any(|socket| own_sockets.contains(socket)) {
            return Ok(Some(node));
        }
        if roster.reserved[&node].learner && (sockets.is_empty() || own_sockets.is_empty()) {
            undecided = Some(address);
        }
    }
    // A DNS failure must not turn a learner into a voter, nor keep a known member from rejoining.
    let mut members = roster.membership.members.values();
    match undecided {
        Some(address) if !members.any(|member| member.startup_name() == name) => {
            let text = "hstore: a peer address does not resolve";
            let detail = format!(
                "cannot tell whether {own} is the member that was added as {address}, because a \
                 name does not resolve. Advertise that address, or remove that member"
            );
            Err(with_remedy(ErrorCode::MembershipBusy, text, detail))
        }
        _ => Ok(None),
    }
}

/// Returns whether `own` is one of `addresses`, in any spelling.
pub(super) async fn is_among(own: &str, addresses: &[String]) -> bool {
    let own = host_port(own);
    let addresses = || addresses.iter().map(|address| host_port(address));
    if addresses().any(|address| address.eq_ignore_ascii_case(own)) {
        return true;
    }
    let (own, others) = tokio::join!(resolve(own), join_all(addresses().map(resolve)));
    let own = own.unwrap_or_default();
    let mut sockets = others.iter().flatten().flatten();
    sockets.any(|socket| own.contains(socket))
}

/// Returns `None` while the lookup is still running, and no address if it has failed.
pub(super) async fn resolve(address: &str) -> Option<Vec<SocketAddr>> {
    let Ok(address) = address.parse::<Address>() else {
        return Some(Vec::new());
    };
    let lookup = Resolver::default().host(address.host());
    let outcome = timeout(RESOLVE_TIMEOUT, lookup.current()).await.ok()?;
    Some(outcome.map_or(Vec::new(), |record| record.with_port(address.port())))
}
