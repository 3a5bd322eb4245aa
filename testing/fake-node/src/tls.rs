//! Test certificates, and a TLS proxy in front of a node.

use std::sync::Arc;

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, date_time_ymd,
};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::{RootCertStore, ServerConfig, crypto};

use crate::FakeNode;

/// A certificate authority.
pub struct Ca(CertifiedIssuer<'static, KeyPair>);

impl Ca {
    /// Creates a CA with this common name.
    pub fn new(name: &str) -> Ca {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        Ca(CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap())
    }

    /// Returns the CA certificate as PEM.
    pub fn pem(&self) -> String {
        self.0.pem()
    }

    /// Returns a certificate for the host `name`, followed by its key, as PEM.
    pub fn issue(&self, name: &str) -> String {
        self.issue_until(name, 4000)
    }

    /// Like [`Ca::issue`], but the certificate expires at the start of `year`.
    pub fn issue_until(&self, name: &str, year: i32) -> String {
        let mut params = CertificateParams::new([name.to_owned()]).unwrap();
        params.not_after = date_time_ymd(year, 1, 1);
        let key = KeyPair::generate().unwrap();
        params.signed_by(&key, &self.0).unwrap().pem() + &key.serialize_pem()
    }
}

impl FakeNode {
    /// Moves the node to an address that presents `identity`, and requires a client certificate
    /// from `client_ca`.
    #[must_use]
    pub fn with_tls(mut self, identity: &str, client_ca: &Ca) -> FakeNode {
        let acceptor = TlsAcceptor::from(Arc::new(server_config(identity.as_bytes(), client_ca)));
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let backend = std::mem::replace(&mut self.address, address);
        let listener = TcpListener::from_std(listener).unwrap();
        self.tasks.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                let handshake = acceptor.accept(stream);
                let backend = backend.clone();
                connections.spawn(async move {
                    let mut stream = handshake.await?;
                    let mut node = TcpStream::connect(backend).await?;
                    tokio::io::copy_bidirectional(&mut stream, &mut node).await
                });
            }
        });
        self
    }
}

fn server_config(identity: &[u8], client_ca: &Ca) -> ServerConfig {
    let provider = Arc::new(crypto::ring::default_provider());
    let mut roots = RootCertStore::empty();
    roots.add(client_ca.0.der().clone()).unwrap();
    let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), Arc::clone(&provider));
    let chain = vec![CertificateDer::from_pem_slice(identity).unwrap()];
    ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_client_cert_verifier(verifier.build().unwrap())
        .with_single_cert(chain, PrivateKeyDer::from_pem_slice(identity).unwrap())
        .unwrap()
}
