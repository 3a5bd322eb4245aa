//! Redirects a browser that uses `http://` on a port that requires TLS.
//!
//! Invariants:
//! - Only the scheme changes, and the host is one that the node serves.
//! - A request with credentials or side effects fails instead. A redirect would hide from a
//!   misconfigured program that it sends them in clear text.

use hyper::header::{self, HeaderValue};
use hyper::http::uri::Authority;
use hyper::{Request, Response, StatusCode};
use tonic::body::Body;

use super::accept::negotiate;
use super::browser_guard::HostGuard;
use super::response::{JSON, empty_response};
use super::route::Route;
use crate::pipeline::identify::identity::has_token;

const HTML: &str = "text/html";

/// Returns the redirect for a plaintext request, if it qualifies.
pub(super) fn to_https<B>(
    guard: &HostGuard,
    route: &Route,
    request: &Request<B>,
) -> Option<Response<Body>> {
    let headers = request.headers();
    if route.has_effects || has_token(headers) || negotiate(headers, &[JSON, HTML]).ok()? != HTML {
        return None;
    }
    guard.check_host(request).ok()?;
    let authority: Authority = headers.get(header::HOST)?.to_str().ok()?.parse().ok()?;
    // In `a:1@b`, the guard has checked `a`, but the host is `b`.
    if authority.as_str().contains('@') {
        return None;
    }
    let host = authority.host();
    let port = authority.port_u16().unwrap_or(80);
    let target = format!("https://{host}:{port}{}", request.uri().path_and_query()?);
    // Browsers remember a permanent redirect, but a later node on this port may not use TLS.
    let mut response = empty_response(StatusCode::TEMPORARY_REDIRECT);
    response
        .headers_mut()
        .insert(header::LOCATION, HeaderValue::try_from(target).ok()?);
    Some(response)
}

#[cfg(test)]
mod tests {
    use hstore_tls::TlsMode;

    use crate::testing::*;

    #[tokio::test]
    async fn only_safe_browser_requests_are_redirected() {
        let secure = secure_world(TlsMode::Required).await;
        let page = "accept: text/html,*/*;q=0.8";
        let signed = "accept: text/html\r\nauthorization: Basic YTpi";
        for (method, path, host, header, location) in [
            ("GET", "/", "localhost:7", page, "https://localhost:7/"),
            (
                "HEAD",
                "/keys?a=%2f",
                "[::1]",
                page,
                "https://[::1]:80/keys?a=%2f",
            ),
            ("GET", "/", "localhost:7", "accept: */*", ""),
            ("GET", "/", "localhost:7", signed, ""),
            ("GET", "/delete/k", "localhost:7", page, ""),
            ("PUT", "/write/k", "localhost:7", page, ""),
            ("GET", "/health", "other.example", page, ""),
            ("GET", "/", "localhost:7@other.example", page, ""),
        ] {
            let headers = [&format!("host: {host}"), header];
            let reply = send(secure.world.address, method, path, &headers, b"").await;
            let status = if location.is_empty() { 400 } else { 307 };
            assert_eq!(
                (reply.status, reply.header("location")),
                (status, location),
                "{path} {headers:?}"
            );
        }
    }
}
