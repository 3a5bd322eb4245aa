//! The trust document: the cluster's CA, its TLS mode and its join tokens. It is replicated through
//! the log, and every method that changes it can be repeated.
//!
//! Invariants:
//! - The mode never decreases.
//! - During a rotation, every new certificate verifies under the previous CA as well as the current
//!   one. Nodes and clients can therefore switch in any order.
//! - Only the hash of a token's secret is stored.
//! - A token is valid only while its creator is an administrator.
//! - A field that an earlier release lacks is omitted while it has its default value.

use std::ops::Not;
use std::time::Duration;

use bytes::Bytes;
use hstore_core::auth::{
    Auth, CertificateOwner, Credential, ROOT_ROLE, ROOT_USER, User, id_from_random,
};
use hstore_proto::hstore::v1::{TlsMode, TokenInfo};
use rcgen::SubjectPublicKeyInfo;
use serde::{Deserialize, Serialize};

use crate::authority::{Authority, Certified, Issued};
use crate::certificate::{Fields, hex, now_s, random, sha256};
use crate::error::TrustError;
use crate::token::JoinToken;
use crate::validity::{self, CA_LIFETIME};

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
    /// Whether a removed member had the key of the current CA.
    #[serde(default, skip_serializing_if = "Not::not")]
    is_exposed: bool,
}

