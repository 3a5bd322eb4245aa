//! A certificate authority and the certificates that it issues.
//!
//! Invariant: a client certificate has no host names and cannot authenticate a server, so its holder
//! can never act as a node.

use std::fmt;
use std::time::Duration;

use hstore_core::auth::CREDENTIAL_ID_MAX;
use hstore_net::pem;
use hstore_net::x509::certified_key;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose,
};
use serde::{Deserialize, Serialize};
use time::OffsetDateTime;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::sign::CertifiedKey;

use crate::certificate::{Fields, hex, random, sha256};
use crate::error::TrustError;

pub(crate) const CA_LIFETIME: Duration = Duration::from_hours(10 * 365 * 24);

/// A certificate is valid from this long ago, so that hosts with a slow clock accept it.
const BACKDATE_MAX: Duration = Duration::from_hours(1);

/// A self-signed certificate and its private key, in PEM format.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Authority {
    pub(crate) certificate: String,
    key: String,
}

/// A certificate chain and its private key. `Debug` omits both.
#[derive(Clone)]
pub struct Issued {
    /// The certificate, followed by any intermediate ones, in PEM format.
    pub certificate_pem: String,
    /// The private key, in PEM format.
    pub key_pem: String,
    /// The expiry time, in seconds since the Unix epoch.
    pub expires_s: i64,
}

impl Authority {
    /// Creates a CA with a random P-256 key.
    pub(crate) fn generate() -> Result<Authority, TrustError> {
        Authority::with_key(&KeyPair::generate()?)
    }

    pub(crate) fn with_key(key: &KeyPair) -> Result<Authority, TrustError> {
        Ok(Authority {
            certificate: ca_params(key).self_signed(key)?.pem(),
            key: key.serialize_pem(),
        })
    }

    /// Certifies another CA, so that whatever trusts this one accepts that one's certificates.
    pub(crate) fn cross_sign(&self, other: &Authority) -> Result<String, TrustError> {
        let key = KeyPair::from_pem(&other.key)?;
        let mut params = ca_params(&key);
        params.use_authority_key_identifier_extension = true;
        Ok(params.signed_by(&key, &self.issuer()?)?.pem())
    }

    /// Issues a certificate with a new key. It can authenticate a server only if it has `hosts`.
    /// The serial number is the ID of the `credential`, or else twice as long.
    pub(crate) fn issue(
        &self,
        common_name: &str,
        hosts: Vec<String>,
        lifetime: Duration,
        credential: Option<u64>,
    ) -> Result<Issued, TrustError> {
        let mut usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        usages.extend((!hosts.is_empty()).then_some(ExtendedKeyUsagePurpose::ServerAuth));
        let mut params = with_subject(CertificateParams::new(hosts)?, common_name, lifetime);
        params.serial_number = credential.map(Into::into).or(params.serial_number);
        params.extended_key_usages = usages;
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.use_authority_key_identifier_extension = true;
        let key = KeyPair::generate()?;
        Ok(Issued {
            certificate_pem: params.signed_by(&key, &self.issuer()?)?.pem(),
            key_pem: key.serialize_pem(),
            expires_s: params.not_after.unix_timestamp(),
        })
    }

    fn issuer(&self) -> Result<Issuer<'static, KeyPair>, rcgen::Error> {
        Issuer::from_ca_cert_pem(&self.certificate, KeyPair::from_pem(&self.key)?)
    }
}

impl Issued {
    pub(crate) fn parse(&self) -> Result<CertifiedKey, TrustError> {
        let key = pem::private_key(self.key_pem.as_bytes());
        let key = key.map_err(|_invalid| TrustError::Damaged)?;
        let chain = parse_certificates(&self.certificate_pem)?;
        certified_key(chain, &key).map_err(|_invalid| TrustError::Damaged)
    }
}

/// Returns a random ID for a credential. It has no leading zero, so it always takes eight bytes.
pub(crate) fn new_credential_id() -> u64 {
    (u64::from_be_bytes(random()) | 1 << 60) & CREDENTIAL_ID_MAX
}

/// Returns the credential that a certificate of the cluster's CA belongs to, if any.
pub(crate) fn credential_id(certificate: &CertificateDer<'_>) -> Option<u64> {
    let serial = Fields::parse(certificate)?.serial.try_into().ok()?;
    Some(u64::from_be_bytes(serial) & CREDENTIAL_ID_MAX)
}

pub(crate) fn parse_certificates(text: &str) -> Result<Vec<CertificateDer<'static>>, TrustError> {
    pem::certificates(text.as_bytes()).map_err(|_invalid| TrustError::Damaged)
}

/// The subject is derived from the key, so that two CAs never share one.
fn ca_params(key: &KeyPair) -> CertificateParams {
    let name = format!("hstore CA {}", hex(&sha256(key.public_key_raw())[..8]));
    let mut params = with_subject(CertificateParams::default(), &name, CA_LIFETIME);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

fn with_subject(
    mut params: CertificateParams,
    name: &str,
    lifetime: Duration,
) -> CertificateParams {
    let now = OffsetDateTime::now_utc();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params.serial_number = Some(random::<16>().to_vec().into());
    params.not_before = now - BACKDATE_MAX.min(lifetime / 10);
    params.not_after = now + lifetime;
    params
}

impl fmt::Debug for Authority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Authority").finish_non_exhaustive()
    }
}

impl fmt::Debug for Issued {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Issued").finish_non_exhaustive()
    }
}
