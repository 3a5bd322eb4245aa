//! The trust document: the cluster's CA, its TLS mode and its join tokens. It is replicated through
//! the log, and every method that changes it can be repeated.
//!
//! Invariants:
//! - The mode never decreases.
//! - During a rotation, every new certificate verifies under the previous CA as well as the current
//!   one. Nodes and clients can therefore switch in any order.
//! - Only the hash of a token's secret is stored.

use std::time::Duration;

use bytes::Bytes;
use hstore_proto::hstore::v1::{TlsMode, TokenInfo};
use serde::{Deserialize, Serialize};

use crate::authority::{Authority, CA_LIFETIME, Issued, parse_certificates};
use crate::certificate::{Fields, hex, now_s, random, sha256};
use crate::error::TrustError;
use crate::token::JoinToken;

const FORMAT: u32 = 1;

/// The maximum number of stored tokens. At the limit expired ones are dropped, and if there are
/// none, a new token is refused.
const TOKENS_MAX: usize = 100;

const TOKEN_LIFETIME_MAX: Duration = Duration::from_hours(30 * 24);

/// The CA, the TLS mode and the join tokens of a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trust {
    format: u32,
    /// A random number that identifies the document across CA rotations.
    id: u32,
    /// A [`TlsMode`].
    mode: i32,
    authority: Authority,
    rotation: Option<Rotation>,
    tokens: Vec<StoredToken>,
}

/// The previous CA. Its key is not needed again, and is dropped.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Rotation {
    previous: String,
    /// The current CA's certificate, signed by the previous one.
    cross_signed: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct StoredToken {
    hash: String,
    expires_s: i64,
    /// Whether the token pins the previous CA.
    is_superseded: bool,
}

impl Trust {
    /// Creates a document with a new CA.
    pub fn new(mode: TlsMode) -> Result<Trust, TrustError> {
        Ok(Trust {
            format: FORMAT,
            id: u32::from_le_bytes(random()),
            mode: mode.into(),
            authority: Authority::generate()?,
            rotation: None,
            tokens: Vec::new(),
        })
    }

    /// Encodes the document, including the private key of the CA.
    pub fn encode(&self) -> Bytes {
        let encoded = serde_json::to_vec(self);
        encoded.expect("the document has only string keys").into()
    }

    /// Decodes a document.
    pub fn decode(bytes: &[u8]) -> Result<Trust, TrustError> {
        #[derive(Deserialize)]
        struct Header {
            format: u32,
        }
        let damaged = |_invalid| TrustError::Damaged;
        match serde_json::from_slice(bytes).map_err(damaged)? {
            Header { format: FORMAT } => serde_json::from_slice(bytes).map_err(damaged),
            Header { format } => Err(TrustError::TooNew(format)),
        }
    }

    /// Returns how far TLS is enforced. An invalid value counts as the strictest.
    pub fn mode(&self) -> TlsMode {
        TlsMode::try_from(self.mode).unwrap_or(TlsMode::Required)
    }

    /// Raises the mode by one level. The current or a lower mode changes nothing.
    pub fn raise_mode(&mut self, mode: TlsMode) -> Result<(), TrustError> {
        if i32::from(mode) > self.mode + 1 {
            return Err(TrustError::ModeSkipped);
        }
        self.mode = self.mode.max(mode.into());
        Ok(())
    }

    /// Returns whether the previous CA is still trusted.
    pub fn is_rotating(&self) -> bool {
        self.rotation.is_some()
    }

    /// Switches to a new CA, unless a rotation is in progress.
    pub fn begin_rotation(&mut self) -> Result<(), TrustError> {
        if self.is_rotating() {
            return Ok(());
        }
        let next = Authority::generate()?;
        self.rotation = Some(Rotation {
            cross_signed: self.authority.cross_sign(&next)?,
            previous: std::mem::replace(&mut self.authority, next).certificate,
        });
        for token in &mut self.tokens {
            token.is_superseded = true;
        }
        Ok(())
    }

    /// Stops trusting the previous CA, and revokes the tokens that pin it.
    pub fn finish_rotation(&mut self) {
        self.rotation = None;
        self.tokens.retain(|token| !token.is_superseded);
    }

