//! Binds a node's sockets. This happens before any address is advertised.
//!
//! Invariants:
//! - If a configured port cannot be bound, startup fails.
//! - Without configured ports, the default pair or the next free pair is used.

mod socket;
mod unix;

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr, TcpListener};

use hstore_client::CLIENT_PORT;
use hstore_client::dns::{Record, Resolver};
use hstore_client::local::RunningNode;
use hstore_core::error::ErrorCode;
use hstore_term::{CommandError, Exit, command_error, output};
use hstore_tls::Security;

use self::socket::{ANY_HOST, any_address, listen};
pub(crate) use self::socket::{ListenAddress, remove_unused_socket};
use crate::route;
use crate::settings::{Endpoint, ListenUrl, Settings};

/// Maximum number of port pairs to try.
const PAIRS_MAX: u16 = 500;

#[derive(Debug)]
pub(crate) struct Ports {
    pub(crate) client: Port,
    pub(crate) peer: Port,
    /// The sockets of the remaining URLs.
    pub(crate) others: Vec<(Purpose, TcpListener)>,
    /// The client addresses with both an `http://` and an `https://` URL.
    mixed: Vec<ListenAddress>,
}

/// The use of a socket. `is_plain` is set for an `http://` URL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    Client {
        is_plain: bool,
    },
    /// A client socket with both schemes.
    MixedClient,
    Peer,
    Metrics {
        is_plain: bool,
    },
}

/// The hosts that a node is about to listen on.
#[derive(Debug)]
pub(crate) struct ListenHosts {
    client: (String, IpAddr),
    peer: (String, IpAddr),
    /// The hosts whose route determines the address to advertise for a wildcard.
    neighbors: Vec<String>,
    others: Vec<(Purpose, SocketAddr)>,
    is_client_plain: bool,
}

/// A listening socket.
#[derive(Debug)]
pub(crate) struct Port {
    pub(crate) listener: TcpListener,
    pub(crate) bound: SocketAddr,
    /// The `host:port` advertised to clients or peers.
    pub(crate) advertised: String,
}

const CLIENT_FLAG: &str = "--listen";
const PEER_FLAG: &str = "--peer-listen";
const METRICS_FLAG: &str = "--listen-metrics-urls";

impl ListenHosts {
    /// Resolves the listen addresses without binding them. Without a configured one, the node listens
    /// on its route to `route_to`, or else on loopback.
    pub(crate) fn resolve(
        settings: &Settings,
        route_to: Option<&str>,
    ) -> Result<ListenHosts, CommandError> {
        let seeds = settings.seeds.iter().map(String::as_str);
        let neighbors: Vec<String> = seeds.chain(route_to).map(str::to_owned).collect();
        let client = match (&settings.listen, route_to) {
            (Some(endpoint), _) => endpoint.host.clone(),
            (None, Some(_)) => route::source_ip(None, &neighbors)?.to_string(),
            (None, None) => "127.0.0.1".to_owned(),
        };
        let peer = settings.peer_listen.as_ref();
        let peer = peer.map_or(&client, |endpoint| &endpoint.host).clone();
        let urls = &settings.urls;
        let mut others = Vec::new();
        let mut add = |urls: &[ListenUrl], skip, flag, purpose: fn(bool) -> Purpose| {
            let tcp = urls.iter().skip(skip).filter(|url| url.socket.is_none());
            for ListenUrl {
                is_tls, endpoint, ..
            } in tcp
            {
                let address = (resolve(&endpoint.host, flag)?, endpoint.port.unwrap_or(0));
                others.push((purpose(!is_tls), address.into()));
            }
            Ok::<(), CommandError>(())
        };
        add(&urls.client, 1, CLIENT_FLAG, |is_plain| Purpose::Client {
            is_plain,
        })?;
        add(&urls.peer, 1, PEER_FLAG, |_| Purpose::Peer)?;
        add(&urls.metrics, 0, METRICS_FLAG, |is_plain| {
            Purpose::Metrics { is_plain }
        })?;
        Ok(ListenHosts {
            client: (client.clone(), resolve(&client, CLIENT_FLAG)?),
            peer: (peer.clone(), resolve(&peer, PEER_FLAG)?),
            neighbors,
            others,
            is_client_plain: urls.is_client_plain(),
        })
    }

    /// Returns the listeners that other machines can reach.
    pub(crate) fn remote(&self) -> impl Iterator<Item = (Purpose, IpAddr)> {
        let is_plain = self.is_client_plain;
        let main = [
            (Purpose::Client { is_plain }, self.client.1),
            (Purpose::Peer, self.peer.1),
        ];
        let others = self
            .others
            .iter()
            .map(|(purpose, address)| (*purpose, address.ip()));
        main.into_iter()
            .chain(others)
            .filter(|(_, ip)| !ip.is_loopback())
    }
}

