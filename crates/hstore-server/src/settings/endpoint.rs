//! Parses and formats network addresses.

use std::fmt;

/// A host with an optional port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Endpoint {
    /// A name or an IP address, IPv6 without brackets.
    pub(crate) host: String,
    pub(crate) port: Option<u16>,
}

impl Endpoint {
    /// Parses `host`, `host:port`, `:port`, `[::1]:port` or a bare IPv6 address.
    pub(crate) fn parse(text: &str) -> Option<Endpoint> {
        let text = text.trim();
        if text.is_empty() || text.contains(char::is_whitespace) || text.contains("://") {
            return None;
        }
        if text.parse::<std::net::Ipv6Addr>().is_ok() {
            return Some(Endpoint {
                host: text.to_owned(),
                port: None,
            });
        }
        let (host, port) = if let Some(rest) = text.strip_prefix('[') {
            let (host, rest) = rest.split_once(']')?;
            // As in a URL, a zone follows an escaped `%`.
            host.split("%25")
                .next()?
                .parse::<std::net::Ipv6Addr>()
                .ok()?;
            match rest {
                "" => (host, None),
                rest => (host, Some(rest.strip_prefix(':')?)),
            }
        } else {
            match text.rsplit_once(':') {
                None => (text, None),
                Some((host, port)) => (host, Some(port)),
            }
        };
        if host.contains(['/', ':']) && !text.starts_with('[') {
            return None;
        }
        let host = if host.is_empty() { "127.0.0.1" } else { host };
        let port = match port {
            None => None,
            Some(port) => Some(port.parse::<u16>().ok()?),
        };
        Some(Endpoint {
            host: host.to_owned(),
            port,
        })
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.port, self.host.contains(':')) {
            (None, _) => f.write_str(&self.host),
            (Some(port), true) => write!(f, "[{}]:{port}", self.host),
            (Some(port), false) => write!(f, "{}:{port}", self.host),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_common_endpoint_forms() {
        for (text, formatted) in [
            ("127.0.0.1:2379", "127.0.0.1:2379"),
            (":2379", "127.0.0.1:2379"),
            ("localhost", "localhost"),
            ("::1", "::1"),
            ("[::1]:0", "[::1]:0"),
        ] {
            let endpoint = Endpoint::parse(text).expect(text);
            assert_eq!(endpoint.to_string(), formatted);
        }
        for text in [
            "",
            "http://a:1",
            "a:b",
            "a:70000",
            "[::1",
            "[x]:1",
            "a b:1",
            "a/b:1",
        ] {
            assert_eq!(Endpoint::parse(text), None, "{text}");
        }
    }
}
