//! Builds rustls configurations, and holds those of one port.

use std::sync::Arc;

use hstore_net::clock::time_provider;
use hstore_net::x509::Verifier;
use hstore_proto::hstore::v1::CertificateInfo;
use tokio_rustls::rustls::client::WebPkiServerVerifier;
use tokio_rustls::rustls::client::danger::ServerCertVerifier;
use tokio_rustls::rustls::crypto::{CryptoProvider, ring};
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::server::danger::ClientCertVerifier;
use tokio_rustls::rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use tokio_rustls::rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio_rustls::rustls::version::{TLS12, TLS13};
use tokio_rustls::rustls::{
    ClientConfig, Error, RootCertStore, ServerConfig, SupportedCipherSuite,
    SupportedProtocolVersion,
};

use crate::caller::{Access, CertificateRule};
use crate::error::SecurityError;
use crate::presented::Capturing;
use crate::trust::Trust;

/// Everything that decides how a node accepts and opens connections. The default is plaintext.
#[derive(Debug, Default)]
pub(crate) struct Config {
    pub(crate) client: PortConfig,
    pub(crate) peer: PortConfig,
    pub(crate) trust: Option<(u64, Arc<Trust>)>,
    pub(crate) certificates: Vec<CertificateInfo>,
}

#[derive(Debug, Default)]
pub(crate) struct PortConfig {
    pub(crate) server: Option<Server>,
    /// For connections to this port of other nodes. `None` means plaintext.
    pub(crate) dialer: Option<Arc<ClientConfig>>,
    pub(crate) rejects_plaintext: bool,
    /// The operator's CAs for this port.
    pub(crate) trusted_ca: Option<Arc<Verifier>>,
}

/// How a port accepts TLS connections.
#[derive(Debug)]
pub(crate) struct Server {
    pub(crate) config: Arc<ServerConfig>,
    pub(crate) verifier: Arc<dyn ClientCertVerifier>,
    pub(crate) with_certificate: CertificateRule,
    pub(crate) without_certificate: Access,
}

/// The allowed TLS versions and cipher suites. The default allows all that rustls implements.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Protocol {
    /// Whether TLS 1.2 is refused.
    pub without_tls12: bool,
    /// Whether TLS 1.3 is refused.
    pub without_tls13: bool,
    /// The IANA names of the allowed TLS 1.2 suites, or empty for all. Those that rustls lacks are
    /// never negotiated.
    pub cipher_suites: Vec<String>,
}

impl Protocol {
    pub(crate) fn server(
        &self,
        verifier: Arc<dyn ClientCertVerifier>,
        identity: CertifiedKey,
    ) -> Result<Arc<ServerConfig>, SecurityError> {
        let verifier = Capturing::new(verifier);
        let mut config = ServerConfig::builder_with_details(self.provider()?, time_provider())
            .with_protocol_versions(&self.versions())?
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(identity)));
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        // A resumed session skips certificate verification, so it could outlive its certificate.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(Arc::new(config))
    }

    pub(crate) fn client(
        &self,
        verifier: Arc<dyn ServerCertVerifier>,
        identity: Option<CertifiedKey>,
    ) -> Result<Arc<ClientConfig>, SecurityError> {
        let builder = ClientConfig::builder_with_details(self.provider()?, time_provider())
            .with_protocol_versions(&self.versions())?
            .dangerous()
            .with_custom_certificate_verifier(verifier);
        let mut config = match identity {
            Some(own) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(own))),
            None => builder.with_no_client_auth(),
        };
        config.alpn_protocols = vec![b"h2".to_vec()];
        Ok(Arc::new(config))
    }

    pub(crate) fn client_verifier(
        &self,
        roots: &[CertificateDer<'static>],
        is_required: bool,
    ) -> Result<Arc<dyn ClientCertVerifier>, SecurityError> {
        let builder = WebPkiClientVerifier::builder_with_provider(store(roots), self.provider()?);
        let built = if is_required {
            builder.build()
        } else {
            builder.allow_unauthenticated().build()
        };
        Ok(built.map_err(|error| Error::General(error.to_string()))?)
    }

    pub(crate) fn server_verifier(
        &self,
        roots: &[CertificateDer<'static>],
    ) -> Result<Arc<dyn ServerCertVerifier>, SecurityError> {
        let built =
            WebPkiServerVerifier::builder_with_provider(store(roots), self.provider()?).build();
        Ok(built.map_err(|error| Error::General(error.to_string()))?)
    }

    fn versions(&self) -> Vec<&'static SupportedProtocolVersion> {
        let all = [(&TLS13, self.without_tls13), (&TLS12, self.without_tls12)];
        let allowed = all.into_iter().filter(|(_, is_refused)| !is_refused);
        allowed.map(|(version, _)| version).collect()
    }

    fn provider(&self) -> Result<Arc<CryptoProvider>, SecurityError> {
        let names = &self.cipher_suites;
        if let Some(name) = names.iter().find(|name| !name.starts_with("TLS_")) {
            return Err(SecurityError::CipherSuite(name.clone()));
        }
        let is_listed = |suite: &SupportedCipherSuite| {
            let own = suite.suite().as_str().unwrap_or_default();
            // Go also knows the ChaCha20 suites by names without the hash.
            let is_same = |name: &String| name == own || format!("{name}_SHA256") == own;
            names.is_empty() || suite.tls13().is_some() || names.iter().any(is_same)
        };
        let mut provider = ring::default_provider();
        provider.cipher_suites.retain(is_listed);
        Ok(Arc::new(provider))
    }
}

fn store(roots: &[CertificateDer<'static>]) -> Arc<RootCertStore> {
    let mut store = RootCertStore::empty();
    store.add_parsable_certificates(roots.iter().cloned());
    Arc::new(store)
}
