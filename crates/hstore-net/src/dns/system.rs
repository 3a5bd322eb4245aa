//! Blocking lookups in the sources that the host is configured to use.
//!
//! The addresses of a name come from the C library, so that it means the same as in other programs.
//! That library returns only one name of an address, and reports only the failure of its last
//! source, so those two questions go to the hosts file and the name servers directly.
//!
//! Invariant: a lookup fails with `NotFound` only if DNS said so, or the host uses no DNS.

use std::fs;
use std::net::IpAddr;

use dns_lookup::{AddrInfoHints, LookupErrorKind, SockType, getaddrinfo, lookup_addr};

use super::name_servers::NameServers;
use super::{LookupError, Query, Record};

/// A static glibc uses only `files dns`; see `hstore_malloc::use_builtin_name_services`.
const IS_STATIC: bool = cfg!(all(target_env = "gnu", target_feature = "crt-static"));

/// A source in the `hosts` line of `nsswitch.conf`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Source {
    Files,
    Dns,
    /// A module that only the C library can use.
    Other,
}

pub(super) fn lookup(query: &Query) -> Result<Record, LookupError> {
    match query {
        Query::Host(host) => addresses_of(host),
        Query::Reverse(ip) => names_of(*ip),
    }
}

fn addresses_of(host: &str) -> Result<Record, LookupError> {
    let hints = AddrInfoHints {
        socktype: SockType::Stream.into(),
        ..AddrInfoHints::default()
    };
    match getaddrinfo(Some(host), None, Some(hints)).map_err(|error| classify(&error)) {
        Ok(found) => Ok(Record {
            name: host.to_owned(),
            aliases: Vec::new(),
            addresses: found.flatten().map(|info| info.sockaddr).collect(),
        }),
        Err(LookupError::NotFound(reason)) if !IS_STATIC && may_hide_outage(&sources()) => {
            Err(if NameServers::of_host()?.has_address(host)? {
                LookupError::Unavailable(format!("{reason}, although DNS has the name"))
            } else {
                LookupError::NotFound(reason)
            })
        }
        Err(error) => Err(error),
    }
}

/// Returns all names of `ip` in the first source that has any, as Go's resolver does for etcd.
fn names_of(ip: IpAddr) -> Result<Record, LookupError> {
    let mut sources = sources();
    if IS_STATIC {
        sources.retain(|source| *source != Source::Other);
        for builtin in [Source::Files, Source::Dns] {
            if !sources.contains(&builtin) {
                sources.push(builtin);
            }
        }
    }
    let mut needs_library = sources.contains(&Source::Other);
    for source in sources {
        let names = match source {
            Source::Files => names_in_hosts_file(&read("/etc/hosts"), ip),
            Source::Dns => {
                let mut servers = NameServers::of_host()?;
                if servers.are_link_local() {
                    needs_library = true;
                    continue;
                }
                servers.names_of(ip)?
            }
            Source::Other => continue,
        };
        if let Some(record) = Record::of_address(ip, host_names(&names)) {
            return Ok(record);
        }
    }
    let mut names = Vec::new();
    if needs_library {
        names.push(lookup_addr(&ip).map_err(|error| classify(&error))?);
    }
    Record::of_address(ip, host_names(&names))
        .ok_or_else(|| LookupError::NotFound(format!("{ip} has no name")))
}

fn classify(error: &dns_lookup::LookupError) -> LookupError {
    match error.kind() {
        LookupErrorKind::NoName | LookupErrorKind::NoData => {
            LookupError::NotFound(error.to_string())
        }
        _ => LookupError::Unavailable(error.to_string()),
    }
}

/// Returns whether the C library could report a missing name while DNS is down.
fn may_hide_outage(sources: &[Source]) -> bool {
    sources.contains(&Source::Dns)
        && !matches!(sources, [Source::Dns] | [Source::Files, Source::Dns])
}

fn sources() -> Vec<Source> {
    parse_sources(&read("/etc/nsswitch.conf"))
}

fn parse_sources(nsswitch: &str) -> Vec<Source> {
    let mut databases = without_comments(nsswitch).filter_map(|line| line.split_once(':'));
    let Some((_, line)) = databases.rfind(|(database, _)| database.trim() == "hosts") else {
        // The platform decides, as on macOS.
        return vec![Source::Files, Source::Dns, Source::Other];
    };
    let mut sources = Vec::new();
    for word in line.split([' ', '\t', '[', ']']) {
        match word {
            "" => {}
            "files" => sources.push(Source::Files),
            "dns" => sources.push(Source::Dns),
            // systemd-resolved has further sources of its own.
            "resolve" => sources.extend([Source::Dns, Source::Other]),
            // An action such as `NOTFOUND=return` also changes what the C library reports.
            _ => sources.push(Source::Other),
        }
    }
    sources
}

fn names_in_hosts_file(hosts: &str, ip: IpAddr) -> Vec<String> {
    let mut names = Vec::new();
    for line in without_comments(hosts) {
        let mut words = line.split_whitespace();
        if words.next().and_then(|word| word.parse().ok()) == Some(ip) {
            names.extend(words.map(str::to_owned));
        }
    }
    names
}

/// Returns the valid host names, without a final dot. An escaped dot or a wildcard in another name
/// could make it appear to be below a domain.
fn host_names(names: &[String]) -> Vec<String> {
    let is_label = |label: &str| {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
        !label.is_empty()
            && !label.starts_with('-')
            && !label.ends_with('-')
            && label.bytes().all(is_allowed)
    };
    let names = (names.iter()).map(|name| name.strip_suffix('.').unwrap_or(name));
    let valid = names.filter(|name| name.split('.').all(is_label));
    valid.map(str::to_owned).collect()
}

fn without_comments(text: &str) -> impl DoubleEndedIterator<Item = &str> {
    (text.lines()).map(|line| line.split_once('#').map_or(line, |(before, _)| before))
}

/// Reads a configuration file. A missing one is empty, as for the C library.
pub(super) fn read(path: &str) -> String {
    String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn denial_needs_confirmation_unless_dns_decides_or_is_unused() {
        for (nsswitch, expected) in [
            ("hosts: files dns # myhostname", false),
            ("passwd: sss\nhosts:dns", false),
            ("hosts: files myhostname", false),
            ("hosts: files dns myhostname", true),
            ("hosts: files dns files", true),
            ("hosts: dns files", true),
            ("hosts: files resolve", true),
            ("hosts: files mdns4_minimal[NOTFOUND=return]dns", true),
            ("", true),
        ] {
            let sources = parse_sources(nsswitch);
            assert_eq!(may_hide_outage(&sources), expected, "{nsswitch}");
        }
    }

    #[test]
    fn address_has_every_valid_name_on_all_its_lines() {
        let hosts = "10.0.0.1 a b.test. # c\n10.0.0.10 d\n\t10.0.0.1\tE_1 *.test x\\.test -y .\n";
        let names = names_in_hosts_file(hosts, [10, 0, 0, 1].into());
        assert_eq!(host_names(&names), ["a", "b.test", "E_1"]);
    }
}
