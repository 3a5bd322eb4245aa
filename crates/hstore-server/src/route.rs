//! Chooses the local IP address through which other machines reach this one. It sends no packets
//! other than DNS queries.

use std::net::{IpAddr, SocketAddr, UdpSocket};

use hstore_client::CLIENT_PORT;
use hstore_client::dns::Resolver;
use hstore_core::peer_url::host_port;
use hstore_term::{CommandError, command_error};

use crate::settings::Endpoint;

/// Addresses reserved for documentation, which only a default route covers.
const ELSEWHERE: [&str; 2] = ["192.0.2.1", "2001:db8::1"];

/// Returns the source address of the route to the first of `neighbors` that has one, or else of the
/// default route, or else the address of the first interface. A `wildcard` fixes the address family.
pub(crate) fn source_ip(
    wildcard: Option<IpAddr>,
    neighbors: &[String],
) -> Result<IpAddr, CommandError> {
    let fits = |ip: &IpAddr| wildcard.is_none_or(|wildcard| wildcard.is_ipv4() == ip.is_ipv4());
    let resolved = addresses(neighbors);
    // Many systems resolve their own name to loopback, which is useless to the other neighbors.
    let is_here = |all: &Vec<IpAddr>| all.first().is_some_and(IpAddr::is_loopback);
    let are_all_here = resolved.iter().all(is_here);
    let elsewhere = ELSEWHERE.into_iter().filter_map(|ip| ip.parse().ok());
    let targets = resolved.into_iter().flatten().chain(elsewhere);
    let targets = targets.filter(|ip| fits(ip) && (are_all_here || !ip.is_loopback()));
    let interfaces = std::iter::once_with(if_addrs::get_if_addrs)
        .flatten()
        .flatten();
    let interfaces = interfaces
        .filter(if_addrs::Interface::is_oper_up)
        .filter(|interface| !interface.is_loopback() && !interface.is_link_local());
    let mut candidates = targets
        .filter_map(source_of)
        .chain(interfaces.map(|interface| interface.ip()));
    candidates.find(fits).ok_or_else(|| {
        command_error!(
            InvalidConfig,
            "cannot determine an address of this machine that other nodes can reach"
        )
        .hint("specify one with --listen IP, or with --advertise HOST")
    })
}

/// Returns whether `host` is an address of this machine.
pub(crate) fn is_local(host: &str) -> bool {
    let mut all = addresses(&[host.to_owned()]).into_iter().flatten();
    all.any(is_own)
}

/// Returns whether this machine has the address `ip`.
pub(crate) fn is_own(ip: IpAddr) -> bool {
    ip.is_loopback() || source_of(ip) == Some(ip)
}

/// Returns whether `host` is written as a loopback address.
pub(crate) fn is_loopback(host: &str) -> bool {
    Endpoint::parse(host_port(host)).is_some_and(|Endpoint { host, .. }| {
        host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
    })
}

/// Resolves each `HOST` or `HOST:PORT`, IPv4 first.
fn addresses(hosts: &[String]) -> Vec<Vec<IpAddr>> {
    let name = |host: &String| Endpoint::parse(host_port(host)).map(|to| to.host);
    let names: Vec<String> = hosts.iter().filter_map(name).collect();
    let mut resolved = Vec::new();
    for record in Resolver::default().resolve_blocking(&names, |_| true) {
        let sockets = record.iter().flat_map(|record| &record.addresses);
        let mut all: Vec<IpAddr> = sockets.map(SocketAddr::ip).collect();
        all.sort_by_key(IpAddr::is_ipv6);
        resolved.push(all);
    }
    // A host that cannot be parsed, such as `srv:NAME`, has no address.
    resolved.resize(hosts.len(), Vec::new());
    resolved
}

fn source_of(target: IpAddr) -> Option<IpAddr> {
    let any = if target.is_ipv4() { "0.0.0.0" } else { "::" };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect(SocketAddr::new(target, CLIENT_PORT)).ok()?;
    Some(socket.local_addr().ok()?.ip()).filter(|ip| !ip.is_unspecified())
}
