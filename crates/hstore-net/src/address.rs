//! Parses node addresses: `host`, `host:port` or `[::1]:port`, with an optional `http://` or
//! `https://` prefix as in etcd's tools.

use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::str::FromStr;

use crate::error::Error;

/// The default client port.
pub const CLIENT_PORT: u16 = 2379;

/// The address of a node's client port. The scheme is neither compared nor displayed, because
/// members report their addresses without one.
#[derive(Clone, Debug)]
pub struct Address {
    /// A host name or IP address, without brackets. An IPv6 zone follows a plain `%`.
    host: String,
    port: u16,
    uses_tls: Option<bool>,
}

impl Address {
    /// Returns the host, without IPv6 brackets.
    pub fn host(&self) -> &str {
        &self.host
    }

    /// Returns the host as a certificate names it, which is without an IPv6 zone.
    pub fn server_name(&self) -> &str {
        without_zone(&self.host)
    }

    /// Returns the port.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Returns `Some(true)` for `https://`, `Some(false)` for `http://`, and `None` if the address
    /// was written without a scheme.
    pub fn uses_tls(&self) -> Option<bool> {
        self.uses_tls
    }

    /// Returns the address with `http://`, unless it has a scheme.
    #[must_use]
    pub fn or_plaintext(mut self) -> Address {
        self.uses_tls.get_or_insert(false);
        self
    }

    fn key(&self) -> (&str, u16) {
        (&self.host, self.port)
    }

    /// Returns the URI for tonic. Its scheme is always `http`, because the dialer adds TLS.
    pub fn uri(&self) -> String {
        let uri = format!("http://{self}");
        // The dialer parses the address again, and would take the start of this zone for an escape.
        if self.host.contains("%25") {
            return uri;
        }
        uri.replacen("%25", "%", 1)
    }

    /// Returns whether the host is `localhost` or a loopback address.
    pub fn is_loopback(&self) -> bool {
        self.host == "localhost" || self.host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
    }

    /// Returns whether the host is a wildcard address such as `0.0.0.0`.
    pub fn is_unspecified(&self) -> bool {
        IpAddr::from_str(&self.host).is_ok_and(|ip| ip.is_unspecified())
    }

    /// Parses a comma-separated list, ignoring whitespace and empty items.
    pub fn parse_list(text: &str) -> Result<Vec<Address>, Error> {
        text.split(',')
            .map(str::trim)
            .filter(|part| !part.is_empty())
            .map(str::parse)
            .collect()
    }
}

impl From<SocketAddr> for Address {
    fn from(socket: SocketAddr) -> Address {
        let host = match socket {
            SocketAddr::V6(v6) if v6.scope_id() != 0 => format!("{}%{}", v6.ip(), v6.scope_id()),
            _ => socket.ip().to_string(),
        };
        Address {
            host,
            port: socket.port(),
            uses_tls: None,
        }
    }
}

impl PartialEq for Address {
    fn eq(&self, other: &Address) -> bool {
        self.key() == other.key()
    }
}

impl Eq for Address {}

impl PartialOrd for Address {
    fn partial_cmp(&self, other: &Address) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Address {
    fn cmp(&self, other: &Address) -> Ordering {
        self.key().cmp(&other.key())
    }
}

impl Hash for Address {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.key().hash(state);
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host.replace('%', "%25"), self.port)
        } else {
            write!(f, "{}:{}", self.host, self.port)
        }
    }
}

impl FromStr for Address {
    type Err = Error;

