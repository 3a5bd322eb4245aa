//! Mutual TLS between the holders of a pre-shared secret.
//!
//! Each holder derives the same CA key from the secret, and issues itself a certificate. That CA
//! secures only discovery and enrollment; the cluster's own CA is random.

use std::sync::Arc;

use hstore_net::tls::Tls;
use rcgen::{KeyPair, PKCS_ED25519};
use ring::hmac;
use tokio_rustls::rustls::ServerConfig;

use crate::authority::{Authority, parse_certificates};
use crate::config::Protocol;
use crate::error::{SecurityError, TrustError};
use crate::validity;

/// The server name with which a client selects the derived CA.
pub(crate) const SERVER_NAME: &str = "secret.hstore.invalid";

/// Anyone who can connect can test guesses offline, so the secret must be long.
const CHARS_MIN: usize = 32;

/// The bytes that precede the seed in the PKCS #8 encoding of an Ed25519 key (RFC 8410, section 7).
const PKCS8_PREFIX: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";

/// Both ends of the TLS configuration that a pre-shared secret yields.
#[derive(Clone, Debug)]
pub struct SharedSecret {
    pub(crate) server: Arc<ServerConfig>,
    dialer: Tls,
}

impl SharedSecret {
    /// Derives the configuration. Ignores surrounding whitespace and a byte order mark.
    pub fn new(secret: &str, protocol: &Protocol) -> Result<SharedSecret, SecurityError> {
        let secret = secret.trim_start_matches('\u{feff}').trim();
        if secret.chars().count() < CHARS_MIN {
            return Err(SecurityError::SecretTooShort(secret.chars().count()));
        }
        let label = hmac::Key::new(hmac::HMAC_SHA256, b"hstore pre-shared secret 1");
        let pkcs8 = [PKCS8_PREFIX, hmac::sign(&label, secret.as_bytes()).as_ref()].concat();
        let key = KeyPair::from_pkcs8_der_and_sign_algo(&pkcs8.into(), &PKCS_ED25519);
        let authority = Authority::with_key(&key.map_err(TrustError::from)?)?;
        // This certificate is never renewed, so it must outlast a correction of the clock.
        let issued = authority.issue(
            SERVER_NAME,
            vec![SERVER_NAME.to_owned()],
            validity::of_new_ca(),
            None,
        )?;
        let roots = parse_certificates(&authority.certificate)?;
        let clients = protocol.client_verifier(&roots, true)?;
        let servers = protocol.server_verifier(&roots)?;
        let client = protocol.client(servers, Some(issued.parse()?))?;
        Ok(SharedSecret {
            server: protocol.server(clients, issued.parse()?)?,
            dialer: Tls::from_config(client).with_server_name(SERVER_NAME),
        })
    }

    /// Returns a TLS configuration that accepts only holders of the same secret.
    pub fn dialer(&self) -> Tls {
        self.dialer.clone()
    }
}
