//! Protects against DNS rebinding and cross-site request forgery (CSRF).
//!
//! A malicious site can point its own host name at a node, and can send requests to any address
//! without reading the responses. Checking `Host`, which a script cannot set, stops the former.
//! Checking `Origin` and `Sec-Fetch-Site` stops the latter. Non-browser clients send neither of
//! these two headers and pass the origin check.
//!
//! gRPC needs no check: browsers can send it only over TLS, where the certificate must match the name.

use std::net::IpAddr;
use std::sync::Once;

use hstore_core::error::ErrorCode;
use hstore_tls::Caller;
use hyper::header::{self, HeaderMap};
use hyper::http::uri::Authority;
use hyper::{Method, Request, Version};

use super::cors::AllowedOrigin;
use super::problem::Problem;

/// The host name allowlist.
#[derive(Debug)]
pub struct HostGuard {
    /// Lowercase host names.
    names: Vec<String>,
    /// Only the first rejection is logged, since any web page can cause more.
    warning: Once,
}

impl HostGuard {
    /// Allows the host of the `advertised` address (`host:port`) and `allowed_hosts`, in which `*`
    /// stands for any name.
    pub fn new(advertised: &str, allowed_hosts: &[String]) -> HostGuard {
        let names =
            std::iter::once(host_of(advertised)).chain(allowed_hosts.iter().map(String::as_str));
        HostGuard {
            names: names.map(str::to_ascii_lowercase).collect(),
            warning: Once::new(),
        }
    }

    /// Rejects requests for unknown host names. IP addresses are always allowed, because DNS
    /// rebinding requires a name.
    pub fn check_host<B>(&self, request: &Request<B>) -> Result<(), Problem> {
        let in_uri = request.uri().authority().map(Authority::as_str);
        let in_headers = request.headers().get_all(header::HOST).iter();
        let in_headers = in_headers.map(|value| value.to_str().unwrap_or_default());
        let mut hosts = in_headers.chain(in_uri).map(host_of);
        if let Some(host) = hosts.find(|host| !self.is_allowed(host)) {
            let message =
                format!("host name {host:?} is not allowed; list it in the node's --allowed-hosts");
            let warn = || tracing::warn!("rejected an HTTP request: {message}");
            self.warning.call_once(warn);
            return Err(Problem::new(ErrorCode::UnknownHost, message));
        }
        check_single_host(request)
    }

    fn is_allowed(&self, host: &str) -> bool {
        let host = host.strip_suffix('.').unwrap_or(host).to_ascii_lowercase();
        let address = host
            .strip_prefix('[')
            .and_then(|inner| inner.strip_suffix(']'))
            .unwrap_or(&host);
        address.parse::<IpAddr>().is_ok()
            || host == "localhost"
            || host.ends_with(".localhost")
            || (!host.is_empty() && self.names.iter().any(|name| *name == host || name == "*"))
    }
}

/// Rejects a request that names no host, or has several `Host` headers.
pub(super) fn check_single_host<B>(request: &Request<B>) -> Result<(), Problem> {
    let count = request.headers().get_all(header::HOST).iter().count();
    let has_host = count > 0 || request.uri().authority().is_some();
    // `Host` is optional in HTTP/1.0, which no browser uses.
    if count > 1 || !has_host && request.version() > Version::HTTP_10 {
        let message = "the request must have exactly one Host header";
        return Err(Problem::invalid(message));
    }
    Ok(())
}

/// Rejects cross-origin and speculative browser requests.
pub fn check_origin<B>(request: &Request<B>) -> Result<(), Problem> {
    let headers = request.headers();
    let cross_site = match headers.get(FETCH_SITE) {
        Some(site) => site != "same-origin" && site != "none",
        None => false,
    };
    let target = headers
        .get(header::HOST)
        .and_then(|host| host.to_str().ok())
        .or_else(|| request.uri().authority().map(Authority::as_str));
    if PREFETCH.iter().any(|name| headers.contains_key(*name)) {
        let message = "prefetch requests may not have side effects";
        return Err(Problem::new(ErrorCode::CrossOrigin, message));
    }
    let is_tls = request.extensions().get().is_some_and(Caller::is_tls);
    let is_allowed = request.extensions().get::<AllowedOrigin>().is_some();
    if !is_allowed && (cross_site || !is_same_origin(headers, target, is_tls)) {
        let message =
            "cross-origin requests may not have side effects; a proxy must pass on the Host header";
        return Err(Problem::new(ErrorCode::CrossOrigin, message));
    }
    // Browsers omit `Sec-Fetch-Site` on plain HTTP to remote hosts, so this `GET` could come from
    // an image on any site. Other methods and WebSocket handshakes carry `Origin`.
    let is_verified = headers.contains_key(FETCH_SITE) || headers.contains_key(header::ORIGIN);
    if *request.method() == Method::GET && !is_verified && is_browser(headers) {
        let message = "cannot verify the origin of a browser GET request without Sec-Fetch-Site";
        return Err(Problem::new(ErrorCode::CrossOrigin, message));
    }
    Ok(())
}

const FETCH_SITE: &str = "sec-fetch-site";

/// Headers that mark speculative requests, such as a prefetch while the user types a URL.
const PREFETCH: [&str; 3] = ["sec-purpose", "purpose", "x-moz"];

/// Detects browsers by their common `User-Agent` prefix, which another site cannot override.
fn is_browser(headers: &HeaderMap) -> bool {
    let name = headers.get(header::USER_AGENT);
    name.is_some_and(|name| name.as_bytes().starts_with(b"Mozilla/"))
}