/// The previous CA. Its key is not needed again, and is dropped.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Rotation {
    previous: String,
    /// The current CA's certificate, signed by the previous one.
    cross_signed: String,
    /// Whether a removed member had the key of the previous CA.
    #[serde(default, skip_serializing_if = "Not::not")]
    is_exposed: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct StoredToken {
    hash: String,
    expires_s: i64,
    /// Whether the token pins the previous CA.
    is_superseded: bool,
    #[serde(default, skip_serializing_if = "Not::not")]
    is_single_use: bool,
    /// The hash of the nonce of the node that used a single-use token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    used_by: Option<String>,
    /// The name of a user.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    created_by: String,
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
            is_exposed: false,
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
            previous: std::mem::replace(&mut self.authority, next).usable_certificate(),
            is_exposed: std::mem::take(&mut self.is_exposed),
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

    /// Records that a member was removed, whose disk holds the key of the CA.
    pub fn record_removal(&mut self) {
        self.is_exposed = true;
    }

    /// Returns whether a removed member had the key of a CA that is still trusted.
    pub fn is_exposed(&self) -> bool {
        self.is_exposed
            || self
                .rotation
                .as_ref()
                .is_some_and(|previous| previous.is_exposed)
    }

    /// Returns a number that identifies the current CA.
    pub fn authority_id(&self) -> u64 {
        let digest = sha256(self.authority.certificate.as_bytes());
        u64::from_be_bytes(std::array::from_fn(|index| digest[index]))
    }

    /// Returns the trusted CA certificates in PEM format, the current one first.
    pub fn ca_pem(&self) -> String {
        let previous = self.rotation.as_ref().map(|rotation| &*rotation.previous);
        self.authority.usable_certificate() + previous.unwrap_or_default()
    }

    /// Returns whether [`Trust::ca_pem`] corrects the dates with which the CA was created.
    pub fn is_redated(&self) -> bool {
        self.authority.redate().is_some()
    }

    /// Issues a client certificate for `user` that is not listed, and so cannot be revoked alone.
    pub fn issue_client(&self, user: &str, lifetime: Duration) -> Result<Issued, TrustError> {
        check_lifetime(lifetime, CA_LIFETIME)?;
        // From cluster version 3 on, only a node's local administrator has such a certificate.
        let validity = validity::of_own_certificate(lifetime);
        let mut issued = self.authority.issue(user, Vec::new(), validity, None)?;
        issued.certificate_pem += self.intermediates();
        Ok(issued)
    }

    /// Issues a client certificate for `user` that is valid while the credential is listed.
    pub fn issue_credential(
        &self,
        user: &str,
        lifetime: Duration,
        is_renewable: bool,
    ) -> Result<(Issued, Credential), TrustError> {
        check_lifetime(lifetime, CA_LIFETIME)?;
        let id = id_from_random(random());
        let now_s = now_s().unsigned_abs();
        let credential = Credential {
            is_renewable,
            ..Credential::new(id, now_s, now_s + lifetime.as_secs(), self.authority_id())
        };
        let owner = if is_renewable {
            CertificateOwner::Renewable(id)
        } else {
            CertificateOwner::Credential(id)
        };
        let validity = validity::until(credential.expires);
        let mut issued = self
            .authority
            .issue(user, Vec::new(), validity, Some(owner))?;
        issued.certificate_pem += self.intermediates();
        Ok((issued, credential))
    }

    /// Issues a client certificate for `user` and a DER-encoded `SubjectPublicKeyInfo`. It is valid
    /// through the second `expires_s`, and only while `owner` exists.
    pub fn certify(
        &self,
        public_key: &[u8],
        user: &str,
        owner: CertificateOwner,
        expires_s: u64,
    ) -> Result<Certified, TrustError> {
        let key = SubjectPublicKeyInfo::from_der(public_key).or(Err(TrustError::PublicKey))?;
        let validity = validity::until(expires_s);
        let mut certified =
            self.authority
                .certify(&key, user, Vec::new(), validity, Some(owner))?;
        certified.certificate_pem += self.intermediates();
        Ok(certified)
    }

    /// Returns the certificate that leads from the current CA to the previous one, if there is one.
    fn intermediates(&self) -> &str {
        self.rotation.as_ref().map_or("", |it| &it.cross_signed)
    }

    /// Returns when the rotation in progress began, in seconds since the Unix epoch.
    pub fn rotating_since_s(&self) -> Option<u64> {
        // The cross-signed certificate dates from then, and has the lifetime of a CA.
        let expires_s = Fields::from_pem(self.intermediates())?
            .expires_s
            .unsigned_abs();
        Some(expires_s.saturating_sub(CA_LIFETIME.as_secs()))
    }

    /// Returns the DER-encoded subject of the current CA.
    pub fn authority_subject(&self) -> Vec<u8> {
        Fields::from_pem(&self.authority.certificate)
            .unwrap_or_default()
            .subject
    }

    /// Issues a node certificate. Its chain contains the key of each trusted CA, because a joining
    /// node knows only a hash of one.
    pub(crate) fn issue_node(
        &self,
        name: &str,
        hosts: Vec<String>,
        lifetime: Duration,
    ) -> Result<Issued, TrustError> {
        let mut issued =
            self.authority
                .issue(name, hosts, validity::of_own_certificate(lifetime), None)?;
        match &self.rotation {
            None => issued.certificate_pem += &self.authority.usable_certificate(),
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
            self.tokens
                .retain(|token| token.expires_s > now_s && token.used_by.is_none());
        }
        if self.tokens.len() >= TOKENS_MAX {
            return Err(TrustError::TooManyTokens);
        }
        let ca = Fields::from_pem(&self.authority.certificate);
        let token = JoinToken::generate(ca.ok_or(TrustError::Damaged)?.pin, self.id, hosts);
        let stored = StoredToken {
            hash: hex(&sha256(&token.secret())),
            expires_s: now_s + lifetime.as_secs() as i64,
            is_superseded: false,
            is_single_use: false,
            used_by: None,
            created_by: String::new(),
        };
        let info = stored.info();
        self.tokens.push(stored);
        Ok((token, info))
    }

    /// Like [`Trust::create_token`], for a token that admits only one node.
    pub fn create_single_use_token(
        &mut self,
        lifetime: Duration,
        hosts: Vec<String>,
    ) -> Result<(JoinToken, TokenInfo), TrustError> {
        let created = self.create_token(lifetime, hosts)?;
        if let Some(stored) = self.tokens.last_mut() {
            stored.is_single_use = true;
        }
        Ok(created)
    }

    /// Returns the ID under which the token with this secret is listed.
    pub fn token_id(secret: &[u8]) -> String {
        id_of(&hex(&sha256(secret)))
    }

    /// Uses up a single-use token. Returns `false` if a node with another `nonce` already has. An
    /// empty nonce matches no other.
    pub fn use_token(&mut self, secret: &[u8], nonce: &[u8]) -> bool {
        let hash = hex(&sha256(secret));
        let mut tokens = self.tokens.iter_mut();
        let Some(token) = tokens.find(|token| token.hash == hash && token.is_single_use) else {
            return true;
        };
        let user = hex(&if nonce.is_empty() {
            random()
        } else {
            sha256(nonce)
        });
        *token.used_by.get_or_insert_with(|| user.clone()) == user
    }

    /// Returns whether the token was created for this cluster, even if it is no longer valid. This
    /// detects mistakes, and authenticates nothing.
    pub fn issued(&self, token: &JoinToken) -> bool {
        token.issuer == self.id
    }

    /// Returns the tokens that have neither expired nor been used up.
    pub fn tokens(&self) -> Vec<TokenInfo> {
        let all = self
            .tokens
            .iter()
            .filter(|token| token.used_by.is_none())
            .map(StoredToken::info);
        all.filter(|token| token.expires_s > now_s()).collect()
    }

    /// Records the user who created the token with this ID.
    pub fn set_token_creator(&mut self, id: &str, user: &str) {
        if let Some(token) = self
            .tokens
            .iter_mut()
            .find(|token| id_of(&token.hash) == id)
        {
            user.clone_into(&mut token.created_by);
        }
    }

    /// Returns the user who created the token with this ID, or nothing if that is unknown.
    pub fn token_creator(&self, id: &str) -> &str {
        let token = self.tokens.iter().find(|token| id_of(&token.hash) == id);
        token.map_or("", |token| &token.created_by)
    }

    /// Revokes the tokens whose creator is no longer an administrator in `auth`.
    pub fn revoke_orphaned_tokens(&mut self, auth: &Auth) {
        self.tokens.retain(|token| !token.is_orphaned(auth));
    }

    /// Revokes the tokens that `user` created.
    pub fn revoke_tokens_of(&mut self, user: &str) {
        self.tokens.retain(|token| token.created_by != user);
    }

    /// Revokes the token with this ID.
    pub fn revoke_token(&mut self, id: &str) -> Result<(), TrustError> {
        let index = self.tokens.iter().position(|token| token.info().id == id);
        self.tokens.remove(index.ok_or(TrustError::NoSuchToken)?);
        Ok(())
    }

    /// Checks the secret that a joining node presents.
    pub fn check_token(&self, secret: &[u8], auth: &Auth) -> Result<(), TrustError> {
        if secret.is_empty() {
            return Err(TrustError::TokenMissing);
        }
        // The time to compare hashes reveals nothing about a secret.
        let hash = hex(&sha256(secret));
        match self.tokens.iter().find(|token| token.hash == hash) {
            None => Err(TrustError::TokenUnknown),
            Some(token) if token.is_orphaned(auth) => Err(TrustError::TokenUnknown),
            Some(token) if token.expires_s <= now_s() => Err(TrustError::TokenExpired),
            Some(_valid) => Ok(()),
        }
    }
}

impl StoredToken {
    /// A token without a creator, or one of root, belongs to the cluster itself.
    fn is_orphaned(&self, auth: &Auth) -> bool {
        let creator = self.created_by.as_str();
        let is_administrator = |user: &User| user.roles().any(|role| role == ROOT_ROLE);
        !["", ROOT_USER].contains(&creator) && !auth.user(creator).is_some_and(is_administrator)
    }

    fn info(&self) -> TokenInfo {
        TokenInfo {
            id: id_of(&self.hash),
            expires_s: self.expires_s,
        }
    }
}

pub(crate) fn id_of(hash: &str) -> String {
    hash.chars().take(8).collect()
}

fn check_lifetime(lifetime: Duration, max: Duration) -> Result<(), TrustError> {
    if (Duration::from_secs(1)..=max).contains(&lifetime) {
        return Ok(());
    }
    Err(TrustError::Lifetime {
        max_days: max.as_secs() / (24 * 60 * 60),
    })
}
