//! Asks the host's name servers directly, for what the C library cannot tell.
//!
//! Invariant: the servers are asked in order, and the next only after a failure. A later one is
//! often a public resolver, which would promptly deny an internal name.

use std::collections::VecDeque;
use std::fmt::Display;
use std::io::ErrorKind::{Interrupted, TimedOut, WouldBlock};
use std::io::{Read as _, Write as _};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream, UdpSocket};
use std::time::{Duration, Instant};

use hickory_resolver::config::{ResolverConfig, ResolverOpts};
use hickory_resolver::net::{DnsError, NetError};
use hickory_resolver::proto::op::{
    DnsRequest, DnsRequestOptions, Message, MessageType, Query, ResponseCode,
};
use hickory_resolver::proto::rr::{Name, RData, RecordType};
use hickory_resolver::system_conf;

use super::LookupError;

const PORT: u16 = 53;

/// The TC bit, in the third byte of a message (RFC 1035, section 4.1.1).
const TRUNCATED: u8 = 0x02;

/// The name servers, for one blocking lookup.
///
/// hickory's resolver does not fit. It answers for loopback addresses by itself, and waits for its
/// whole timeout if a server's port is closed.
pub(super) struct NameServers {
    /// A server that fails moves to the end.
    servers: VecDeque<IpAddr>,
    search: Vec<Name>,
    timeout: Duration,
    attempts: usize,
}

impl NameServers {
    pub(super) fn of_host() -> Result<NameServers, LookupError> {
        let (config, options) = resolver_config().map_err(unavailable)?;
        let (domain, search, servers) = config.into_parts();
        Ok(NameServers {
            servers: servers.iter().map(|server| server.ip).collect(),
            search: if search.is_empty() {
                domain.into_iter().collect()
            } else {
                search
            },
            timeout: options.timeout.max(Duration::from_secs(1)),
            attempts: options.attempts.max(1),
        })
    }

    /// Returns whether all servers need an IPv6 zone, which only the C library supports.
    pub(super) fn are_link_local(&self) -> bool {
        (self.servers.iter()).all(|it| matches!(it, IpAddr::V6(ip) if ip.is_unicast_link_local()))
    }

    /// Returns the names in all PTR records of `ip`.
    pub(super) fn names_of(&mut self, ip: IpAddr) -> Result<Vec<String>, LookupError> {
        let records = self.ask(&Query::query(ip.into(), RecordType::PTR))?;
        let names = records.iter().filter_map(|data| match data {
            RData::PTR(name) => Some(name.0.to_ascii()),
            _ => None,
        });
        Ok(names.collect())
    }