fn is_same_origin(headers: &HeaderMap, target: Option<&str>, is_tls: bool) -> bool {
    let Some(origin) = headers.get(header::ORIGIN) else {
        return true;
    };
    let origin = origin.to_str().unwrap_or_default();
    let Some((scheme, host)) = origin.split_once("://") else {
        return false;
    };
    // Anyone on the network can forge an `http` page, whose requests would carry the browser's
    // client certificate. The reverse is legitimate: a proxy may terminate TLS.
    if is_tls && scheme != "https" {
        return false;
    }
    // A proxy may have replaced `Host`, but the browser has compared the origins itself.
    headers
        .get(FETCH_SITE)
        .is_some_and(|site| site == "same-origin")
        || target.is_some_and(|target| target.eq_ignore_ascii_case(host))
}

/// Returns the host part of `host:port`.
fn host_of(address: &str) -> &str {
    match address.rsplit_once(':') {
        // A colon before the closing bracket belongs to an IPv6 address.
        Some((host, port)) if !port.contains(']') => host,
        _ => address,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(headers: &[(&str, &str)]) -> Request<()> {
        let mut request = Request::builder().uri("/");
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        request.body(()).unwrap()
    }

    #[test]
    fn ip_addresses_localhost_and_configured_names_are_allowed() {
        let allowed_hosts = ["Lb.example".to_owned(), "db".to_owned()];
        let guard = HostGuard::new("Db1.example:2379", &allowed_hosts);
        for (host, allowed) in [
            ("127.0.0.1:2379", true),
            ("127.0.0.1", true),
            ("[::1]:2379", true),
            ("[::1]", true),
            ("192.0.2.7:80", true),
            ("localhost:2379", true),
            ("LOCALHOST", true),
            ("localhost.", true),
            ("a.localhost:1", true),
            ("db1.example:2379", true),
            ("DB1.example", true),
            ("db1.example.:2379", true),
            ("lb.example:443", true),
            ("DB", true),
            ("lb", false),
            ("a.lb.example", false),
            ("evil.example:2379", false),
            ("db1.example.evil.example", false),
            ("127.0.0.1.evil.example:2379", false),
            ("notlocalhost", false),
            (":2379", false),
            ("", false),
            ("db1.example:2379:2379", false),
            ("a@db1.example", false),
        ] {
            let result = guard.check_host(&request(&[("host", host)]));
            assert_eq!(result.is_ok(), allowed, "{host}");
        }
    }

    #[test]
    fn exactly_one_host_header_is_required() {
        let guard = HostGuard::new("127.0.0.1:2379", &[]);
        let twice = request(&[("host", "localhost"), ("host", "localhost")]);
        let result = guard.check_host(&twice).unwrap_err();
        assert_eq!(result.code, ErrorCode::InvalidArgument);
        let result = guard.check_host(&request(&[])).unwrap_err();
        assert_eq!(result.code, ErrorCode::InvalidArgument);
        let mut old = request(&[]);
        *old.version_mut() = Version::HTTP_10;
        assert!(guard.check_host(&old).is_ok());
        let mut absolute = request(&[("host", "localhost")]);
        *absolute.uri_mut() = "http://evil.example/".parse().unwrap();
        let result = guard.check_host(&absolute).unwrap_err();
        assert_eq!(result.code, ErrorCode::UnknownHost);
    }

    #[test]
    fn cross_origin_and_prefetch_requests_are_rejected() {
        let host = ("host", "127.0.0.1:2379");
        for (headers, allowed) in [
            (vec![host], true),
            (vec![host, ("origin", "http://127.0.0.1:2379")], true),
            (vec![host, ("sec-fetch-site", "same-origin")], true),
            (vec![host, ("sec-fetch-site", "none")], true),
            (vec![host, ("origin", "http://127.0.0.1:8080")], false),
            (vec![host, ("origin", "http://evil.example")], false),
            (vec![host, ("origin", "null")], false),
            (vec![host, ("sec-fetch-site", "cross-site")], false),
            (vec![host, ("sec-fetch-site", "same-site")], false),
            (
                vec![
                    host,
                    ("sec-fetch-site", "none"),
                    ("sec-purpose", "prefetch;prerender"),
                ],
                false,
            ),
            (vec![host, ("purpose", "prefetch")], false),
        ] {
            assert_eq!(
                check_origin(&request(&headers)).is_ok(),
                allowed,
                "{headers:?}"
            );
        }
    }

    #[test]
    fn browser_get_requires_fetch_metadata() {
        let browser = ("user-agent", "Mozilla/5.0 (X11; Linux x86_64)");
        let host = ("host", "10.0.0.5");
        let origin = ("origin", "http://10.0.0.5");
        for (method, headers, allowed) in [
            (Method::GET, vec![browser], false),
            (Method::GET, vec![browser, ("sec-fetch-site", "none")], true),
            (
                Method::GET,
                vec![browser, ("sec-fetch-site", "same-origin")],
                true,
            ),
            (Method::GET, vec![("user-agent", "curl/8.5.0")], true),
            (Method::GET, vec![], true),
            (Method::DELETE, vec![browser, host, origin], true),
        ] {
            let mut request = request(&headers);
            *request.method_mut() = method;
            assert_eq!(check_origin(&request).is_ok(), allowed, "{request:?}");
        }
    }
}
