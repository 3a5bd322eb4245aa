//! Login tokens as JSON Web Tokens with etcd's claims, which other programs can issue and verify.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use hstore_core::error::ErrorCode;
use hstore_core::id::AuthRevision;
use hstore_tls::JwtKey;
use serde::Deserialize;
use serde_json::json;
use tonic::Status;

use super::token::Claims;
use crate::errors::with_remedy;

/// The largest exact JSON number. Far larger revisions would stand for other kinds of `Proof`.
const REVISION_MAX: u64 = 1 << 53;

/// The claims of a token. As in etcd, a number may have a fraction, and may not be null.
#[derive(Deserialize)]
pub(super) struct Payload {
    pub(super) username: String,
    revision: f64,
    #[serde(default = "never")]
    exp: f64,
    #[serde(default)]
    nbf: f64,
    #[serde(default)]
    iat: f64,
}

fn never() -> f64 {
    f64::INFINITY
}

impl Payload {
    /// Returns the claims of a token that `key` has signed.
    pub(super) fn verify(token: &str, key: &JwtKey) -> Option<Payload> {
        let (message, signature) = token.rsplit_once('.')?;
        let signature = URL_SAFE_NO_PAD.decode(signature).ok()?;
        let is_valid = key.verify(message.as_bytes(), &signature);
        is_valid.then_some(token).and_then(Payload::unverified)
    }

    /// Returns claims that may be forged.
    pub(super) fn unverified(token: &str) -> Option<Payload> {
        serde_json::from_slice(&URL_SAFE_NO_PAD.decode(token.split('.').nth(1)?).ok()?).ok()
    }

    pub(super) fn revision(&self) -> AuthRevision {
        AuthRevision((self.revision as u64).min(REVISION_MAX))
    }

    pub(super) fn is_valid_at(&self, now_s: u64) -> bool {
        (self.nbf.max(self.iat) as u64..self.exp as u64).contains(&now_s)
    }
}

/// Signs on a blocking thread, because RSA takes milliseconds.
pub(crate) async fn issue(claims: &Claims, key: Arc<JwtKey>) -> Result<String, Status> {
    let header = json!({"alg": key.algorithm(), "typ": "JWT"});
    // The expiry is rounded up, so that a token with a lifetime of one second is usable.
    let name = &*claims.name;
    let revision = claims.revision.0;
    let expires_s = claims.expires_s + 1;
    let payload = json!({"exp": expires_s, "revision": revision, "username": name});
    let parts = [header, payload].map(|part| URL_SAFE_NO_PAD.encode(part.to_string()));
    let signed = tokio::task::spawn_blocking(move || {
        let message = parts.join(".");
        let signature = URL_SAFE_NO_PAD.encode(key.sign(message.as_bytes())?);
        Some(format!("{message}.{signature}"))
    });
    signed.await.ok().flatten().ok_or_else(|| {
        let detail =
            "this node has only the public key. Get a token from the holder of the private key";
        with_remedy(
            ErrorCode::Unsupported,
            "hstore: the node cannot sign tokens",
            detail,
        )
    })
}
