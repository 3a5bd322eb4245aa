//! Reads certificates and private keys in PEM format.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};

use hstore_core::error::ErrorCode;
use tokio_rustls::rustls::pki_types::pem::{self, PemObject as _};
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::{self, RootCertStore};

use crate::x509::Defect;

/// Maximum size of a PEM file, about four times that of a system CA bundle.
const FILE_BYTES_MAX: u64 = 1024 * 1024;

/// A certificate or private key that cannot be used.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TlsError {
    /// A file could not be read.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// A file is too large to be a PEM file.
    #[error("file exceeds the 1 MiB limit")]
    TooLarge,
    /// The PEM encoding is damaged.
    #[error("invalid PEM: {}", describe(.0))]
    InvalidPem(pem::Error),
    /// The input contains no certificate.
    #[error("no certificate found (expected PEM)")]
    NoCertificate,
    /// The input contains no private key.
    #[error("no private key found (expected PEM)")]
    NoPrivateKey,
    /// The private key needs a passphrase.
    #[error("encrypted private keys are not supported")]
    EncryptedKey,
    /// A CA certificate could not be parsed.
    #[error("invalid CA certificate: {0}")]
    InvalidCa(rustls::Error),
    /// The private key belongs to another certificate.
    #[error("certificate and key do not match")]
    KeyMismatch,
    /// The certificate or the private key is malformed or of an unsupported type.
    #[error("invalid certificate or key: {0}")]
    InvalidIdentity(rustls::Error),
    /// No CA was given, and the operating system trusts none.
    #[error("no system CA certificates found")]
    NoSystemRoots,
    /// One of the other errors, in a file.
    #[error("{}: {cause}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The error.
        cause: Box<TlsError>,
    },
    /// None of the CA certificates can be used.
    #[error("invalid CA certificate: {0}")]
    UnusableCa(Defect),
    /// The certificate to present cannot be used.
    #[error(transparent)]
    UnusableCertificate(#[from] Defect),
    /// The private key is malformed or of an unsupported type.
    #[error(
        "the private key is malformed or unsupported. Use P-256, P-384, P-521, Ed25519, or RSA \
         with 2048, 3072 or 4096 bits"
    )]
    UnsupportedKey,
}

impl TlsError {
    /// Adds the name of the file that caused the error.
    #[must_use]
    pub fn in_file(self, path: &Path) -> TlsError {
        TlsError::File {
            path: path.to_owned(),
            cause: Box::new(self),
        }
    }

    /// Returns the error without its file name.
    pub fn cause(&self) -> &TlsError {
        match self {
            TlsError::File { cause, .. } => cause.cause(),
            cause => cause,
        }
    }

    /// Returns the displayed text, followed by the [position](Self::position_in) in the file.
    pub fn message(&self) -> String {
        match self {
            TlsError::File { path, .. } => format!("{self}{}", self.position_in(path)),
            _ => self.to_string(),
        }
    }

    /// Returns a suffix that names the line of a damaged section, or an empty string. The parser's
    /// error has no position, so this reads the file again, unless it is a pipe or a device.
    pub fn position_in(&self, path: &Path) -> String {
        if matches!(self.cause(), TlsError::InvalidPem(_))
            && path.is_file()
            && let Some(line) = read(path).ok().and_then(|pem| first_damaged_line(&pem))
        {
            return format!(" in the section at line {line}");
        }
        String::new()
    }

    /// Returns the stable error code.
    pub fn code(&self) -> ErrorCode {
        match self {
            TlsError::File { .. } => ErrorCode::FileUnusable,
            _ => ErrorCode::TlsFailed,
        }
    }

    /// Returns a suggested remedy.
    pub fn hint(&self) -> Option<&'static str> {
        match self.cause() {
            TlsError::EncryptedKey => Some("decrypt it with openssl pkey -in FILE -out FILE2"),
            TlsError::KeyMismatch => {
                Some("use the private key that the certificate was issued for")
            }
            TlsError::InvalidPem(_) => Some("copy the file again from its source"),
            TlsError::NoSystemRoots => Some("specify the server's CA certificate"),
            _ => None,
        }
    }
}

/// Reads a file of at most 1 MiB. The error names the file.
pub fn read(path: &Path) -> Result<Vec<u8>, TlsError> {
    let mut bytes = Vec::new();
    match File::open(path).and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)) {
        Ok(len) if len as u64 > FILE_BYTES_MAX => Err(TlsError::TooLarge.in_file(path)),
        Ok(_len) => Ok(bytes),
        Err(error) => Err(TlsError::Io(error).in_file(path)),
    }
}