impl Ports {
    /// Returns a handle to every socket.
    pub(crate) fn sockets(&self, settings: &Settings) -> io::Result<Vec<(Purpose, TcpListener)>> {
        let is_plain = settings.urls.is_client_plain();
        let main = [
            (Purpose::Client { is_plain }, &self.client.listener),
            (Purpose::Peer, &self.peer.listener),
        ];
        let others = self
            .others
            .iter()
            .map(|(purpose, socket)| (*purpose, socket));
        let all = main.into_iter().chain(others);
        all.map(|(purpose, socket)| {
            let is_mixed = self.mixed.contains(&ListenAddress::of(socket)?);
            let purpose = if is_mixed {
                Purpose::MixedClient
            } else {
                purpose
            };
            Ok((purpose, socket.try_clone()?))
        })
        .collect()
    }
}

impl Purpose {
    pub(crate) fn flag(self) -> &'static str {
        match self {
            Purpose::Client { .. } | Purpose::MixedClient => CLIENT_FLAG,
            Purpose::Peer => PEER_FLAG,
            Purpose::Metrics { .. } => METRICS_FLAG,
        }
    }

    /// Returns the handle with which this socket accepts connections.
    pub(crate) fn security(self, security: &Security) -> Security {
        let mut security = security.clone();
        security.also_accepts_plaintext = self == Purpose::MixedClient;
        security
    }

    /// Returns the TLS configuration that applies.
    pub(crate) fn port(self) -> hstore_tls::Port {
        match self {
            Purpose::Peer => hstore_tls::Port::Peer,
            Purpose::Client { is_plain } | Purpose::Metrics { is_plain } if is_plain => {
                hstore_tls::Port::PlainClient
            }
            Purpose::Client { .. } | Purpose::MixedClient | Purpose::Metrics { .. } => {
                hstore_tls::Port::Client
            }
        }
    }
}

/// Binds all sockets, preferring the `previous` addresses where no port is configured.
///
/// `local_nodes` is used to name the owner of a port in use, and to skip the ports of stopped nodes,
/// whose clients would otherwise reach another cluster.
pub(crate) fn bind(
    settings: &Settings,
    hosts: &ListenHosts,
    previous: Option<(SocketAddr, SocketAddr)>,
    local_nodes: &[RunningNode],
) -> Result<Ports, CommandError> {
    let client_ip = hosts.client.1;
    let peer_ip = hosts.peer.1;
    let client_port = settings.listen.as_ref().and_then(|endpoint| endpoint.port);
    let peer_port = settings
        .peer_listen
        .as_ref()
        .and_then(|endpoint| endpoint.port);

    let previous =
        previous.filter(|previous| previous.0.ip() == client_ip && previous.1.ip() == peer_ip);
    let previous = previous.map(|(client, peer)| (client.port(), peer.port()));
    let (previous_client, previous_peer) = previous.unzip();
    let reserved = reserved_ports(local_nodes);
    let bind_port = |flag, ip, port, previous: Option<u16>| {
        // Port 0 means any free port, so try the previous one first.
        let reused = previous
            .filter(|_| port == 0)
            .map(|previous| listen(ip, previous));
        let socket = reused
            .and_then(Result::ok)
            .map_or_else(|| listen(ip, port), Ok);
        socket.map_err(|error| explicit_port_error(flag, ip, port, &error, local_nodes))
    };
    let (client, peer) = match (client_port, peer_port) {
        (Some(client), Some(peer)) => (
            bind_port(CLIENT_FLAG, client_ip, client, previous_client)?,
            bind_port(PEER_FLAG, peer_ip, peer, previous_peer)?,
        ),
        (Some(client), None) => {
            let client = bind_port(CLIENT_FLAG, client_ip, client, previous_client)?;
            let next = local_addr(&client)?.port().saturating_add(1);
            let peer = bind_next(peer_ip, previous_peer, next, &reserved, PEER_FLAG)?;
            (client, peer)
        }
        (None, Some(peer)) => {
            let peer = bind_port(PEER_FLAG, peer_ip, peer, previous_peer)?;
            let client = bind_next(
                client_ip,
                previous_client,
                CLIENT_PORT,
                &reserved,
                CLIENT_FLAG,
            )?;
            (client, peer)
        }
        (None, None) => bind_pair(client_ip, peer_ip, previous, &reserved)?,
    };
    let port = |socket, host, advertised: &Option<Endpoint>| {
        let any_port = settings
            .advertise
            .clone()
            .map(|host| Endpoint { host, port: None });
        Port::new(
            socket,
            host,
            advertised.clone().or(any_port),
            &hosts.neighbors,
        )
    };
    let mut ports = Ports {
        client: port(client, &hosts.client.0, &settings.advertise_client)?,
        peer: port(peer, &hosts.peer.0, &settings.advertise_peer)?,
        others: Vec::new(),
        mixed: Vec::new(),
    };
    bind_others(&mut ports, hosts, local_nodes)?;
    unix::bind(&mut ports, settings)?;
    Ok(ports)
}

