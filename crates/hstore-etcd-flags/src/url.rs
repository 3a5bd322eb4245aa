//! Parses the URLs in etcd's flags.

use std::fmt;
use std::net::IpAddr;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Url {
    pub(crate) is_tls: bool,
    pub(crate) is_unix: bool,
    /// `HOST:PORT`, with an IPv6 address in brackets, or the path of a Unix socket.
    pub(crate) address: String,
}

impl Url {
    /// Parses the URL of a Unix socket. As in etcd, `unix://a:1` is the relative path `a:1`.
    pub(crate) fn parse_unix(text: &str) -> Option<Url> {
        let (scheme, rest) = text.split_once(':')?;
        let path = rest.strip_prefix("//").unwrap_or(rest);
        (["unix", "unixs"].contains(&scheme) && !path.is_empty()).then(|| Url {
            is_tls: scheme == "unixs",
            is_unix: true,
            address: path.to_owned(),
        })
    }

    /// Parses an `http` or `https` URL.
    pub(crate) fn parse(text: &str) -> Option<Url> {
        let (scheme, address) = text.split_once("://")?;
        let is_tls = match scheme.to_lowercase().as_str() {
            "http" => false,
            "https" => true,
            _ => return None,
        };
        let (host, port) = address.rsplit_once(':')?;
        let port: u16 = port.parse().ok()?;
        let is_name = !host.contains(['/', ':', '@', '?', '[', ' ']);
        // To Go, an empty host means all interfaces.
        let host = if host.is_empty() { "0.0.0.0" } else { host };
        let address = format!("{host}:{port}");
        let url = Url {
            is_tls,
            is_unix: false,
            address,
        };
        (is_name || url.ip().is_some()).then_some(url)
    }

    pub(crate) fn ip(&self) -> Option<IpAddr> {
        let (host, _port) = self.address.rsplit_once(':')?;
        match host.strip_prefix('[') {
            // A zone may follow the address (RFC 6874).
            Some(rest) => rest
                .strip_suffix(']')?
                .split('%')
                .next()?
                .parse()
                .ok()
                .map(IpAddr::V6),
            None => host.parse().ok().map(IpAddr::V4),
        }
    }

    /// Returns whether the URL leads every host to itself.
    pub(crate) fn is_local(&self) -> bool {
        self.address.starts_with("localhost:")
            || self
                .ip()
                .is_some_and(|ip| ip.is_loopback() || ip.is_unspecified())
    }

    /// Returns whether the addresses differ no matter what their host names resolve to.
    pub(crate) fn differs_from(&self, other: &Url) -> bool {
        self.address.rsplit(':').next() != other.address.rsplit(':').next()
            || self.ip().zip(other.ip()).is_some_and(|(a, b)| a != b)
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = if self.is_unix { "unix" } else { "http" };
        let secure = if self.is_tls { "s" } else { "" };
        write!(f, "{scheme}{secure}://{}", self.address)
    }
}
