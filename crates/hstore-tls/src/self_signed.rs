//! Self-signed certificates, as for etcd's `--auto-tls`. They encrypt connections, but authenticate
//! neither end.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use hstore_net::x509::Verifier;
use rcgen::{CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, KeyPair};
use time::{Duration, OffsetDateTime};
use tokio_rustls::rustls::client::danger::{
    HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier,
};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::{DigitallySignedStruct, Error, SignatureScheme};

use crate::certificate::{Fields, now_s};
use crate::config::Config;
use crate::error::{SecurityError, TrustError};
use crate::revocation::forward_signatures;
use crate::validity::{self, EARLIEST_S};

/// Creates a certificate for `hosts` and its key at the given paths, unless both files exist.
/// One that was dated by an unset clock is replaced. Returns whether it created them.
pub fn create_self_signed(
    (certificate, key): &(PathBuf, PathBuf),
    hosts: Vec<String>,
    years: u16,
) -> Result<bool, SecurityError> {
    if certificate.exists() && key.exists() && !is_misdated(certificate) {
        return Ok(false);
    }
    let (certificate_pem, key_pem) = generate(hosts, years)?;
    // Otherwise a crash could leave the new key beside an old certificate.
    let _may_be_absent = fs::remove_file(certificate);
    for (path, text) in [(key, key_pem), (certificate, certificate_pem)] {
        write(path, &text).map_err(|error| SecurityError::File {
            path: path.clone(),
            reason: format!("{error}; make its directory writable"),
        })?;
    }
    Ok(true)
}

fn is_misdated(certificate: &Path) -> bool {
    let fields = Fields::from_pem(&fs::read_to_string(certificate).unwrap_or_default());
    fields.is_some_and(|fields| {
        (fields.expires_s..now_s()).contains(&EARLIEST_S) && fields.valid_from_s == 0
    })
}

fn generate(hosts: Vec<String>, years: u16) -> Result<(String, String), TrustError> {
    let key = KeyPair::generate()?;
    let now = validity::now();
    let mut params = CertificateParams::new(hosts)?;
    params.distinguished_name = DistinguishedName::new();
    params
        .distinguished_name
        .push(DnType::OrganizationName, "hstore");
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    params.not_before = OffsetDateTime::UNIX_EPOCH;
    params.not_after = now.saturating_add(Duration::days(365 * i64::from(years)));
    Ok((params.self_signed(&key)?.pem(), key.serialize_pem()))
}

fn write(path: &Path, text: &str) -> io::Result<()> {
    let dir = path.with_file_name("");
    let temporary = path.with_extension("tmp");
    DirBuilder::new().recursive(true).mode(0o700).create(&dir)?;
    let mut options = File::options();
    options.write(true).create(true).truncate(true).mode(0o600);
    let mut file = options.open(&temporary)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    fs::rename(temporary, path)?;
    File::open(dir.join("."))?.sync_all()
}

impl Config {
    /// Makes connections to the client ports, or to the peer ports, accept any certificate.
    pub(crate) fn without_server_verification(mut self, skips: [bool; 2]) -> Config {
        for (port, skips) in [&mut self.client, &mut self.peer].into_iter().zip(skips) {
            if skips && let Some(dialer) = &mut port.dialer {
                let verifier = Arc::new(AnyServer::default());
                Arc::make_mut(dialer)
                    .dangerous()
                    .set_certificate_verifier(verifier);
            }
        }
        self
    }
}

/// Checks only that a server has the key of its certificate.
#[derive(Debug, Default)]
struct AnyServer {
    inner: Verifier,
}

impl ServerCertVerifier for AnyServer {
    fn verify_server_cert(
        &self,
        _leaf: &CertificateDer<'_>,
        _rest: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    forward_signatures!();
}