/// Binds the remaining URLs. Client URLs with the same address share a socket.
fn bind_others(
    ports: &mut Ports,
    hosts: &ListenHosts,
    local_nodes: &[RunningNode],
) -> Result<(), CommandError> {
    let is_plain = hosts.is_client_plain;
    let mut bound = vec![
        (Purpose::Client { is_plain }, ports.client.bound),
        (Purpose::Peer, ports.peer.bound),
    ];
    for &(purpose, address) in &hosts.others {
        let flag = purpose.flag();
        let ip = address.ip();
        let port = address.port();
        let same = bound.iter().find(|own| own.1 == address);
        if let (Purpose::Client { .. }, Some((first @ Purpose::Client { .. }, _))) = (purpose, same)
        {
            ports
                .mixed
                .extend((*first != purpose).then_some(ListenAddress::Tcp(address)));
            continue;
        }
        let socket = listen(ip, port).map_err(|error| {
            let overlaps = |own: SocketAddr| {
                own == address
                    || own.port() == port && (own.ip().is_unspecified() || ip.is_unspecified())
            };
            let Some((other, own)) = bound.iter().find(|own| overlaps(own.1)) else {
                return explicit_port_error(flag, ip, port, &error, local_nodes);
            };
            command_error!(
                PortInUse,
                "{flag} {address} overlaps {} {own}",
                other.flag()
            )
            .hint("remove one of them, or change its port")
        })?;
        bound.push((purpose, local_addr(&socket)?));
        ports.others.push((purpose, socket));
    }
    Ok(())
}

impl Port {
    fn new(
        listener: TcpListener,
        host: &str,
        advertised: Option<Endpoint>,
        neighbors: &[String],
    ) -> Result<Port, CommandError> {
        let bound = local_addr(&listener)?;
        let port = advertised.as_ref().and_then(|endpoint| endpoint.port);
        let host = match advertised {
            Some(endpoint) => endpoint.host,
            None if !bound.ip().is_unspecified() => match host.parse::<IpAddr>() {
                Ok(ip) => ip.to_string(),
                Err(_name) if bound.ip().is_loopback() => bound.ip().to_string(),
                Err(_name) => host.to_owned(),
            },
            None if host == ANY_HOST => route::source_ip(None, neighbors)?.to_string(),
            None => route::source_ip(Some(bound.ip()), neighbors)?.to_string(),
        };
        let advertised = Endpoint {
            host,
            port: port.filter(|port| *port != 0).or(Some(bound.port())),
        };
        Ok(Port {
            listener,
            bound,
            advertised: advertised.to_string(),
        })
    }
}

/// Resolves a listen host.
fn resolve(host: &str, flag: &str) -> Result<IpAddr, CommandError> {
    if host == ANY_HOST {
        return Ok(any_address());
    }
    let unknown =
        |reason: String| command_error!(InvalidConfig, "cannot resolve {flag} {host}: {reason}");
    if host.contains('%') {
        return Err(unknown(
            "a listener cannot have a zone; use [::]".to_owned(),
        ));
    }
    // The machine may have moved since the record was saved.
    let is_own = |record: &Record| record.addresses.iter().all(|it| route::is_own(it.ip()));
    let mut records = Resolver::default().resolve_blocking(&[host.to_owned()], is_own);
    let record = records.remove(0);
    let record = record.map_err(|error| unknown(error.to_string()))?;
    let mut ips: Vec<IpAddr> = record.addresses.iter().map(SocketAddr::ip).collect();
    // Names such as localhost resolve to both families. Prefer IPv4, which all clients support.
    ips.sort_by_key(IpAddr::is_ipv6);
    let first = ips.first().copied();
    first.ok_or_else(|| unknown("no addresses found".to_owned()))
}

fn local_addr(listener: &TcpListener) -> Result<SocketAddr, CommandError> {
    listener
        .local_addr()
        .map_err(|error| command_error!(Internal, "cannot get the socket's local address: {error}"))
}

/// Explains why etcdctl and curl need an address, unless one of `hosts` has the default port.
pub(crate) fn default_port_note(hosts: &[String], local_nodes: &[RunningNode]) -> Option<String> {
    let is_default = |host: &String| host.ends_with(&format!(":{CLIENT_PORT}"));
    let host = hosts.first().filter(|_| !hosts.iter().any(is_default))?;
    let cause = default_port_owner(local_nodes).map_or_else(String::new, |data| {
        format!("\nThe node in {data} reserves that port until its directory is deleted.")
    });
    Some(format!(
        "This cluster does not use port {CLIENT_PORT}; point etcdctl and curl to {host}.{cause}"
    ))
}

