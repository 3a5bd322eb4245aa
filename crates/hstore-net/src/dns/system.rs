//! Blocking lookups through the C library, so that a name means the same as in other programs.
//!
//! The standard library's lookup does not tell a missing record from a name server's failure.

use dns_lookup::{AddrInfoHints, LookupErrorKind, SockType, getaddrinfo, lookup_addr};

use super::{LookupError, Query, Record};

pub(super) fn lookup(query: &Query) -> Result<Record, LookupError> {
    let result = match query {
        Query::Host(host) => addresses_of(host),
        Query::Reverse(ip) => lookup_addr(ip).map(|name| Record::new(&name, &[*ip])),
    };
    result.map_err(|error| match error.kind() {
        LookupErrorKind::NoName | LookupErrorKind::NoData => {
            LookupError::NotFound(error.to_string())
        }
        _ => LookupError::Unavailable(error.to_string()),
    })
}

fn addresses_of(host: &str) -> Result<Record, dns_lookup::LookupError> {
    let hints = AddrInfoHints {
        socktype: SockType::Stream.into(),
        ..AddrInfoHints::default()
    };
    let found = getaddrinfo(Some(host), None, Some(hints))?;
    Ok(Record {
        name: host.to_owned(),
        addresses: found.flatten().map(|info| info.sockaddr).collect(),
    })
}
