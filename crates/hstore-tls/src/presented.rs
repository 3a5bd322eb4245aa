//! Captures the certificate that a client presents, which rustls discards if it refuses it.

use std::cell::Cell;
use std::sync::Arc;

use tokio_rustls::rustls::client::danger::HandshakeSignatureValid;
use tokio_rustls::rustls::pki_types::{CertificateDer, UnixTime};
use tokio_rustls::rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use tokio_rustls::rustls::{DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};

use crate::certificate::{Fields, hex};
use crate::revocation::forward_signatures;

tokio::task_local! {
    /// All connections share a verifier, but it runs in the task of the handshake.
    static PRESENTED: Cell<Option<Presented>>;
}

/// A client's certificate, which may be forged.
#[derive(Debug)]
pub struct Presented(Vec<u8>);

impl Presented {
    /// Runs a future that accepts a connection, and also returns the client's certificate.
    pub async fn during<T>(accepting: impl Future<Output = T>) -> (T, Option<Presented>) {
        let capture = async { (accepting.await, PRESENTED.with(Cell::take)) };
        PRESENTED.scope(Cell::new(None), capture).await
    }

    /// Returns the common name and the hexadecimal serial number, which are empty if unreadable.
    pub fn name_and_serial(&self) -> (String, String) {
        let fields = Fields::parse(&self.0).unwrap_or_default();
        (
            fields.common_name.unwrap_or_default(),
            hex(&fields.serial).to_uppercase(),
        )
    }
}

#[derive(Debug)]
pub(crate) struct Capturing {
    inner: Arc<dyn ClientCertVerifier>,
}

impl Capturing {
    pub(crate) fn new(inner: Arc<dyn ClientCertVerifier>) -> Arc<Capturing> {
        Arc::new(Capturing { inner })
    }
}

impl ClientCertVerifier for Capturing {
    fn offer_client_auth(&self) -> bool {
        self.inner.offer_client_auth()
    }

    fn client_auth_mandatory(&self) -> bool {
        self.inner.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.inner.root_hint_subjects()
    }

    forward_signatures!(|this, leaf, rest, now| {
        let _not_captured = PRESENTED.try_with(|slot| slot.set(Some(Presented(leaf.to_vec()))));
        this.inner.verify_client_cert(leaf, rest, now)
    });
}
