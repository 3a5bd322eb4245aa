//! Tells whether an address belongs to a TLS cluster that has a node on this machine.
//!
//! A failed handshake does not answer that, since anyone on the path can make one fail.

use std::net::SocketAddr;
use std::time::Duration;

use futures::future::join_all;
use hstore_net::local::RunningNode;
use tokio::time::timeout;

use crate::address::Address;
use crate::client::Client;
use crate::dns::{LOOKUP_TIMEOUT, Resolver};
use crate::tls::Tls;

/// The time allowed for a local node to describe its cluster.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Returns the credentials of the TLS cluster, among those of the `local` nodes, that has a member
/// at one of `addresses`. Such an address must get no request in plaintext.
///
/// A cluster that does not respond may have any member. It counts if `sends_password` is set.
pub async fn local_tls_for(
    local: &[RunningNode],
    addresses: &[Address],
    sends_password: bool,
) -> Option<Tls> {
    let mut unknown = None;
    for nodes in local.chunk_by(|a, b| a.cluster_id == b.cluster_id) {
        let Some(tls) = nodes.iter().find_map(RunningNode::tls) else {
            continue;
        };
        let Some(members) = members(nodes, tls.clone()).await else {
            unknown = Some(tls);
            continue;
        };
        if addresses.iter().any(|address| members.contains(address)) {
            return Some(tls);
        }
        let (members, given) = tokio::join!(resolve(&members), resolve(addresses));
        if given.iter().any(|address| members.contains(address)) {
            return Some(tls);
        }
    }
    unknown.filter(|_| sends_password)
}

async fn members(nodes: &[RunningNode], tls: Tls) -> Option<Vec<Address>> {
    let addresses = nodes
        .iter()
        .filter_map(|node| node.client_address.parse().ok());
    let client = Client::with_tls(addresses.collect(), tls).ok()?;
    let rows = client.with_timeout(TIMEOUT).describe().await.ok()?.members;
    let members = rows
        .into_iter()
        .filter_map(|row| row.member?.client_address.parse().ok());
    Some(members.collect())
}

async fn resolve(addresses: &[Address]) -> Vec<SocketAddr> {
    let lookups = addresses.iter().map(|to| async move {
        let lookup = Resolver::default().host(to.host());
        let answer = timeout(LOOKUP_TIMEOUT, lookup.answer()).await.ok()?.ok()?;
        Some(answer.record.with_port(to.port()))
    });
    let resolved = join_all(lookups).await;
    resolved.into_iter().flatten().flatten().collect()
}
