//! Finds and validates the path from a certificate to a trusted one.
//!
//! Invariants:
//! - Every certificate of an accepted path has passed [`Search::check`], even if webpki found it.
//! - Only webpki implements name constraints. The fallback refuses an issuer that has any.

use std::{iter, ptr};

use tokio_rustls::rustls::pki_types::{CertificateDer, UnixTime};
use tokio_rustls::rustls::{CertificateError, Error};
use webpki::{EndEntityCert, ExtendedKeyUsageValidator, KeyPurposeIdIter, VerifiedPath};
use x509_parser::prelude::{ExtendedKeyUsage, ParsedExtension, X509Version};

use super::certificate::Certificate;
use super::defect;
use super::signature;
use super::verifier::Verifier;

/// The fallback refuses a chain after this many steps. It takes one for each issuer that it tries
/// and for each signature.
const STEPS_MAX: usize = 32;

/// webpki sees only this many intermediates, because it may try them in every order.
const WEBPKI_INTERMEDIATES_MAX: usize = 4;

/// Returns whether the required usage is listed.
pub(super) type Usage = fn(&ExtendedKeyUsage<'_>) -> bool;

pub(super) fn verify(
    roots: &Verifier,
    leaf: &CertificateDer<'_>,
    rest: &[CertificateDer<'_>],
    usage: Usage,
    now: UnixTime,
) -> Result<(), Error> {
    let parsed = Certificate::parse(leaf)?;
    let intermediates = rest.iter().map(|der| Certificate::parse(der));
    let mut search = Search {
        roots,
        intermediates: &intermediates.collect::<Result<Vec<_>, _>>()?,
        usage,
        now,
        steps: 0,
    };
    search.check(&parsed, 0)?;
    if roots.certificates.contains(leaf) || search.webpki_accepts(leaf, rest) {
        return Ok(());
    }
    search.extend(&[&parsed])
}

/// The verification of one chain. Paths start with the leaf.
struct Search<'a> {
    roots: &'a Verifier,
    intermediates: &'a [Certificate<'a>],
    usage: Usage,
    now: UnixTime,
    steps: usize,
}

