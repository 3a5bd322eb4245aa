//! Advertises and finds nodes on the local network with multicast DNS.
//!
//! Any machine on the network can advertise anything, so a result is only an address to try.

use std::collections::BTreeSet;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use mdns_sd::{IfKind, ResolvedService, ServiceDaemon, ServiceEvent, ServiceInfo};
use tokio::time::{Instant, timeout_at};

const SERVICE_TYPE: &str = "_hstore._tcp.local.";
const CLUSTER_NAME_KEY: &str = "cluster";
const CLUSTER_ID_KEY: &str = "id";

/// A DNS label has at most 63 bytes. The rest is left for the suffix that resolves a conflict.
const LABEL_BYTES_MAX: usize = 56;

/// Browsing stops early when it has found this many addresses.
const NODES_MAX: usize = 256;

/// One advertised address of a node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LanNode {
    /// The advertised cluster name.
    pub(crate) cluster_name: String,
    /// The advertised cluster ID.
    pub(crate) cluster_id: String,
    /// The node's client address.
    pub(crate) address: SocketAddr,
}

/// The reason that a node cannot be advertised.
#[derive(Debug, thiserror::Error)]
#[error("cannot advertise this node with multicast DNS: {0}")]
pub(crate) struct AdvertiseError(#[from] mdns_sd::Error);

/// Advertises a node until it is dropped.
#[derive(Debug)]
pub(crate) struct Advertisement {
    _daemon: Daemon,
}

impl Advertisement {
    /// Advertises the node named `instance`, whose client listener is bound to `client`.
    ///
    /// A node bound to one IP address is advertised only on that address's interface.
    pub(crate) fn start(
        instance: &str,
        cluster_name: &str,
        cluster_id: &str,
        client: SocketAddr,
    ) -> Result<Self, AdvertiseError> {
        let ip = client.ip();
        let label = label(cluster_id, instance);
        let host = format!("{label}.local.");
        let text = [
            (CLUSTER_NAME_KEY, cluster_name),
            (CLUSTER_ID_KEY, cluster_id),
        ];
        let describe = |addresses: &[IpAddr]| {
            ServiceInfo::new(
                SERVICE_TYPE,
                &label,
                &host,
                addresses,
                client.port(),
                &text[..],
            )
        };
        let daemon = Daemon::start()?;
        let service = if ip.is_unspecified() {
            // A listener on `::` also accepts IPv4.
            if ip.is_ipv4() {
                daemon.0.disable_interface(IfKind::IPv6)?;
            }
            describe(&[])?.enable_addr_auto()
        } else {
            daemon.0.disable_interface(IfKind::All)?;
            daemon.0.enable_interface(ip)?;
            describe(&[ip])?
        };
        daemon.0.register(service)?;
        Ok(Self { _daemon: daemon })
    }
}

/// Returns the nodes that respond within `duration`, ordered by cluster and with IPv4 first.
///
/// If multicast is unavailable, this logs the cause and returns no nodes.
pub(crate) async fn browse(duration: Duration) -> Vec<LanNode> {
    try_browse(Instant::now() + duration)
        .await
        .unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot search the local network; pass --seeds instead");
            Vec::new()
        })
}

async fn try_browse(deadline: Instant) -> Result<Vec<LanNode>, mdns_sd::Error> {
    let daemon = Daemon::start()?;
    let events = daemon.0.browse(SERVICE_TYPE)?;
    let mut nodes = BTreeSet::new();
    // `timeout_at` alone would not end the loop while events keep arriving.
    while nodes.len() < NODES_MAX
        && Instant::now() < deadline
        && let Ok(Ok(event)) = timeout_at(deadline, events.recv_async()).await
    {
        if let ServiceEvent::ServiceResolved(service) = event {
            nodes.extend(nodes_of(&service));
        }
    }
    Ok(nodes.into_iter().take(NODES_MAX).collect())
}

fn nodes_of(service: &ResolvedService) -> Vec<LanNode> {
    // These values reach terminals and logs.
    let text = |key| {
        let value = service.get_property_val_str(key)?;
        (!value.contains(char::is_control)).then_some(value)
    };
    let (Some(name), Some(id)) = (text(CLUSTER_NAME_KEY), text(CLUSTER_ID_KEY)) else {
        return Vec::new();
    };
    let addresses = service.addresses.iter().map(mdns_sd::ScopedIp::to_ip_addr);
    addresses
        .filter(is_remote)
        .map(|ip| LanNode {
            cluster_name: name.to_owned(),
            cluster_id: id.to_owned(),
            address: SocketAddr::new(ip, service.port),
        })
        .collect()
}

/// Returns whether `ip` means the same machine to every member. A link-local IPv6 address needs an
/// interface, which differs between machines.
fn is_remote(ip: &IpAddr) -> bool {
    let is_link_local = matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local());
    !(is_link_local || ip.is_loopback() || ip.is_unspecified() || ip.is_multicast())
}

/// Returns a DNS label for the node. Node names alone repeat between clusters.
fn label(cluster_id: &str, instance: &str) -> String {
    format!("{cluster_id}-{instance}")
        .chars()
        .map(|c| if c.is_ascii_alphanumeric() { c } else { '-' })
        .take(LABEL_BYTES_MAX)
        .collect()
}

/// The responder thread, on all interfaces except loopback. Dropping it withdraws its records.
struct Daemon(ServiceDaemon);

impl Daemon {
    fn start() -> Result<Self, mdns_sd::Error> {
        let daemon = Self(ServiceDaemon::new()?);
        let loopback = vec![IfKind::LoopbackV4, IfKind::LoopbackV6];
        daemon.0.disable_interface(loopback)?;
        Ok(daemon)
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        if let Err(error) = self.0.shutdown() {
            tracing::debug!(%error, "cannot stop the multicast DNS responder");
        }
    }
}

impl fmt::Debug for Daemon {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Daemon")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn advertised(addresses: &str, text: &[(&str, &str)]) -> Vec<String> {
        let service = ServiceInfo::new(SERVICE_TYPE, "n1", "n1.local.", addresses, 7, text);
        let nodes = nodes_of(&service.expect("a valid service").as_resolved_service());
        nodes.iter().map(|node| node.address.to_string()).collect()
    }

    #[test]
    fn unusable_addresses_and_records_are_ignored() {
        let text = [("cluster", "prod"), ("id", "1f")];
        let addresses = "127.0.0.1,0.0.0.0,fe80::1,224.0.0.1,192.0.2.1";
        assert_eq!(advertised(addresses, &text), ["192.0.2.1:7"]);
        assert!(advertised("192.0.2.1", &text[..1]).is_empty());
        assert!(advertised("192.0.2.1", &[("cluster", "\x1b[2J"), text[1]]).is_empty());
    }

    #[test]
    fn any_node_name_gives_a_valid_label() {
        assert_eq!(label("1f", "n\u{e9}.1"), "1f-n--1");
        assert_eq!(label("1f", &"n".repeat(99)).len(), LABEL_BYTES_MAX);
    }
}
