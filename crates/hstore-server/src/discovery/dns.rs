//! Resolves a seed to socket addresses.
//!
//! Host names go through the system resolver, so that they mean the same as in every other program
//! on the machine. It cannot query SRV records, so those go to the configured name servers.

use std::io;
use std::net::{IpAddr, SocketAddr};

use futures::future::join_all;
use hickory_resolver::TokioResolver;
use hickory_resolver::net::NetError;
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::proto::rr::RData;
use hstore_client::dns::{LOOKUP_TIMEOUT, Resolver, resolver_config};
use tokio::time::timeout;

/// A seed with more SRV records or addresses is rejected. Truncating the list could hide a node
/// from a bootstrap.
const CANDIDATES_MAX: usize = 64;

/// One address of a seed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Candidate {
    /// `HOST:PORT` as in the seed or its SRV record. TLS verifies this host.
    pub(crate) host: String,
    /// The address to connect to.
    pub(crate) address: SocketAddr,
}

/// The reason that a seed has no addresses.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ResolveError {
    /// The seed is malformed, so a retry cannot succeed.
    #[error("invalid seed {0:?}; use HOST, HOST:PORT, [IPV6]:PORT or srv:NAME")]
    Invalid(String),
    /// The system resolver failed.
    #[error("cannot resolve {0}: {1}")]
    Host(String, io::Error),
    /// The SRV query failed.
    #[error("cannot query the SRV records of {0}: {1}")]
    Service(String, Box<NetError>),
    /// The name has no usable records.
    #[error("{0} has no DNS records; check the name")]
    NoRecords(String),
    /// The name has too many records.
    #[error("{0} has more than {CANDIDATES_MAX} DNS records; use a name for one cluster's nodes")]
    TooManyRecords(String),
    /// No name server responded in time.
    #[error("resolving {0} timed out; check the name servers in /etc/resolv.conf")]
    Timeout(String),
}

/// Resolves `HOST[:PORT]` or `srv:NAME` to at least one address, IPv4 first.
///
/// `NAME` is the full record name, such as `_hstore._tcp.example.com`. All of its targets are
/// returned, regardless of priority. Targets that do not resolve are skipped, unless none does.
pub(crate) async fn resolve(seed: &str, default_port: u16) -> Result<Vec<Candidate>, ResolveError> {
    let lookup = async {
        match seed.strip_prefix("srv:") {
            Some("") => Err(ResolveError::Invalid(seed.to_owned())),
            // `srv:2379` is a host named srv.
            Some(name) if name.parse::<u16>().is_err() => resolve_service(name).await,
            _ => match split_host(seed, default_port) {
                Some((host, port)) => resolve_host(&host, port).await,
                None => Err(ResolveError::Invalid(seed.to_owned())),
            },
        }
    };
    let mut candidates = timeout(LOOKUP_TIMEOUT, lookup)
        .await
        .map_err(|_| ResolveError::Timeout(seed.to_owned()))??;
    candidates.sort_by(|a, b| (a.address, &a.host).cmp(&(b.address, &b.host)));
    candidates.dedup();
    match candidates.len() {
        0 => Err(ResolveError::NoRecords(seed.to_owned())),
        1..=CANDIDATES_MAX => Ok(candidates),
        _ => Err(ResolveError::TooManyRecords(seed.to_owned())),
    }
}

/// Returns the host, without brackets, and the port.
fn split_host(seed: &str, default_port: u16) -> Option<(String, u16)> {
    let (host, port) = match seed.rsplit_once(':') {
        Some((host, port)) if seed.parse::<IpAddr>().is_err() && !seed.ends_with(']') => {
            (host, port.parse().ok().filter(|port| *port != 0)?)
        }
        _ => (seed, default_port),
    };
    let is_name_byte = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
    if !host.is_empty() && host.bytes().all(is_name_byte) {
        return Some((host.to_owned(), port));
    }
    let bracketed = host.strip_prefix('[').and_then(|ip| ip.strip_suffix(']'));
    if let Some((ip, zone)) = bracketed.and_then(|host| host.split_once("%25")) {
        return Some((format!("{}%{zone}", ip.parse::<IpAddr>().ok()?), port));
    }
    let ip: IpAddr = bracketed.unwrap_or(host).parse().ok()?;
    Some((ip.to_string(), port))
}

async fn resolve_host(host: &str, port: u16) -> Result<Vec<Candidate>, ResolveError> {
    let answer = Resolver::default().host(host).answer().await;
    let answer = answer.map_err(|error| ResolveError::Host(host.to_owned(), error.into()))?;
    let host = if host.contains(':') {
        format!("[{}]:{port}", host.replace('%', "%25"))
    } else {
        format!("{host}:{port}")
    };
    let candidate = |address| Candidate {
        host: host.clone(),
        address,
    };
    let addresses = answer.record.with_port(port).into_iter();
    Ok(addresses.map(candidate).collect())
}

