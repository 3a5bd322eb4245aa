//! Join tokens: a secret, the hash of the CA's public key, the issuer's ID and member addresses.
//!
//! Invariant: [`JoinToken::dialer`] completes a handshake only with a node of the pinned CA, so the
//! secret is never sent to another server.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use hstore_net::tls::{NODE_NAME, Tls};
use tokio_rustls::rustls::client::danger::{
    HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier,
};
use tokio_rustls::rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use tokio_rustls::rustls::crypto::{
    WebPkiSupportedAlgorithms, ring, verify_tls12_signature, verify_tls13_signature,
};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::ParsedCertificate;
use tokio_rustls::rustls::{
    CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
};

use crate::certificate::{Fields, hex, random, sha256};
use crate::config::Protocol;
use crate::error::{SecurityError, TrustError};
use crate::trust::id_of;

const PREFIX: &str = "hstjoin1.";

/// Further addresses are left out, to keep a token short.
const HOSTS_MAX: usize = 5;

const CHECKSUM_BYTES: usize = 3;

/// The right to join a cluster. It has no `Display`, so that it cannot be logged by accident.
#[derive(Clone, PartialEq, Eq)]
pub struct JoinToken {
    secret: [u8; 16],
    pin: [u8; 32],
    pub(crate) issuer: u32,
    hosts: Vec<String>,
}

impl JoinToken {
    pub(crate) fn generate(pin: [u8; 32], issuer: u32, mut hosts: Vec<String>) -> JoinToken {
        hosts.truncate(HOSTS_MAX);
        JoinToken {
            secret: random(),
            pin,
            issuer,
            hosts,
        }
    }

    /// Returns the text to hand to the operator.
    pub fn encode(&self) -> String {
        let issuer = self.issuer.to_le_bytes();
        let hosts = self.hosts.join(",");
        let mut bytes = [&self.secret[..], &self.pin, &issuer, hosts.as_bytes()].concat();
        bytes.extend_from_slice(&sha256(&bytes)[..CHECKSUM_BYTES]);
        format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(bytes))
    }

    fn decode(text: &str) -> Option<JoinToken> {
        let bytes = URL_SAFE_NO_PAD.decode(text.strip_prefix(PREFIX)?).ok()?;
        let (body, checksum) = bytes.split_last_chunk::<CHECKSUM_BYTES>()?;
        let (secret, rest) = body.split_first_chunk()?;
        let (pin, rest) = rest.split_first_chunk()?;
        let (issuer, hosts) = rest.split_first_chunk()?;
        let hosts = std::str::from_utf8(hosts).ok()?.split_terminator(',');
        sha256(body).starts_with(checksum).then(|| JoinToken {
            secret: *secret,
            pin: *pin,
            issuer: u32::from_le_bytes(*issuer),
            hosts: hosts.map(str::to_owned).collect(),
        })
    }

    /// Returns the ID under which the cluster lists it.
    pub fn id(&self) -> String {
        id_of(&hex(&sha256(&self.secret)))
    }

    /// Returns the secret to present to a verified member.
    pub fn secret(&self) -> Bytes {
        Bytes::copy_from_slice(&self.secret)
    }

    /// Returns the client addresses of members at the time of creation.
    pub fn hosts(&self) -> &[String] {
        &self.hosts
    }

    /// Returns a TLS configuration that accepts only nodes of the pinned CA.
    pub fn dialer(&self, protocol: &Protocol) -> Result<Tls, SecurityError> {
        let verifier = Arc::new(PinVerifier {
            pin: self.pin,
            algorithms: ring::default_provider().signature_verification_algorithms,
        });
        let config = protocol.client(verifier, None)?;
        Ok(Tls::from_config(config).with_server_name(NODE_NAME))
    }
}

impl FromStr for JoinToken {
    type Err = TrustError;

    /// Ignores surrounding whitespace and a byte order mark, which files often have.
    fn from_str(text: &str) -> Result<JoinToken, TrustError> {
        let text = text.trim_start_matches('\u{feff}').trim();
        JoinToken::decode(text).ok_or(TrustError::TokenMalformed)
    }
}

impl fmt::Debug for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JoinToken").finish_non_exhaustive()
    }
}

/// Verifies a server in the usual way, with the pinned key from its own chain as the only root.
#[derive(Debug)]
struct PinVerifier {
    pin: [u8; 32],
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for PinVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let is_pinned = |der: &&CertificateDer<'_>| {
            Fields::parse(der).is_some_and(|fields| fields.pin == self.pin)
        };
        let root = chain.iter().find(is_pinned);
        let mut roots = RootCertStore::empty();
        roots.add(root.ok_or(CertificateError::UnknownIssuer)?.clone())?;
        let leaf = ParsedCertificate::try_from(leaf)?;
        verify_server_cert_signed_by_trust_anchor(&leaf, &roots, chain, now, self.algorithms.all)?;
        verify_server_name(&leaf, name)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, leaf, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, leaf, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