/// Returns the certificates in `pem`, of which there is at least one. Other items are skipped.
pub fn certificates(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let parsed: Result<Vec<_>, pem::Error> = CertificateDer::pem_slice_iter(pem).collect();
    match parsed.map_err(TlsError::InvalidPem)? {
        parsed if parsed.is_empty() => Err(TlsError::NoCertificate),
        parsed => Ok(parsed),
    }
}

/// Returns the CA certificates in `pem`, or the system's if it is `None`.
pub fn roots(pem: Option<&[u8]>) -> Result<Arc<RootCertStore>, TlsError> {
    static SYSTEM: LazyLock<Arc<RootCertStore>> = LazyLock::new(|| {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        Arc::new(roots)
    });
    let Some(pem) = pem else {
        let roots = (!SYSTEM.is_empty()).then(|| Arc::clone(&SYSTEM));
        return roots.ok_or(TlsError::NoSystemRoots);
    };
    let mut roots = RootCertStore::empty();
    for certificate in certificates(pem)? {
        roots.add(certificate).map_err(TlsError::InvalidCa)?;
    }
    Ok(Arc::new(roots))
}

/// Returns the first private key in `pem`. Other items are skipped.
pub fn private_key(pem: &[u8]) -> Result<PrivateKeyDer<'static>, TlsError> {
    let has = |marker: &[u8]| pem.windows(marker.len()).any(|part| part == marker);
    PrivateKeyDer::from_pem_slice(pem).map_err(|error| match error {
        _ if has(b"BEGIN ENCRYPTED PRIVATE KEY") || has(b"Proc-Type: 4,ENCRYPTED") => {
            TlsError::EncryptedKey
        }
        pem::Error::NoItemsFound => TlsError::NoPrivateKey,
        error => TlsError::InvalidPem(error),
    })
}

/// Returns the line on which the first damaged section starts.
fn first_damaged_line(pem: &[u8]) -> Option<usize> {
    let text = String::from_utf8_lossy(pem).replace("\r\n", "\n");
    let lines: Vec<&str> = text.split(['\r', '\n']).collect();
    let mut line = 1;
    for section in lines.chunk_by(|_, next| !next.starts_with("-----BEGIN ")) {
        if pem::from_buf(&mut section.join("\n").as_bytes()).is_err() {
            return Some(line);
        }
        line += section.len();
    }
    None
}

fn describe(error: &pem::Error) -> String {
    match error {
        pem::Error::MissingSectionEnd { .. } => "no matching END line".to_owned(),
        pem::Error::IllegalSectionStart { .. } => "a malformed BEGIN line".to_owned(),
        pem::Error::Base64Decode(_) => "invalid base64".to_owned(),
        error => error.to_string(),
    }
}

#[test]
fn errors_name_the_damaged_section() {
    let valid = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";
    let file = tempfile::NamedTempFile::new().unwrap();
    for (damaged, cause) in [
        (valid.replace("AAAA", "A*AA"), "invalid base64"),
        (
            valid.replacen("E-----", "E---", 1),
            "a malformed BEGIN line",
        ),
        (valid[..31].to_owned(), "no matching END line"),
    ] {
        for end in ["\n", "\r\n", "\r"] {
            let pem = format!("comment\n{valid}{damaged}").replace('\n', end);
            std::fs::write(&file, &pem).unwrap();
            let pem = pem.as_bytes();
            let original = PrivateKeyDer::from_pem_slice(pem).unwrap_err();
            for error in [
                certificates(pem).unwrap_err(),
                private_key(pem).unwrap_err(),
            ] {
                // Programs may match on the parser's error.
                assert_eq!(format!("{error:?}"), format!("InvalidPem({original:?})"));
                let message = error.in_file(file.path()).message();
                let expected = format!("invalid PEM: {cause} in the section at line 5");
                assert!(message.ends_with(&expected), "{message}");
            }
        }
    }
    let encrypted = valid
        .replace("CERTIFICATE", "EC PRIVATE KEY")
        .replace("AAAA", "Proc-Type: 4,ENCRYPTED");
    assert!(matches!(
        private_key(encrypted.as_bytes()),
        Err(TlsError::EncryptedKey)
    ));
}