    /// Returns the trusted CA certificates in PEM format, the current one first.
    pub fn ca_pem(&self) -> String {
        let previous = self.rotation.as_ref().map(|rotation| &*rotation.previous);
        [&self.authority.certificate, previous.unwrap_or_default()].concat()
    }

    /// Issues a client certificate for `user`.
    pub fn issue_client(&self, user: &str, lifetime: Duration) -> Result<Issued, TrustError> {
        check_lifetime(lifetime, CA_LIFETIME)?;
        let mut issued = self.authority.issue(user, Vec::new(), lifetime)?;
        let cross_signed = self.rotation.iter().map(|rotation| &*rotation.cross_signed);
        issued.certificate_pem.extend(cross_signed);
        Ok(issued)
    }

    /// Issues a node certificate. Its chain contains the key of each trusted CA, because a joining
    /// node knows only a hash of one.
    pub(crate) fn issue_node(
        &self,
        name: &str,
        hosts: Vec<String>,
        lifetime: Duration,
    ) -> Result<Issued, TrustError> {
        let mut issued = self.authority.issue(name, hosts, lifetime)?;
        match &self.rotation {
            None => issued.certificate_pem += &self.authority.certificate,
            Some(rotation) => {
                issued.certificate_pem += &rotation.cross_signed;
                issued.certificate_pem += &rotation.previous;
            }
        }
        Ok(issued)
    }

    /// Creates a token for joining through `hosts`.
    pub fn create_token(
        &mut self,
        lifetime: Duration,
        hosts: Vec<String>,
    ) -> Result<(JoinToken, TokenInfo), TrustError> {
        check_lifetime(lifetime, TOKEN_LIFETIME_MAX)?;
        let now_s = now_s();
        if self.tokens.len() >= TOKENS_MAX {
            self.tokens.retain(|token| token.expires_s > now_s);
        }
        if self.tokens.len() >= TOKENS_MAX {
            return Err(TrustError::TooManyTokens);
        }
        let certificates = parse_certificates(&self.authority.certificate)?;
        let ca = certificates.first().and_then(|der| Fields::parse(der));
        let token = JoinToken::generate(ca.ok_or(TrustError::Damaged)?.pin, self.id, hosts);
        let stored = StoredToken {
            hash: hex(&sha256(&token.secret())),
            expires_s: now_s + lifetime.as_secs() as i64,
            is_superseded: false,
        };
        let info = stored.info();
        self.tokens.push(stored);
        Ok((token, info))
    }

    /// Returns whether the token was created for this cluster, even if it is no longer valid. This
    /// detects mistakes, and authenticates nothing.
    pub fn issued(&self, token: &JoinToken) -> bool {
        token.issuer == self.id
    }

    /// Returns the tokens that have not expired.
    pub fn tokens(&self) -> Vec<TokenInfo> {
        let all = self.tokens.iter().map(StoredToken::info);
        all.filter(|token| token.expires_s > now_s()).collect()
    }

    /// Revokes the token with this ID.
    pub fn revoke_token(&mut self, id: &str) -> Result<(), TrustError> {
        let index = self.tokens.iter().position(|token| token.info().id == id);
        self.tokens.remove(index.ok_or(TrustError::NoSuchToken)?);
        Ok(())
    }

    /// Checks the secret that a joining node presents.
    pub fn check_token(&self, secret: &[u8]) -> Result<(), TrustError> {
        if secret.is_empty() {
            return Err(TrustError::TokenMissing);
        }
        // The time to compare hashes reveals nothing about a secret.
        let hash = hex(&sha256(secret));
        match self.tokens.iter().find(|token| token.hash == hash) {
            None => Err(TrustError::TokenUnknown),
            Some(token) if token.expires_s <= now_s() => Err(TrustError::TokenExpired),
            Some(_valid) => Ok(()),
        }
    }
}

impl StoredToken {
    fn info(&self) -> TokenInfo {
        TokenInfo {
            id: self.hash.chars().take(8).collect(),
            expires_s: self.expires_s,
        }
    }
}

fn check_lifetime(lifetime: Duration, max: Duration) -> Result<(), TrustError> {
    if (Duration::from_secs(1)..=max).contains(&lifetime) {
        return Ok(());
    }
    Err(TrustError::Lifetime {
        max_days: max.as_secs() / (24 * 60 * 60),
    })
}