impl Search<'_> {
    fn webpki_accepts(&self, leaf: &CertificateDer<'_>, rest: &[CertificateDer<'_>]) -> bool {
        let anchors = &self.roots.anchors;
        let rest = &rest[..rest.len().min(WEBPKI_INTERMEDIATES_MAX)];
        // webpki ignores key usage, and most of the root, such as its expiry and its CA flag.
        let is_valid = |path: &VerifiedPath<'_>| {
            let root = anchors.iter().position(|own| ptr::eq(own, path.anchor()))?;
            let middle: Vec<_> = path
                .intermediate_certificates()
                .map(webpki::Cert::der)
                .collect();
            let all = iter::once(leaf)
                .chain(&middle)
                .chain([&self.roots.certificates[root]]);
            let all: Vec<_> = all
                .map(|der| Certificate::parse(der).ok())
                .collect::<Option<_>>()?;
            self.check_issuers(&Vec::from_iter(&all)).ok()
        };
        let check = |path: &VerifiedPath<'_>| is_valid(path).ok_or(webpki::Error::UnknownIssuer);
        // webpki verifies up to 100 signatures, so it gets only the fast algorithms.
        let algorithms = webpki::ALL_VERIFICATION_ALGS;
        EndEntityCert::try_from(leaf).is_ok_and(|leaf| {
            leaf.verify_for_usage(
                algorithms,
                anchors,
                rest,
                self.now,
                AnyUsage,
                None,
                Some(&check),
            )
            .is_ok()
        })
    }

    /// The fallback: searches depth first for issuers that complete `path`.
    fn extend(&mut self, path: &[&Certificate<'_>]) -> Result<(), Error> {
        let name = path[path.len() - 1].x509.issuer.as_raw();
        let unknown = Error::from(CertificateError::UnknownIssuer);
        let mut errors = Vec::new();
        let roots = iter::zip(&self.roots.subjects, &self.roots.certificates);
        for (_, root) in roots.filter(|(subject, _)| subject.as_ref() == name) {
            self.step()?;
            let root = Certificate::parse(root)?;
            match self.validate(&[path, &[&root]].concat()) {
                Ok(()) => return Ok(()),
                Err(error) => errors.push(error),
            }
        }
        for issuer in self.intermediates {
            if issuer.x509.subject.as_raw() == name && !is_repeated(issuer, path) {
                self.step()?;
                match self.extend(&[path, &[issuer]].concat()) {
                    Ok(()) => return Ok(()),
                    Err(error) => errors.push(error),
                }
            }
        }
        // A bad signature only means that the issuer is another CA of the same name.
        errors.retain(|error| *error != unknown && *error != CertificateError::BadSignature.into());
        Err(errors.pop().unwrap_or(unknown))
    }

    /// Validates a complete path of the fallback.
    fn validate(&mut self, path: &[&Certificate<'_>]) -> Result<(), Error> {
        // Starting at the root, no time is spent on a key that the remote end made up.
        for pair in path.windows(2).rev() {
            self.step()?;
            let child = &pair[0].x509;
            let issuer = pair[1];
            issuer.check_key()?;
            let message = child.tbs_certificate.as_ref();
            let signed = &child.signature_value.data;
            signature::verify(issuer, pair[0].signature_algorithm, message, signed)?;
        }
        self.check_issuers(path)?;
        let mut extensions = path[1..].iter().flat_map(|issuer| issuer.extensions());
        if extensions.any(|extension| matches!(extension, ParsedExtension::NameConstraints(_))) {
            return Err(defect::NAME_CONSTRAINTS.into());
        }
        Ok(())
    }

    fn check_issuers(&self, path: &[&Certificate<'_>]) -> Result<(), Error> {
        for (index, issuer) in path.iter().enumerate().skip(1) {
            let is_ca = match issuer.x509.version {
                X509Version::V3 => issuer.x509.is_ca(),
                _ => index == path.len() - 1,
            };
            if !is_ca {
                return Err(defect::NOT_A_CA.into());
            }
            if is_repeated(issuer, &path[..index]) {
                return Err(CertificateError::UnknownIssuer.into());
            }
            self.check(issuer, index)?;
        }
        Ok(())
    }

    /// Checks the certificate at `index` of a path.
    fn check(&self, certificate: &Certificate<'_>, index: usize) -> Result<(), Error> {
        certificate.check()?;
        let validity = certificate.x509.validity();
        let now = self.now.as_secs() as i64;
        let is_expired = now > validity.not_after.timestamp();
        if is_expired || now < validity.not_before.timestamp() {
            return Err(match index {
                0 if is_expired => CertificateError::Expired.into(),
                0 => CertificateError::NotValidYet.into(),
                _ => defect::CA_VALIDITY.into(),
            });
        }
        certificate
            .extensions()
            .try_for_each(|extension| match extension {
                ParsedExtension::ExtendedKeyUsage(usage) if !usage.any && !(self.usage)(usage) => {
                    Err(CertificateError::InvalidPurpose.into())
                }
                ParsedExtension::KeyUsage(usage) if index > 0 && !usage.key_cert_sign() => {
                    Err(defect::NOT_A_CA.into())
                }
                ParsedExtension::BasicConstraints(basic) => match basic.path_len_constraint {
                    Some(max) if index.saturating_sub(1) > max as usize => {
                        Err(defect::PATH_LENGTH.into())
                    }
                    _ => Ok(()),
                },
                _ => Ok(()),
            })
    }

    fn step(&mut self) -> Result<(), Error> {
        self.steps += 1;
        if self.steps > STEPS_MAX {
            return Err(defect::TOO_COMPLEX.into());
        }
        Ok(())
    }
}

/// Returns whether `path` has a certificate that Go takes to be the same as `issuer`.
fn is_repeated(issuer: &Certificate<'_>, path: &[&Certificate<'_>]) -> bool {
    path.iter().any(|other| {
        other.x509.subject.as_raw() == issuer.x509.subject.as_raw()
            && other.key() == issuer.key()
            && other.names() == issuer.names()
    })
}

/// Leaves the extended key usage to [`Search::check`], which knows `anyExtendedKeyUsage`.
struct AnyUsage;

impl ExtendedKeyUsageValidator for AnyUsage {
    fn validate(&self, mut usages: KeyPurposeIdIter<'_, '_>) -> Result<(), webpki::Error> {
        usages.try_for_each(|usage| usage.map(drop))
    }
}
