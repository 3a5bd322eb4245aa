//! The TLS files of the etcd import.
//!
//! Invariants:
//! - The server's certificate and host name are always verified.
//! - All files are parsed before connecting, and errors name the invalid file.

use std::path::PathBuf;

use hstore_core::error::CodedError;
use hstore_net::pem::TlsError;
use hstore_net::tls::Tls;

/// The files passed with `--cacert`, `--cert` and `--key`, as in etcdctl.
#[derive(Clone, Debug, Default)]
pub struct TlsFiles {
    /// The trusted CA certificates. Defaults to the system roots.
    pub cacert: Option<PathBuf>,
    /// The client certificate and its private key.
    pub identity: Option<(PathBuf, PathBuf)>,
}

impl TlsFiles {
    pub(super) fn any_set(&self) -> bool {
        self.cacert.is_some() || self.identity.is_some()
    }

    pub(super) fn read(&self) -> Result<Tls, CodedError> {
        let identity = self.identity.as_ref().map(|(cert, key)| (&**cert, &**key));
        Tls::from_files(self.cacert.as_deref(), identity).map_err(|error| coded_error(&error))
    }

    /// Describes the trusted CAs for error messages.
    pub(super) fn describe_roots(&self) -> String {
        match &self.cacert {
            Some(path) => format!("a CA in {}", path.display()),
            None => "a CA trusted by this machine".to_owned(),
        }
    }
}

fn coded_error(error: &TlsError) -> CodedError {
    let converted = CodedError::new(error.code(), error.message());
    match (error.cause(), error.hint()) {
        (TlsError::Io(cause), _) => CodedError {
            is_access_denied: cause.kind() == std::io::ErrorKind::PermissionDenied,
            ..converted
        },
        (TlsError::NoSystemRoots, _) => {
            converted.hint("pass etcd's CA certificate with --cacert FILE")
        }
        (_, Some(hint)) => converted.hint(hint),
        (_, None) => converted,
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use hstore_core::error::ErrorCode;
    use rcgen::{CertifiedKey, generate_simple_self_signed};
    use tempfile::TempDir;

    use super::*;

    fn pair() -> CertifiedKey<rcgen::KeyPair> {
        generate_simple_self_signed(["a".to_owned()]).unwrap()
    }

    struct TestDir(TempDir);

    impl TestDir {
        fn file(&self, name: &str, content: impl AsRef<[u8]>) -> PathBuf {
            let path = self.0.path().join(name);
            fs::write(&path, content).unwrap();
            path
        }
    }

    #[test]
    fn valid_pem_files_are_accepted() {
        let dir = TestDir(TempDir::new().unwrap());
        let pair = pair();
        let cert = dir.file("cert", pair.cert.pem());
        let key = dir.file("key", pair.signing_key.serialize_pem());
        let files = TlsFiles {
            cacert: Some(cert.clone()),
            identity: Some((cert, key)),
        };
        let tls = files.read().unwrap();
        assert!(tls.config().client_auth_cert_resolver.has_certs());
        assert!(files.describe_roots().contains("/cert"));
    }

    #[test]
    fn invalid_file_error_names_the_file() {
        let dir = TestDir(TempDir::new().unwrap());
        let one = pair();
        let other = pair();
        let cert = dir.file("cert", one.cert.pem());
        let key = dir.file("key", one.signing_key.serialize_pem());
        let other_key = dir.file("strange", other.signing_key.serialize_pem());
        let text = dir.file("text", "not a certificate");
        let truncated = dir.file("torn", &one.cert.pem()[..200]);
        let broken = dir.file(
            "broken",
            "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n",
        );
        let encrypted = dir.file(
            "locked",
            "-----BEGIN ENCRYPTED PRIVATE KEY-----\nAAAA\n-----END ENCRYPTED PRIVATE KEY-----\n",
        );
        let huge = dir.file("huge", vec![b'x'; (1 << 20) + 1]);
        let missing = dir.0.path().join("none");
        let read_error = |cacert: &PathBuf, identity: Option<(&PathBuf, &PathBuf)>| {
            let files = TlsFiles {
                cacert: Some(cacert.clone()),
                identity: identity.map(|(cert, key)| (cert.clone(), key.clone())),
            };
            let error = files.read().unwrap_err();
            assert_eq!(error.code, ErrorCode::FileUnusable, "{error}");
            error
        };
        for (cacert, identity, name, expected) in [
            (&text, None, "text", "no certificate"),
            (&key, None, "key", "no certificate"),
            (&truncated, None, "torn", "PEM"),
            (&broken, None, "broken", "invalid CA certificate"),
            (&huge, None, "huge", "1 MiB"),
            (&missing, None, "none", "No such file"),
            (&cert, Some((&text, &key)), "text", "no certificate"),
            (&cert, Some((&cert, &text)), "text", "no private key"),
            (&cert, Some((&cert, &encrypted)), "locked", "encrypted"),
            (&cert, Some((&cert, &other_key)), "strange", "do not match"),
            (&cert, Some((&missing, &key)), "none", "No such file"),
        ] {
            let error = read_error(cacert, identity).to_string();
            assert!(error.contains(name), "{name}: {error}");
            assert!(error.contains(expected), "{expected}: {error}");
        }
    }
}