    /// Returns whether `host` has an address, by itself or in a search domain.
    pub(super) fn has_address(&mut self, host: &str) -> Result<bool, LookupError> {
        let relative = host.strip_suffix('.').unwrap_or(host);
        // DNS cannot have a name that does not fit its format.
        let Ok(name) = Name::from_labels(relative.split('.').map(str::as_bytes)) else {
            return Ok(false);
        };
        let domains = self.search.iter().filter(|_| relative == host);
        let mut names: Vec<Name> = domains
            .filter_map(|domain| name.clone().append_domain(domain).ok())
            .collect();
        names.push(name);
        for name in names {
            for kind in [RecordType::A, RecordType::AAAA] {
                let records = self.ask(&Query::query(name.clone(), kind))?;
                if records.iter().any(|data| data.record_type() == kind) {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// Returns the records of the first answer, which has none if it is a denial.
    fn ask(&mut self, query: &Query) -> Result<Vec<RData>, LookupError> {
        let mut failure = NetError::NoConnections;
        for _ in 0..self.servers.len() * self.attempts {
            match exchange((self.servers[0], PORT).into(), query, self.timeout) {
                Ok(records) => return Ok(records),
                Err(error) => failure = error,
            }
            self.servers.rotate_left(1);
        }
        Err(unavailable(failure))
    }
}

/// Asks one server, and returns the records of its answer.
fn exchange(server: SocketAddr, query: &Query, limit: Duration) -> Result<Vec<RData>, NetError> {
    let request = DnsRequest::from_query(query.clone(), DnsRequestOptions::default());
    let bytes = request.to_vec()?;
    let mut response = over_udp(server, &bytes, limit)?;
    if response[2] & TRUNCATED != 0 {
        response = over_tcp(server, &bytes, limit)?;
    }
    let response = Message::from_vec(&response)?;
    let header = &response.metadata;
    let code = header.response_code;
    if !matches!(code, ResponseCode::NoError | ResponseCode::NXDomain) {
        return Err(DnsError::ResponseCode(code).into());
    }
    if header.message_type != MessageType::Response || response.queries != request.queries {
        return Err("the response is for another question".into());
    }
    let may_deny = header.authoritative || header.recursion_available;
    if code == ResponseCode::NoError && response.answers.is_empty() && !may_deny {
        return Err("the server only refers to other servers".into());
    }
    Ok(response.answers.iter().map(|it| it.data.clone()).collect())
}

/// Returns the first datagram with the request's ID, which is longer than that ID.
fn over_udp(server: SocketAddr, request: &[u8], limit: Duration) -> Result<Vec<u8>, NetError> {
    let any = match server {
        SocketAddr::V4(_) => IpAddr::from(Ipv4Addr::UNSPECIFIED),
        SocketAddr::V6(_) => IpAddr::from(Ipv6Addr::UNSPECIFIED),
    };
    let socket = UdpSocket::bind((any, 0))?;
    // A connected socket receives only from the server, and reports a closed port at once.
    socket.connect(server)?;
    socket.send(request)?;
    let deadline = Instant::now() + limit;
    let mut buffer = vec![0; usize::from(u16::MAX)];
    while let Some(left) = deadline.checked_duration_since(Instant::now()) {
        socket.set_read_timeout(Some(left))?;
        match socket.recv(&mut buffer) {
            Ok(len) if len > 2 && buffer[..2] == request[..2] => return Ok(buffer[..len].to_vec()),
            Err(error) if !matches!(error.kind(), Interrupted | TimedOut | WouldBlock) => {
                return Err(error.into());
            }
            _ => {}
        }
    }
    Err(NetError::Timeout)
}

fn over_tcp(server: SocketAddr, request: &[u8], limit: Duration) -> Result<Vec<u8>, NetError> {
    let mut stream = TcpStream::connect_timeout(&server, limit)?;
    stream.set_read_timeout(Some(limit))?;
    let len = u16::try_from(request.len()).expect("a question has one name of at most 255 bytes");
    stream.write_all(&[&len.to_be_bytes()[..], request].concat())?;
    let mut len = [0; 2];
    stream.read_exact(&mut len)?;
    let mut response = vec![0; usize::from(u16::from_be_bytes(len))];
    stream.read_exact(&mut response)?;
    Ok(response)
}

fn unavailable(cause: impl Display) -> LookupError {
    LookupError::Unavailable(format!(
        "no name server in /etc/resolv.conf gave an answer: {cause}"
    ))
}

/// Returns the host's name servers, search domains and resolver options.
pub fn resolver_config() -> Result<(ResolverConfig, ResolverOpts), NetError> {
    #[cfg(target_vendor = "apple")]
    let config = system_conf::read_system_conf().map_err(NetError::from);
    #[cfg(not(target_vendor = "apple"))]
    let config = parse_resolv_conf(&super::system::read("/etc/resolv.conf"));
    config
}

/// Accepts two things that hickory refuses and the C library does not: a search domain that is no
/// valid name, which is skipped, and a file without a name server, which means the local one.
#[cfg(not(target_vendor = "apple"))]
fn parse_resolv_conf(text: &str) -> Result<(ResolverConfig, ResolverOpts), NetError> {
    let usable = |line: &str| {
        let mut words: Vec<&str> = line.split_whitespace().collect();
        if matches!(words.first(), Some(&("search" | "domain"))) {
            words.retain(|word| {
                word.starts_with(['#', ';']) || Name::from_str_relaxed(word).is_ok()
            });
        }
        words.join(" ") + "\n"
    };
    let text: String = text.lines().map(usable).collect();
    system_conf::parse_resolv_conf(&text)
        .or_else(|_no_server| system_conf::parse_resolv_conf(text + "nameserver 127.0.0.1\n"))
}

#[cfg(all(test, not(target_vendor = "apple")))]
mod tests {
    use super::*;

    #[test]
    fn invalid_search_domain_is_skipped_and_the_default_server_is_local() {
        for (text, server, search) in [
            (
                "nameserver ::2\nsearch a.test -b.test c.test",
                "::2",
                "a.test c.test",
            ),
            ("domain -b.test\nnameserver ::2", "::2", ""),
            ("search a.test # b.test", "127.0.0.1", "a.test"),
        ] {
            let (config, _options) = parse_resolv_conf(text).unwrap();
            let servers = config.name_servers().iter().map(|it| it.ip.to_string());
            assert_eq!(servers.collect::<Vec<_>>(), [server], "{text}");
            let domains: Vec<String> = config.search().iter().map(Name::to_ascii).collect();
            assert_eq!(domains.join(" "), search, "{text}");
        }
    }
}
