//! The signature algorithms: those of ring, and from RustCrypto the ECDSA variants that it lacks.

use std::sync::LazyLock;

use p521::ecdsa::signature::{self, hazmat::PrehashVerifier as _};
use ring::digest::{self, SHA256, SHA384, SHA512};
use tokio_rustls::rustls::crypto::{self, WebPkiSupportedAlgorithms};
use tokio_rustls::rustls::pki_types::alg_id::{
    ECDSA_P256, ECDSA_P384, ECDSA_P521, ECDSA_SHA256, ECDSA_SHA384, ECDSA_SHA512,
};
use tokio_rustls::rustls::pki_types::{
    AlgorithmIdentifier, InvalidSignature, SignatureVerificationAlgorithm,
};
use tokio_rustls::rustls::{CertificateError, Error, SignatureScheme};

use super::certificate::Certificate;
use super::defect;

type Algorithm = &'static dyn SignatureVerificationAlgorithm;

/// The first is the one that TLS 1.3 uses.
static ADDED: [Algorithm; 5] = [
    &Ecdsa(ECDSA_P521, ECDSA_SHA512, &SHA512),
    &Ecdsa(ECDSA_P521, ECDSA_SHA384, &SHA384),
    &Ecdsa(ECDSA_P521, ECDSA_SHA256, &SHA256),
    &Ecdsa(ECDSA_P384, ECDSA_SHA512, &SHA512),
    &Ecdsa(ECDSA_P256, ECDSA_SHA512, &SHA512),
];

pub(super) static ALGORITHMS: LazyLock<WebPkiSupportedAlgorithms> = LazyLock::new(|| {
    let ring = crypto::ring::default_provider().signature_verification_algorithms;
    let scheme = (SignatureScheme::ECDSA_NISTP521_SHA512, &ADDED[..1]);
    WebPkiSupportedAlgorithms {
        all: [ring.all, &ADDED].concat().leak(),
        mapping: [ring.mapping, &[scheme]].concat().leak(),
    }
});

/// Verifies a signature by the key of `signer`, with the algorithm whose identifier is `id`.
pub(super) fn verify(
    signer: &Certificate<'_>,
    id: &[u8],
    message: &[u8],
    signature: &[u8],
) -> Result<(), Error> {
    let all = ALGORITHMS.all.iter();
    let mut known = all.filter(|own| *own.signature_alg_id() == *id).peekable();
    known.peek().ok_or(defect::SIGNATURE_ALGORITHM)?;
    known
        .find(|own| *own.public_key_alg_id() == *signer.key_algorithm)
        .and_then(|own| own.verify_signature(signer.key(), message, signature).ok())
        .ok_or(CertificateError::BadSignature.into())
}

/// A curve, a signature algorithm and its hash function.
#[derive(Debug)]
struct Ecdsa(
    AlgorithmIdentifier,
    AlgorithmIdentifier,
    &'static digest::Algorithm,
);

impl Ecdsa {
    fn verify(&self, key: &[u8], hash: &[u8], signature: &[u8]) -> signature::Result<()> {
        match self.0 {
            ECDSA_P256 => p256::ecdsa::VerifyingKey::from_sec1_bytes(key)?
                .verify_prehash(hash, &p256::ecdsa::Signature::from_der(signature)?),
            ECDSA_P384 => p384::ecdsa::VerifyingKey::from_sec1_bytes(key)?
                .verify_prehash(hash, &p384::ecdsa::Signature::from_der(signature)?),
            _ => p521::ecdsa::VerifyingKey::from_sec1_bytes(key)?
                .verify_prehash(hash, &p521::ecdsa::Signature::from_der(signature)?),
        }
    }
}

impl SignatureVerificationAlgorithm for Ecdsa {
    fn verify_signature(
        &self,
        key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        let verified = self.verify(key, digest::digest(self.2, message).as_ref(), signature);
        verified.map_err(|_invalid| InvalidSignature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.0
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.1
    }
}
