//! Holds the trusted certificates, and verifies handshakes for rustls.

use tokio_rustls::rustls::client::danger::{
    HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier,
};
use tokio_rustls::rustls::crypto::verify_tls13_signature_with_raw_key;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, TrustAnchor, UnixTime};
use tokio_rustls::rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, PeerMisbehaved,
    SignatureScheme,
};

use super::certificate::{Certificate, has_name};
use super::defect::{self, Defect};
use super::path;
use super::signature::{self, ALGORITHMS};
use crate::pem::TlsError;

/// Verifies servers and clients against trusted certificates. The default trusts none.
#[derive(Clone, Debug, Default)]
pub struct Verifier {
    // Each trusted certificate has the same index in all three.
    pub(super) certificates: Vec<CertificateDer<'static>>,
    pub(super) anchors: Vec<TrustAnchor<'static>>,
    pub(super) subjects: Vec<DistinguishedName>,
}

impl Verifier {
    /// Trusts the usable certificates of a bundle, and returns the index and the defect of each
    /// other one. Fails if all are unusable.
    pub fn new(
        roots: &[CertificateDer<'static>],
    ) -> Result<(Verifier, Vec<(usize, Defect)>), TlsError> {
        let mut verifier = Verifier::default();
        let mut skipped = Vec::new();
        for (index, der) in roots.iter().cloned().enumerate() {
            skipped.extend(verifier.trust(der).err().map(|defect| (index, defect)));
        }
        match skipped.first() {
            Some((_, defect)) if skipped.len() == roots.len() => Err(TlsError::UnusableCa(*defect)),
            _ => Ok((verifier, skipped)),
        }
    }

    /// Trusts the usable CA certificates of the operating system.
    pub fn system() -> Verifier {
        let mut verifier = Verifier::default();
        for der in rustls_native_certs::load_native_certs().certs {
            let _unusable = verifier.trust(der);
        }
        verifier
    }

    /// Trusts a certificate and, if it is a CA, those that it issues.
    pub fn trust(&mut self, der: CertificateDer<'static>) -> Result<(), Defect> {
        let parsed = Certificate::parse(&der)?;
        parsed.check()?;
        let anchor = webpki::anchor_from_trusted_cert(&der).or(Err(defect::MALFORMED))?;
        self.anchors.push(anchor.to_owned());
        self.subjects
            .push(parsed.x509.subject.as_raw().to_vec().into());
        self.certificates.push(der);
        Ok(())
    }

    /// Returns the subjects of the trusted certificates.
    pub fn subjects(&self) -> &[DistinguishedName] {
        &self.subjects
    }

    /// Verifies the chain of a client.
    pub fn verify_client(
        &self,
        leaf: &CertificateDer<'_>,
        rest: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        path::verify(self, leaf, rest, |usage| usage.client_auth, now)
    }

    /// Returns a defect for which `chain` would be refused, whatever its usage and host name.
    pub fn find_defect(&self, chain: &[CertificateDer<'_>], now: UnixTime) -> Option<Defect> {
        let (leaf, rest) = chain.split_first()?;
        match path::verify(self, leaf, rest, |_usage| true, now) {
            Err(Error::InvalidCertificate(error)) => Defect::find(&error),
            _ => None,
        }
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        rest: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        path::verify(self, leaf, rest, |usage| usage.server_auth, now)?;
        if has_name(leaf, &name.to_str()) {
            return Ok(ServerCertVerified::assertion());
        }
        Err(Error::from(CertificateError::NotValidForNameContext {
            expected: name.to_owned(),
            presented: Certificate::parse(leaf)?.hosts(),
        }))
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let mut schemes = ALGORITHMS.mapping.iter();
        let Some((_, [algorithm, ..])) = schemes.find(|(own, _)| *own == signed.scheme) else {
            return Err(PeerMisbehaved::SignedHandshakeWithUnadvertisedSigScheme.into());
        };
        // In TLS 1.2, a scheme does not determine the curve.
        let id = algorithm.signature_alg_id();
        signature::verify(&Certificate::parse(leaf)?, &id, message, signed.signature())?;
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let key = Certificate::parse(leaf)?.x509.subject_pki.raw.into();
        verify_tls13_signature_with_raw_key(message, &key, signed, &ALGORITHMS)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        ALGORITHMS.supported_schemes()
    }
}
