//! The configuration of a node whose operator supplies certificates, with etcd's semantics.

use std::fmt::Display;
use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use hstore_net::pem::{self, TlsError};
use hstore_net::x509::{Verifier, certified_key};
use hstore_proto::hstore::v1::CertificateInfo;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::server::danger::ClientCertVerifier;
use tokio_rustls::rustls::sign::CertifiedKey;

use crate::caller::{Access, CertificateRule, Grant};
use crate::certificate::{describe, sha256};
use crate::config::{Config, PortConfig, Protocol, Server};
use crate::error::SecurityError;
use crate::revocation::{self, Checked, RevocationList, Serials};

/// A larger file is rejected.
const FILE_BYTES_MAX: u64 = 16 * 1024 * 1024;

/// The operator's files. A port without files is plaintext.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Supplied {
    /// The files of the client port.
    pub client: Option<PortFiles>,
    /// The files of the peer port.
    pub peer: Option<PortFiles>,
    /// Whether clients without a certificate have full access while authentication is disabled.
    pub allows_anonymous: bool,
}

/// The files and checks of one port.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PortFiles {
    /// The certificate chain and private key that the port presents.
    pub identity: (PathBuf, PathBuf),
    /// Those to present to other nodes, if they differ.
    pub client_identity: Option<(PathBuf, PathBuf)>,
    /// The CA certificates. With them, every connection needs a certificate.
    pub trusted_ca: Option<PathBuf>,
    /// Certificate revocation lists, in PEM or DER format.
    pub crl: Option<PathBuf>,
    /// Whether the common name of a client's certificate is its user.
    pub names_user: bool,
    /// If not empty, a certificate must have one of these common names.
    pub allowed_common_names: Vec<String>,
    /// If not empty, a certificate must be valid for one of these hosts.
    pub allowed_hosts: Vec<String>,
    /// Whether a certificate must name the address that its connection comes from.
    pub checks_address: bool,
}

impl Supplied {
    /// Returns a hash of the contents of all files, to detect changes.
    pub fn digest(&self) -> [u8; 32] {
        let ports = self.client.iter().chain(&self.peer);
        let paths = ports.flat_map(|port| {
            let identities = [&port.identity].into_iter().chain(&port.client_identity);
            let identities = identities.flat_map(|(chain, key)| [chain, key]);
            identities.chain(&port.trusted_ca).chain(&port.crl)
        });
        let hashes = paths.flat_map(|path| sha256(&read(path).unwrap_or_default()));
        sha256(&hashes.collect::<Vec<u8>>())
    }

    /// Reads the revocation lists of the client port and of the peer port.
    pub(crate) fn read_revoked(&self) -> [Result<Serials, SecurityError>; 2] {
        [&self.client, &self.peer].map(|files| {
            let Some(path) = files.as_ref().and_then(|files| files.crl.as_deref()) else {
                return Ok(Serials::new());
            };
            let reason = "it is not a certificate revocation list in PEM or DER format";
            revocation::parse(&read(path)?).ok_or_else(|| unusable(path, reason))
        })
    }

    /// Loads everything but the revocation lists, which are in the order of `read_revoked`.
    pub(crate) fn load(
        &self,
        protocol: &Protocol,
        [client_list, peer_list]: &[Arc<RevocationList>; 2],
    ) -> Result<Config, SecurityError> {
        let mut config = Config::default();
        let found = &mut config.certificates;
        if let Some(files) = &self.client {
            let grant = if files.names_user {
                Grant::User
            } else {
                Grant::Open
            };
            let anonymous = if self.allows_anonymous {
                Access::Open
            } else {
                Access::Anonymous
            };
            config.client = files.load(
                "client-port",
                grant,
                anonymous,
                protocol,
                client_list,
                found,
            )?;
        }
        if let Some(files) = &self.peer {
            config.peer = files.load(
                "peer-port",
                Grant::Peer,
                Access::Peer,
                protocol,
                peer_list,
                found,
            )?;
        }
        Ok(config)
    }
}