/// Returns the data directory of the local node that has the default client port.
pub(crate) fn default_port_owner(local_nodes: &[RunningNode]) -> Option<String> {
    let is_owner = |node: &&RunningNode| node.client_address.ends_with(&format!(":{CLIENT_PORT}"));
    Some(output::path(&local_nodes.iter().find(is_owner)?.data))
}

/// Returns the last ports of stopped local nodes, which reuse them on restart.
fn reserved_ports(local_nodes: &[RunningNode]) -> BTreeSet<u16> {
    let stopped = local_nodes.iter().filter(|node| !node.is_alive());
    stopped
        .flat_map(|node| [&node.client_address, &node.peer_address])
        .filter_map(|address| address.rsplit_once(':')?.1.parse().ok())
        .collect()
}

/// Binds the previous pair, the default pair or the next free pair.
fn bind_pair(
    client_ip: IpAddr,
    peer_ip: IpAddr,
    previous: Option<(u16, u16)>,
    reserved: &BTreeSet<u16>,
) -> Result<(TcpListener, TcpListener), CommandError> {
    let candidates = (0..PAIRS_MAX)
        .map(|index| (CLIENT_PORT + 2 * index, CLIENT_PORT + 2 * index + 1))
        .filter(|(client, peer)| !reserved.contains(client) && !reserved.contains(peer));
    let mut last_error = None;
    for (client, peer) in previous.into_iter().chain(candidates) {
        match listen(client_ip, client).and_then(|client| Ok((client, listen(peer_ip, peer)?))) {
            Ok(both) => return Ok(both),
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => last_error = Some(error),
            Err(error) => return Err(bind_error(client_ip, client, &error)),
        }
    }
    Err(no_free_port(client_ip, last_error))
}

/// Binds the `preferred` port, or the first free port starting at `from`.
fn bind_next(
    ip: IpAddr,
    preferred: Option<u16>,
    from: u16,
    reserved: &BTreeSet<u16>,
    flag: &str,
) -> Result<TcpListener, CommandError> {
    let next = (0..PAIRS_MAX)
        .filter_map(|step| from.checked_add(step))
        .filter(|port| !reserved.contains(port));
    let mut last_error = None;
    for port in preferred.into_iter().chain(next) {
        match listen(ip, port) {
            Ok(listener) => return Ok(listener),
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => last_error = Some(error),
            Err(error) => return Err(bind_error(ip, port, &error)),
        }
    }
    Err(no_free_port(ip, last_error).hint(format!("specify a port with {flag} {ip}:PORT")))
}

fn explicit_port_error(
    flag: &str,
    ip: IpAddr,
    port: u16,
    error: &io::Error,
    local_nodes: &[RunningNode],
) -> CommandError {
    if error.kind() != io::ErrorKind::AddrInUse {
        return bind_error(ip, port, error);
    }
    let address = SocketAddr::new(ip, port);
    let same_port = |advertised: &str| advertised.ends_with(&format!(":{port}"));
    let holder = local_nodes
        .iter()
        .filter(|node| node.is_alive())
        .find(|node| same_port(&node.client_address) || same_port(&node.peer_address));
    let message = match holder {
        Some(node) => format!(
            "{flag} {address} is in use by hstore node {} of cluster {} (process {})",
            node.name, node.cluster_name, node.pid
        ),
        None => format!("{flag} {address} is in use by another program"),
    };
    CommandError::new(ErrorCode::PortInUse, message).hint(format!(
        "stop that process, or choose another port with {flag}"
    ))
}

fn bind_error(ip: IpAddr, port: u16, error: &io::Error) -> CommandError {
    let address = SocketAddr::new(ip, port);
    let with_code = |code| CommandError::new(code, format!("cannot listen on {address}: {error}"));
    match error.kind() {
        io::ErrorKind::PermissionDenied => with_code(ErrorCode::InvalidConfig)
            .exit(Exit::Permission)
            .hint("ports below 1024 require privileges; use a higher port"),
        io::ErrorKind::AddrNotAvailable => {
            with_code(ErrorCode::InvalidConfig).hint("use an address of this machine")
        }
        _ => with_code(ErrorCode::Internal),
    }
}

fn no_free_port(ip: IpAddr, last_error: Option<io::Error>) -> CommandError {
    let reason = last_error.map_or_else(String::new, |error| format!(": {error}"));
    command_error!(
        PortInUse,
        "no free port on {ip} starting at {CLIENT_PORT}{reason}"
    )
}

#[cfg(test)]
mod tests;
