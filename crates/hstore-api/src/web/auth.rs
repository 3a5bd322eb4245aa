//! HTTP authentication with a bearer token or per-request Basic credentials.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hstore_node::Node;
use hstore_proto::etcdserverpb::AuthenticateRequest;
use hyper::header::{self, HeaderMap, HeaderValue};
use tokio::time::Instant;
use zeroize::Zeroizing;

use super::problem::Problem;
use super::service::{AUTHENTICATE, HeldPermit, LocalService};
use crate::dispatch::Dispatcher;

/// How long a request with a password waits for the node to catch up after a crash.
const RECOVERY_WAIT: Duration = Duration::from_secs(3);

/// Returns `headers` with `Authorization` reduced to a bare token.
///
/// Basic credentials are exchanged for a token through the `Authenticate` RPC, so each such request
/// incurs its hashing cost and login throttling.
pub(super) async fn resolve_credentials(
    dispatcher: &Dispatcher,
    node: &Node,
    headers: &HeaderMap,
    peer: Option<SocketAddr>,
) -> Result<HeaderMap, Problem> {
    let mut resolved = headers.clone();
    let authorization = headers.get(header::AUTHORIZATION);
    if let Some(token) = authorization.and_then(bearer) {
        resolved.insert(header::AUTHORIZATION, token);
        return Ok(resolved);
    }
    let Some(credentials) = authorization.and_then(basic) else {
        return Ok(resolved);
    };
    resolved.remove(header::AUTHORIZATION);
    // Otherwise the credentials would be dropped because a crash undid `auth enable`.
    let recovered = node.auth_recovered(Instant::now() + RECOVERY_WAIT).await;
    recovered.map_err(|error| Problem::new(error.code(), error))?;
    if !node.auth().is_enabled() {
        return Ok(resolved);
    }
    let credentials = credentials?;
    let Some((name, password)) = credentials.split_once(':') else {
        return Err(malformed());
    };
    let service = LocalService {
        dispatcher: dispatcher.clone(),
        calls: &[AUTHENTICATE.path],
        headers: HeaderMap::new(),
        has_called: Arc::default(),
        held: HeldPermit::default(),
        peer,
    };
    let request = AuthenticateRequest {
        name: name.to_owned(),
        password: password.to_owned(),
    };
    let response = service.call(&AUTHENTICATE, &request).await?;
    let token = HeaderValue::from_str(&response.token).map_err(|_invalid| malformed())?;
    resolved.insert(header::AUTHORIZATION, token);
    Ok(resolved)
}

/// Extracts a `Bearer` token. Scheme names are case-insensitive.
fn bearer(value: &HeaderValue) -> Option<HeaderValue> {
    let (scheme, token) = value.to_str().ok()?.split_once(' ')?;
    let is_token = scheme.eq_ignore_ascii_case("bearer");
    HeaderValue::from_str(token.trim())
        .ok()
        .filter(|_| is_token)
}

/// Decodes `Basic` credentials to `name:password`.
fn basic(value: &HeaderValue) -> Option<Result<Zeroizing<String>, Problem>> {
    let (scheme, credentials) = value.to_str().ok()?.split_once(' ')?;
    if !scheme.eq_ignore_ascii_case("basic") {
        return None;
    }
    let decoded = STANDARD.decode(credentials.trim());
    let text = decoded.ok().and_then(|bytes| String::from_utf8(bytes).ok());
    Some(text.map(Zeroizing::new).ok_or_else(malformed))
}

fn malformed() -> Problem {
    let message = "Basic credentials must be name:password in base64";
    Problem::invalid(message)
}
