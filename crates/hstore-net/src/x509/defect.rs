//! The reasons for refusing a certificate that rustls has no plain error for.

use std::sync::Arc;

use tokio_rustls::rustls::{CertificateError, Error, OtherError};

/// A property of a certificate or its chain that makes it unusable. Its text includes the remedy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{cause}. {remedy}")]
pub struct Defect {
    pub(crate) cause: &'static str,
    pub(crate) remedy: &'static str,
}

impl Defect {
    /// Returns the defect that caused `error`, if any.
    pub fn find(error: &CertificateError) -> Option<Defect> {
        match error {
            CertificateError::Other(other) => other.0.downcast_ref().copied(),
            _ => None,
        }
    }
}

impl From<Defect> for Error {
    fn from(defect: Defect) -> Error {
        CertificateError::Other(OtherError(Arc::new(defect))).into()
    }
}

pub(super) const CA_VALIDITY: Defect = Defect {
    cause: "a CA certificate has expired or is not valid yet",
    remedy: "Renew it, and check the clocks of both machines",
};
pub(super) const CRITICAL_EXTENSION: Defect = Defect {
    cause: "a certificate has an unsupported critical extension",
    remedy: "Reissue it without marking that extension as critical",
};
pub(super) const KEY_TYPE: Defect = Defect {
    cause: "a certificate has an unsupported key type",
    remedy: "Reissue it for P-256, P-384, P-521, Ed25519, or RSA with 2048 to 4096 bits",
};
pub(super) const MALFORMED: Defect = Defect {
    cause: "a certificate is malformed",
    remedy: "Inspect it with `openssl x509 -text`, and reissue it",
};
pub(super) const NAME_CONSTRAINTS: Defect = Defect {
    cause: "the name constraints of a CA are violated or cannot be checked",
    remedy: "Use permitted names, version 3 and CA:FALSE, and avoid P-521 CAs, ECDSA with \
             SHA-512 and critical policies",
};
pub(super) const NOT_A_CA: Defect = Defect {
    cause: "an issuer is not a CA",
    remedy: "Use an issuer with CA:TRUE and the key usage keyCertSign",
};
pub(super) const PATH_LENGTH: Defect = Defect {
    cause: "the chain exceeds the path length limit of a CA",
    remedy: "Use fewer intermediate CAs",
};
pub(super) const POLICY: Defect = Defect {
    cause: "a certificate requires or maps policies, which is not supported",
    remedy: "Use a chain without requireExplicitPolicy and policyMappings",
};
pub(super) const SIGNATURE_ALGORITHM: Defect = Defect {
    cause: "a certificate has an unsupported signature algorithm, such as SHA-1",
    remedy: "Sign it with SHA-256, SHA-384 or SHA-512",
};
pub(super) const TOO_COMPLEX: Defect = Defect {
    cause: "the chain has too many possible issuers",
    remedy: "Remove unneeded certificates from the chain and from the trusted CAs",
};