/// Returns the `HOST:PORT` of each SRV record of `name`, whether or not its target resolves.
pub(crate) async fn service_hosts(name: &str) -> Result<Vec<String>, ResolveError> {
    let (_resolver, targets) = timeout(LOOKUP_TIMEOUT, query_service(name))
        .await
        .map_err(|_| ResolveError::Timeout(name.to_owned()))??;
    let host = |(target, port): &(String, u16)| format!("{}:{port}", target.trim_end_matches('.'));
    Ok(targets.iter().map(host).collect())
}

async fn query_service(name: &str) -> Result<(TokioResolver, Vec<(String, u16)>), ResolveError> {
    let failed = |error: NetError| {
        if error.is_no_records_found() {
            ResolveError::NoRecords(name.to_owned())
        } else {
            ResolveError::Service(name.to_owned(), Box::new(error))
        }
    };
    // A new resolver has no cache, so a waiting node sees new records at once.
    let (config, options) = resolver_config().map_err(failed)?;
    let builder = TokioResolver::builder_with_config(config, TokioRuntimeProvider::default());
    let resolver = builder.with_options(options).build().map_err(failed)?;
    let lookup = resolver.srv_lookup(name).await.map_err(failed)?;
    let targets: Vec<(String, u16)> = lookup
        .answers()
        .iter()
        .filter_map(|record| match &record.data {
            // The root as a target means that the service is not offered (RFC 2782).
            RData::SRV(srv) if !srv.target.is_root() => Some((srv.target.to_ascii(), srv.port)),
            _ => None,
        })
        .collect();
    if targets.len() > CANDIDATES_MAX {
        return Err(ResolveError::TooManyRecords(name.to_owned()));
    }
    Ok((resolver, targets))
}

async fn resolve_service(name: &str) -> Result<Vec<Candidate>, ResolveError> {
    let (resolver, targets) = query_service(name).await?;
    let lookups = targets
        .iter()
        .map(|(host, port)| resolve_target(&resolver, host, *port));
    let mut candidates = Vec::new();
    let mut last_error = None;
    for result in join_all(lookups).await {
        match result {
            Ok(found) => candidates.extend(found),
            Err(error) => last_error = Some(error),
        }
    }
    match last_error {
        Some(error) if candidates.is_empty() => Err(error),
        _ => Ok(candidates),
    }
}

/// Resolves the target of an SRV record with its final dot, which keeps the search domains from
/// being appended (RFC 2782).
async fn resolve_target(
    resolver: &TokioResolver,
    target: &str,
    port: u16,
) -> Result<Vec<Candidate>, ResolveError> {
    let resolved = resolve_host(target, port).await;
    // The system resolver finds a name in /etc/hosts only without a final dot.
    if resolved.is_err()
        && let Ok(ips) = resolver.lookup_ip(target).await
    {
        let candidate = |ip| Candidate {
            host: format!("{}:{port}", target.trim_end_matches('.')),
            address: SocketAddr::new(ip, port),
        };
        return Ok(ips.iter().map(candidate).collect());
    }
    resolved
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn addresses_resolve_with_or_without_a_port() {
        for (seed, expected) in [
            ("127.0.0.2", "127.0.0.2:7"),
            ("127.0.0.2:9", "127.0.0.2:9"),
            ("::1", "[::1]:7"),
            ("[::1]", "[::1]:7"),
            ("[::1]:9", "[::1]:9"),
        ] {
            let candidate = Candidate {
                host: expected.to_owned(),
                address: expected.parse().expect("a socket address"),
            };
            assert_eq!(resolve(seed, 7).await.expect(seed), [candidate]);
        }
    }

    #[tokio::test]
    async fn host_name_is_kept_for_tls_and_ipv4_comes_first() {
        let candidates = resolve("localhost", 7).await.expect("in /etc/hosts");
        assert_eq!(candidates[0].host, "localhost:7");
        assert_eq!(candidates[0].address.to_string(), "127.0.0.1:7");
    }

    #[tokio::test]
    async fn malformed_seeds_are_rejected_without_a_query() {
        for seed in [
            "", ":1", "a:", "a:0", "a:65536", "a b", "[a]:1", "[::1", "a:b:1", "srv:",
        ] {
            let result = resolve(seed, 7).await;
            assert!(matches!(result, Err(ResolveError::Invalid(_))), "{seed}");
        }
    }
}
