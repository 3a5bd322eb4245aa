//! Client TLS configuration for the etcd import.
//!
//! Invariants:
//! - The server's certificate and host name are always verified.
//! - All files are parsed before connecting, and errors name the invalid file.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use hstore_core::error::ErrorCode;
use hstore_net::pem::{self, TlsError};
use hstore_term::CommandError;
use tokio_rustls::rustls::{ClientConfig, RootCertStore, crypto};
use tonic::transport::{ClientTlsConfig, Identity};

/// The ALPN identifier of HTTP/2.
pub(super) const ALPN: &[u8] = b"h2";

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
}

/// The TLS configuration for all etcd endpoints.
#[derive(Clone)]
pub(super) struct Tls {
    /// Used by the preflight check.
    pub(super) config: Arc<ClientConfig>,
    /// The same configuration for gRPC.
    pub(super) grpc: ClientTlsConfig,
    files: TlsFiles,
}

impl Tls {
    pub(super) fn read(files: &TlsFiles) -> Result<Tls, CommandError> {
        Tls::load(files).map_err(|error| command_error(&error))
    }

    fn load(files: &TlsFiles) -> Result<Tls, TlsError> {
        let in_file = |path: Option<&Path>, error: TlsError| match path {
            Some(path) => error.in_file(path),
            None => error,
        };
        let cacert = files.cacert.as_deref();
        let ca = cacert.map(pem::read).transpose()?;
        let roots = pem::roots(ca.as_deref()).map_err(|error| in_file(cacert, error))?;
        let mut grpc = ClientTlsConfig::new().trust_anchors(roots.roots.clone());
        let tls = match &files.identity {
            None => hstore_net::tls::Tls::from_pem(ca.as_deref(), None)?,
            Some((cert, key)) => {
                let (cert_pem, key_pem) = (pem::read(cert)?, pem::read(key)?);
                pem::certificates(&cert_pem).map_err(|error| error.in_file(cert))?;
                grpc = grpc.identity(Identity::from_pem(&cert_pem, &key_pem));
                hstore_net::tls::Tls::from_pem(ca.as_deref(), Some((&cert_pem, &key_pem)))
                    .map_err(|error| error.in_file(key))?
            }
        };
        Ok(Tls {
            config: Arc::clone(tls.config()),
            grpc,
            files: files.clone(),
        })
    }

    /// Describes the trusted CAs for error messages.
    pub(super) fn describe_roots(&self) -> String {
        match &self.files.cacert {
            Some(path) => format!("a CA in {}", path.display()),
            None => "a CA trusted by this machine".to_owned(),
        }
    }

    pub(super) fn client_cert_path(&self) -> Option<&Path> {
        let identity = self.files.identity.as_ref();
        identity.map(|(cert, _key)| cert.as_path())
    }
}

/// Returns a configuration that trusts no certificate, which is enough to detect TLS support.
pub(super) fn probe_config() -> Result<Arc<ClientConfig>, CommandError> {
    let builder = ClientConfig::builder_with_provider(Arc::new(crypto::ring::default_provider()))
        .with_safe_default_protocol_versions()
        .map_err(|error| CommandError::new(ErrorCode::Internal, error.to_string()))?
        .with_root_certificates(RootCertStore::empty());
    Ok(Arc::new(builder.with_no_client_auth()))
}

fn command_error(error: &TlsError) -> CommandError {
    let converted = CommandError::new(error.code(), error.to_string());
    match (error.cause(), error.hint()) {
        (TlsError::Io(cause), _) => converted.exit(CommandError::from_io("", cause).exit),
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
        let tls = Tls::read(&files).unwrap();
        assert!(tls.config.client_auth_cert_resolver.has_certs());
        assert!(tls.describe_roots().contains("/cert"));
    }

    #[test]
    fn invalid_file_error_names_the_file() {
        let dir = TestDir(TempDir::new().unwrap());
        let (one, other) = (pair(), pair());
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
            let error = Tls::read(&files).err().expect("invalid file");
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
