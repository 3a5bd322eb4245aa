//! Asks the host's name servers directly, for what the C library cannot tell.
//!
//! Invariant: the servers are asked in order, and the next only after a failure. A later one is
//! often a public resolver, which would promptly deny an internal name.

use std::collections::VecDeque;
use std::fmt::Display;
use std::net::IpAddr;
use std::sync::Arc;

use hickory_resolver::config::{NameServerConfig, ResolverConfig, ResolverOpts};
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::net::xfer::FirstAnswer as _;
use hickory_resolver::net::{DnsError, DnsHandle as _, NetError};
use hickory_resolver::proto::op::{DnsRequestOptions, Query};
use hickory_resolver::proto::rr::{Name, RData, RecordType};
use hickory_resolver::{NameServerPool, PoolContext, TlsConfig, system_conf};
use tokio::runtime::{Builder, Runtime};

use super::LookupError;

/// The name servers, for one blocking lookup.
///
/// It bypasses hickory's resolver, which answers for loopback addresses by itself.
pub(super) struct NameServers {
    /// A server that fails moves to the end.
    servers: VecDeque<NameServerConfig>,
    search: Vec<Name>,
    context: Arc<PoolContext>,
    runtime: Runtime,
}

impl NameServers {
    pub(super) fn of_host() -> Result<NameServers, LookupError> {
        let (config, options) = resolver_config().map_err(unavailable)?;
        let (domain, search, servers) = config.into_parts();
        let tls = TlsConfig::new().map_err(unavailable)?;
        let runtime = Builder::new_current_thread().enable_all().build();
        Ok(NameServers {
            servers: servers.into(),
            search: if search.is_empty() {
                domain.into_iter().collect()
            } else {
                search
            },
            context: Arc::new(PoolContext::new(options, tls)),
            runtime: runtime.map_err(unavailable)?,
        })
    }

    /// Returns whether all servers need an IPv6 zone, which only the C library supports.
    pub(super) fn are_link_local(&self) -> bool {
        (self.servers.iter())
            .all(|it| matches!(it.ip, IpAddr::V6(ip) if ip.is_unicast_link_local()))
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
        for _ in 0..self.servers.len() * self.context.options.attempts.max(1) {
            let server = [self.servers[0].clone()];
            let context = Arc::clone(&self.context);
            let response = self.runtime.block_on(async {
                let pool =
                    NameServerPool::from_config(server, context, TokioRuntimeProvider::default());
                let responses = pool.lookup(query.clone(), DnsRequestOptions::default());
                responses.first_answer().await
            });
            match response {
                Ok(response) => {
                    return Ok(response.answers.iter().map(|it| it.data.clone()).collect());
                }
                Err(error) if is_denial(&error) => return Ok(Vec::new()),
                Err(error) => failure = error,
            }
            self.servers.rotate_left(1);
        }
        Err(unavailable(failure))
    }
}

/// A referral to other servers has no records either, but denies nothing.
fn is_denial(error: &NetError) -> bool {
    let NetError::Dns(DnsError::NoRecordsFound(answer)) = error else {
        return false;
    };
    error.is_nx_domain() || answer.soa.is_some() || answer.ns.is_none()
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