    fn from_str(text: &str) -> Result<Address, Error> {
        if let Some((_login, host)) = text.rsplit_once('@') {
            return Err(Error::InvalidAddress {
                text: format!("...@{host}"),
                why: "an address cannot have a user name or password",
            });
        }
        let invalid = |reason| Error::InvalidAddress {
            text: text.to_owned(),
            why: reason,
        };
        let (bare, uses_tls) = match text.split_once("://") {
            None => (text, None),
            Some(("http", bare)) => (bare, Some(false)),
            Some(("https", bare)) => (bare, Some(true)),
            Some(_) => return Err(invalid("the scheme must be http or https")),
        };
        let bare = bare.trim_end_matches('/');
        let (host, port) = if let Some(rest) = bare.strip_prefix('[') {
            let (host, rest) = rest.split_once(']').ok_or_else(|| invalid("missing `]`"))?;
            without_zone(host)
                .parse::<Ipv6Addr>()
                .map_err(|_| invalid("expected an IPv6 address between the brackets"))?;
            match rest.strip_prefix(':') {
                None if !rest.is_empty() => return Err(invalid("expected `:port` after `]`")),
                port => (host, port),
            }
        } else if bare.parse::<Ipv6Addr>().is_ok() {
            (bare, None)
        } else {
            match bare.rsplit_once(':') {
                Some((host, port)) => (host, Some(port)),
                None => (bare, None),
            }
        };
        let Ok(port @ 1..) = port.map_or(Ok(CLIENT_PORT), str::parse) else {
            return Err(invalid("the port must be a number from 1 to 65535"));
        };
        let is_host_char = |c: char| c.is_ascii_alphanumeric() || "-._".contains(c);
        if host.is_empty() {
            return Err(invalid("the host is missing"));
        }
        // A URL escapes the `%` before an IPv6 zone (RFC 6874).
        let host = host.replacen("%25", "%", 1);
        let name = match host.split_once('%') {
            Some((_, zone)) if bare.starts_with('[') && !zone.is_empty() => zone,
            _ => &host,
        };
        if host.parse::<IpAddr>().is_err() && !name.chars().all(is_host_char) {
            return Err(invalid(
                "the host may contain only letters, digits, `-`, `.` and `_`",
            ));
        }
        Ok(Address {
            host,
            port,
            uses_tls,
        })
    }
}

fn without_zone(host: &str) -> &str {
    host.split('%').next().unwrap_or(host)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zone_survives_the_uri() {
        for zone in [7, 25, 253] {
            let socket: SocketAddr = format!("[fe80::1%{zone}]:9").parse().unwrap();
            let address = Address::from(socket);
            assert_eq!(address.uri().parse::<Address>().unwrap(), address);
        }
    }

    #[test]
    fn parses_valid_addresses() {
        for (text, expected) in [
            ("127.0.0.1:2379", "127.0.0.1:2379"),
            ("127.0.0.1", "127.0.0.1:2379"),
            ("node-1.example:70", "node-1.example:70"),
            ("http://localhost:2379/", "localhost:2379"),
            ("https://localhost:70", "localhost:70"),
            ("::1", "[::1]:2379"),
            ("[::1]", "[::1]:2379"),
            ("[fe80::1%25eth0]:9", "[fe80::1%25eth0]:9"),
            ("[2001:db8::7]:99", "[2001:db8::7]:99"),
        ] {
            let address: Address = text.parse().unwrap();
            assert_eq!(address.to_string(), expected, "{text}");
        }
    }

    #[test]
    fn rejects_invalid_addresses() {
        for text in [
            "",
            ":2379",
            "host:",
            "host:0",
            "host:65536",
            "host:x",
            "[::1",
            "[::1]2379",
            "[x]:1",
            "ftp://host:1",
            "https://",
            "http://https://host:1",
            "a b:1",
            "a/b:1",
            "host:+1x",
            "a:1:2",
        ] {
            assert!(text.parse::<Address>().is_err(), "{text}");
        }
    }

    #[test]
    fn parses_comma_separated_list() {
        let list = Address::parse_list(" a:1, b:2,,c ").unwrap();
        let texts: Vec<String> = list.iter().map(Address::to_string).collect();
        assert_eq!(texts, ["a:1", "b:2", "c:2379"]);
    }
}
