//! Loads private keys, including those that rustls refuses: P-521, and EC without a public part.

use std::sync::Arc;

use p521::ecdsa::signature::Signer as _;
use ring::rand::SystemRandom;
use ring::signature::{
    ECDSA_P256_SHA256_ASN1_SIGNING, ECDSA_P384_SHA384_ASN1_SIGNING, EcdsaKeyPair,
};
use tokio_rustls::rustls::SignatureScheme::{
    self, ECDSA_NISTP256_SHA256, ECDSA_NISTP384_SHA384, ECDSA_NISTP521_SHA512,
};
use tokio_rustls::rustls::crypto::ring::sign::any_supported_type;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, alg_id};
use tokio_rustls::rustls::sign::{CertifiedKey, Signer, SigningKey};
use tokio_rustls::rustls::{Error, SignatureAlgorithm};

use super::certificate::{Certificate, field};
use crate::pem::TlsError;

/// Loads `key`, and checks that it belongs to the first certificate of `chain`.
pub fn certified_key(
    chain: Vec<CertificateDer<'static>>,
    key: &PrivateKeyDer<'_>,
) -> Result<CertifiedKey, TlsError> {
    let leaf = Certificate::parse(chain.first().ok_or(TlsError::NoCertificate)?)?;
    leaf.check_key()?;
    let key = match any_supported_type(key) {
        Ok(key) if key.public_key().as_deref() == Some(leaf.x509.subject_pki.raw) => key,
        Ok(_other) => return Err(TlsError::KeyMismatch),
        Err(_unsupported) => Arc::new(EcKey::load(&leaf, key)?),
    };
    Ok(CertifiedKey::new(chain, key))
}

#[derive(Clone, Debug)]
enum EcKey {
    Ring(Arc<EcdsaKeyPair>, SignatureScheme),
    P521(Arc<p521::ecdsa::SigningKey>),
}

impl EcKey {
    /// Takes the curve and the public key from the certificate.
    fn load(leaf: &Certificate<'_>, key: &PrivateKeyDer<'_>) -> Result<EcKey, TlsError> {
        // RFC 5958, section 2, and RFC 5915, section 3.
        let sec1 = match key {
            PrivateKeyDer::Pkcs8(key) => field(key.secret_pkcs8_der(), 2),
            key => Some(key.secret_der()),
        };
        let secret = sec1
            .and_then(|der| field(der, 1))
            .ok_or(TlsError::UnsupportedKey)?;
        let public = leaf.key();
        let random = SystemRandom::new();
        let with_ring = |curve, scheme| {
            let pair =
                EcdsaKeyPair::from_private_key_and_public_key(curve, secret, public, &random);
            Some(EcKey::Ring(Arc::new(pair.ok()?), scheme))
        };
        let key = if *leaf.key_algorithm == *alg_id::ECDSA_P256 {
            with_ring(&ECDSA_P256_SHA256_ASN1_SIGNING, ECDSA_NISTP256_SHA256)
        } else if *leaf.key_algorithm == *alg_id::ECDSA_P384 {
            with_ring(&ECDSA_P384_SHA384_ASN1_SIGNING, ECDSA_NISTP384_SHA384)
        } else if *leaf.key_algorithm == *alg_id::ECDSA_P521 {
            let key = p521::ecdsa::SigningKey::from_slice(secret).ok();
            key.filter(|key| key.verifying_key().to_sec1_point(false).as_bytes() == public)
                .map(|key| EcKey::P521(Arc::new(key)))
        } else {
            return Err(TlsError::UnsupportedKey);
        };
        key.ok_or(TlsError::KeyMismatch)
    }
}

impl SigningKey for EcKey {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        let is_offered = offered.contains(&self.scheme());
        is_offered.then(|| Box::new(self.clone()) as _)
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::ECDSA
    }
}

impl Signer for EcKey {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let signature = match self {
            EcKey::Ring(key, _) => {
                let signed = key.sign(&SystemRandom::new(), message).ok();
                signed.map(|signature| signature.as_ref().to_vec())
            }
            EcKey::P521(key) => {
                let signed: Option<p521::ecdsa::Signature> = key.try_sign(message).ok();
                signed.map(|signature| signature.to_der().as_bytes().to_vec())
            }
        };
        signature.ok_or_else(|| Error::General("signing failed".to_owned()))
    }

    fn scheme(&self) -> SignatureScheme {
        match self {
            EcKey::Ring(_, scheme) => *scheme,
            EcKey::P521(_) => ECDSA_NISTP521_SHA512,
        }
    }
}