impl PortFiles {
    /// Loads the files, and adds the certificates in them to `found`.
    fn load(
        &self,
        role: &str,
        grant: Grant,
        without_certificate: Access,
        protocol: &Protocol,
        list: &Arc<RevocationList>,
        found: &mut Vec<CertificateInfo>,
    ) -> Result<PortConfig, SecurityError> {
        let mut note = |role: &str, path: &Path, certificates: &[CertificateDer<'_>]| {
            for der in certificates {
                let info = describe(role, &path.display().to_string(), der);
                found.extend((!found.contains(&info)).then_some(info));
            }
        };
        let (verifier, roots) = if let Some(path) = &self.trusted_ca {
            let roots = read_certificates(path)?;
            note("ca", path, &roots);
            let (roots, skipped) = Verifier::new(&roots).map_err(|error| unusable(path, error))?;
            for (index, reason) in skipped {
                let file = path.display();
                let position = index + 1;
                tracing::warn!(%file, position, %reason, "ignoring a trusted certificate");
            }
            let roots = Arc::new(roots);
            let verifier: Arc<dyn ClientCertVerifier> = Arc::new(Checked {
                inner: Arc::clone(&roots),
                list: Arc::clone(list),
                peer_rule: None,
            });
            (verifier, roots)
        } else {
            // The node's own chain is included, because a host may have no system roots.
            let mut roots = Verifier::system();
            if let Some(last) = read_certificates(&self.identity.0)?.pop() {
                let _unusable = roots.trust(last);
            }
            (WebPkiClientVerifier::no_client_auth(), Arc::new(roots))
        };
        let mut load = |files: &(PathBuf, PathBuf)| {
            let identity = read_identity(files)?;
            note(role, &files.0, &identity.cert[..1]);
            // This is not an error, because the remote ends may trust other certificates.
            if let Some(reason) =
                roots.find_defect(&identity.cert, hstore_net::clock::certificate_time())
            {
                let file = files.0.display();
                tracing::warn!(%file, %reason, "peers and clients may refuse this certificate");
            }
            Ok::<_, SecurityError>(identity)
        };
        let own = load(&self.identity)?;
        let outgoing = match &self.client_identity {
            Some(files) => load(files)?,
            None => own.clone(),
        };
        let config = protocol.server(Arc::clone(&verifier), own)?;
        let rule = CertificateRule {
            grant,
            common_names: self.allowed_common_names.clone(),
            hosts: self.allowed_hosts.clone(),
            checks_address: self.checks_address,
        };
        let trusted_ca = self.trusted_ca.as_ref().map(|_path| Arc::clone(&roots));
        let servers = Checked {
            inner: roots,
            list: Arc::clone(list),
            peer_rule: matches!(grant, Grant::Peer).then(|| rule.clone()),
        };
        Ok(PortConfig {
            server: Some(Server {
                config,
                verifier,
                with_certificate: rule,
                without_certificate,
            }),
            dialer: Some(protocol.client(Arc::new(servers), Some(outgoing))?),
            rejects_plaintext: true,
            trusted_ca,
        })
    }
}

fn read_identity((chain, key): &(PathBuf, PathBuf)) -> Result<CertifiedKey, SecurityError> {
    let certificates = read_certificates(chain)?;
    let loaded = pem::private_key(&read(key)?).and_then(|key| certified_key(certificates, &key));
    loaded.map_err(|error| match error {
        TlsError::KeyMismatch => unusable(key, format!("it is not the key of {}", chain.display())),
        TlsError::UnusableCertificate(_) => invalid(chain, &error),
        _ => invalid(key, &error),
    })
}

/// Returns at least one certificate.
fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, SecurityError> {
    pem::certificates(&read(path)?).map_err(|error| invalid(path, &error))
}

fn invalid(path: &Path, error: &TlsError) -> SecurityError {
    let hint = error.hint().map(|hint| format!("; {hint}"));
    let position = error.position_in(path);
    let hint = hint.unwrap_or_default();
    unusable(path, format!("{error}{position}{hint}"))
}

fn read(path: &Path) -> Result<Vec<u8>, SecurityError> {
    let mut bytes = Vec::new();
    let result =
        File::open(path).and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut bytes));
    match result.map_err(|error| unusable(path, error))? as u64 {
        FILE_BYTES_MAX => Err(unusable(path, "it is too large to be a certificate or key")),
        _ => Ok(bytes),
    }
}

fn unusable(path: &Path, reason: impl Display) -> SecurityError {
    SecurityError::File {
        path: path.to_owned(),
        reason: reason.to_string(),
    }
}
