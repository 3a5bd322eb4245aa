//! Revocation lists, and the verifiers that apply them.
//!
//! As in etcd, a certificate is revoked if the list has its serial number, whoever issued the list,
//! and every certificate of a chain is checked.
//!
//! Invariant: a list is replaced independently of the certificates, so a damaged key file cannot
//! delay a revocation.

use std::collections::BTreeSet;
use std::sync::{Arc, PoisonError, RwLock};

use hstore_net::x509::Verifier;
use tokio_rustls::rustls::client::danger::{
    HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier,
};
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{
    CertificateDer, CertificateRevocationListDer, ServerName, UnixTime,
};
use tokio_rustls::rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use tokio_rustls::rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, SignatureScheme,
};
use x509_parser::parse_x509_crl;

use crate::caller::CertificateRule;
use crate::certificate::{Fields, without_leading_zeros};

pub(crate) type Serials = BTreeSet<Vec<u8>>;

/// Returns the serial numbers in any number of lists, in PEM or DER format and of either version.
pub(crate) fn parse(bytes: &[u8]) -> Option<Serials> {
    let lists = CertificateRevocationListDer::pem_slice_iter(bytes);
    let mut lists: Vec<_> = lists.collect::<Result<_, _>>().ok()?;
    if lists.is_empty() {
        lists.push(bytes.into());
    }
    let mut serials = Serials::new();
    for list in &lists {
        let mut rest = list.as_ref();
        loop {
            let list;
            (rest, list) = parse_x509_crl(rest).ok()?;
            let revoked = list.iter_revoked_certificates();
            serials.extend(revoked.map(|entry| without_leading_zeros(entry.raw_serial())));
            if rest.trim_ascii().is_empty() {
                break;
            }
        }
    }
    Some(serials)
}

/// The revocation list of one port.
#[derive(Debug, Default)]
pub(crate) struct RevocationList(RwLock<State>);

#[derive(Debug, Default)]
struct State {
    /// The contents of the last usable file.
    serials: Serials,
    /// The reason that the current file is unusable.
    error: Option<Arc<str>>,
}

impl RevocationList {
    pub(crate) fn set(&self, serials: Result<Serials, String>) {
        let mut state = self.0.write().unwrap_or_else(PoisonError::into_inner);
        match serials {
            Ok(serials) => {
                *state = State {
                    serials,
                    error: None,
                }
            }
            Err(error) => state.error = Some(error.into()),
        }
    }

    pub(crate) fn error(&self) -> Option<Arc<str>> {
        self.0
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .error
            .clone()
    }

    fn check(&self, leaf: &CertificateDer<'_>, rest: &[CertificateDer<'_>]) -> Result<(), Error> {
        let serials = &self
            .0
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .serials;
        for der in [leaf]
            .into_iter()
            .chain(rest)
            .filter(|_| !serials.is_empty())
        {
            let fields = Fields::parse(der).ok_or(CertificateError::BadEncoding)?;
            if serials.contains(&fields.serial) {
                return Err(CertificateError::Revoked.into());
            }
        }
        Ok(())
    }
}

/// A verifier that also applies a revocation list.
#[derive(Debug)]
pub(crate) struct Checked {
    pub(crate) inner: Arc<Verifier>,
    pub(crate) list: Arc<RevocationList>,
    /// The names that a peer's server certificate must have.
    pub(crate) peer_rule: Option<CertificateRule>,
}

/// Forwards the methods that both verifier traits have. A client verifier also passes its check of
/// the chain.
macro_rules! forward_signatures {
    (|$this:ident, $leaf:ident, $rest:ident, $now:ident| $check:block) => {
        fn verify_client_cert(
            &self,
            $leaf: &CertificateDer<'_>,
            $rest: &[CertificateDer<'_>],
            $now: UnixTime,
        ) -> Result<ClientCertVerified, Error> {
            let $this = self;
            $check
        }

        forward_signatures!();
    };
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            leaf: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            self.inner.verify_tls12_signature(message, leaf, signature)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            leaf: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            self.inner.verify_tls13_signature(message, leaf, signature)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.inner.supported_verify_schemes()
        }
    };
}

pub(crate) use forward_signatures;

impl ClientCertVerifier for Checked {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.inner.subjects()
    }

    forward_signatures!(|this, leaf, rest, now| {
        this.inner.verify_client(leaf, rest, now)?;
        this.list.check(leaf, rest)?;
        Ok(ClientCertVerified::assertion())
    });
}

impl ServerCertVerifier for Checked {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        rest: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let verified = self.inner.verify_server_cert(leaf, rest, name, ocsp, now)?;
        self.list.check(leaf, rest)?;
        if let Some(rule) = &self.peer_rule {
            if let Some(error) = self.list.error() {
                return Err(Error::General(error.to_string()));
            }
            let not_allowed = |error| CertificateError::Other(OtherError(Arc::new(error)));
            rule.access(leaf).map_err(not_allowed)?;
        }
        Ok(verified)
    }

    forward_signatures!();
}
