//! Keeps a node's TLS configuration current: follows the replicated trust document, renews the
//! node's certificate and reloads the operator's files.
//!
//! Invariants:
//! - `tls/trust.json` holds the newest document that the node has seen, so the node can reach its
//!   peers before it has opened its log.
//! - The document in effect never goes back, although the applied state can after a crash.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use hstore_core::auth::ROOT_USER;
use hstore_core::error::ErrorCode;
use hstore_core::error::IoContext as _;
use hstore_core::trust::TrustDocument;
use hstore_node::Identity;
use hstore_storage::os::{MirroredFile, replace_file};
use hstore_term::{CommandError, command_error};
use hstore_tls::{NodeNames, Security, Supplied, TlsMode, Trust};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use super::{security_error, trust_error};
use crate::serve::errors::REJOIN_HINT;

const DIR: &str = "tls";
pub(crate) const TRUST_FILE: MirroredFile = MirroredFile {
    name: "tls/trust.json",
    is_valid: |bytes| decode(bytes).is_ok(),
};
const ADMIN_FILE: &str = "admin.pem";

/// An empty file that takes the place of a removed member's keys.
const REMOVED_FILE: &str = "REMOVED";

/// How often the clock and the operator's files are checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The delay after a failure to store the certificates.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// How long changed files must stay the same before they are loaded.
const SETTLE_TIME: Duration = Duration::from_millis(200);

/// The contents of `TRUST_FILE`.
#[derive(Serialize, Deserialize)]
struct Stored {
    /// 0 until the founder has replicated the document.
    version: u64,
    trust: serde_json::Value,
}

/// The TLS state of a node whose cluster has, or may get, its own CA.
#[derive(Clone, Debug)]
pub(crate) struct Certificates {
    pub(crate) security: Security,
    pub(crate) names: NodeNames,
    pub(crate) data: PathBuf,
    /// When the stored `ADMIN_FILE` expires.
    pub(crate) admin_expires_s: Arc<AtomicI64>,
}

/// Reads the trust document of a data directory, with its version.
pub(crate) fn load(data: &Path) -> Result<Option<(u64, Trust)>, CommandError> {
    if is_erased(data) {
        let data = data.display();
        return Err(command_error!(
            NodeRemoved,
            "the node in {data} was removed from its cluster"
        )
        .hint(REJOIN_HINT));
    }
    let path = data.join(TRUST_FILE.name);
    let decoded = match TRUST_FILE.read(data) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            // A node that had a CA must not start in plaintext.
            let admin = fs::read_to_string(data.join(DIR).join(ADMIN_FILE));
            if !admin.is_ok_and(|pem| pem.contains("PRIVATE KEY")) {
                return Ok(None);
            }
            Err(command_error!(DataCorrupt, "the file is missing"))
        }
        bytes => decode(&bytes.io_context(path.display())?),
    };
    decoded.map(Some).map_err(|error| {
        CommandError::new(
            error.code,
            format!("{}: {}", path.display(), error.message()),
        )
        .hint("copy this file from another member; without one, run hstore-server recover")
    })
}

fn decode(bytes: &[u8]) -> Result<(u64, Trust), CommandError> {
    let stored: Stored = serde_json::from_slice(bytes)
        .map_err(|_invalid| command_error!(DataCorrupt, "the file is damaged"))?;
    let trust = Trust::decode(stored.trust.to_string().as_bytes()).map_err(trust_error)?;
    Ok((stored.version, trust))
}

/// Deletes the files with the keys of a removed member. Other files in their directory may be the
/// operator's.
pub(crate) fn erase(data: &Path) -> io::Result<()> {
    let dir = data.join(DIR);
    if !TRUST_FILE.exists(data) {
        return Ok(());
    }
    // Without the marker, the node would start again in plaintext.
    replace_file(&dir.join(REMOVED_FILE), b"")?;
    if dir.join(ADMIN_FILE).exists() {
        fs::remove_file(dir.join(ADMIN_FILE))?;
    }
    TRUST_FILE.remove(data)
}

pub(crate) fn is_erased(data: &Path) -> bool {
    data.join(DIR).join(REMOVED_FILE).exists()
}

/// Returns whether the trust document was erased, or is damaged together with its copy.
pub(crate) fn is_lost(data: &Path) -> bool {
    load(data).is_err_and(|it| matches!(it.code, ErrorCode::NodeRemoved | ErrorCode::DataCorrupt))
}

/// Replaces a lost trust document for a recovery, with that of the recovered state.
pub(crate) fn restore_trust(data: &Path, document: &TrustDocument) -> Result<(), CommandError> {
    if !is_lost(data) {
        return Ok(());
    }
    let dir = data.join(DIR);
    let trust = Trust::decode(&document.bytes).map_err(trust_error)?;
    let restore = || {
        TRUST_FILE.write(data, encode(document.version, &trust).as_bytes())?;
        if is_erased(data) {
            fs::remove_file(dir.join(REMOVED_FILE))?;
        }
        File::open(&dir)?.sync_all()
    };
    Ok(restore().io_context(dir.display())?)
}

fn encode(version: u64, trust: &Trust) -> String {
    let trust = serde_json::from_slice(&trust.encode()).expect("the document is JSON");
    serde_json::to_string_pretty(&Stored { version, trust }).expect("a JSON value serializes")
}

/// Puts a document into effect without storing it, before the node knows its names.
pub(crate) fn use_provisionally(
    security: &Security,
    (version, trust): (u64, Trust),
) -> Result<(), CommandError> {
    let names = NodeNames {
        member: None,
        hosts: Vec::new(),
        // A shorter one would tolerate less clock offset than the final certificate.
        lifetime: Duration::from_hours(11 * 24),
    };
    let result = security.set_managed(version, Arc::new(trust), &names);
    result.map_err(security_error)
}

impl Certificates {
    /// Binds the node's certificate to its member, unless it is already.
    pub(crate) fn bind_to(&mut self, identity: &Identity) -> Result<(), CommandError> {
        let member = Some((identity.cluster, identity.node));
        if std::mem::replace(&mut self.names.member, member) == member {
            return Ok(());
        }
        self.refresh()
    }

    /// Stores the document in effect, if there is one, and issues new certificates.
    pub(crate) fn refresh(&self) -> Result<(), CommandError> {
        let current = self.security.trust();
        current.map_or(Ok(()), |(version, trust)| self.install(version, trust))
    }

    /// Stores a document and puts it into effect. A disk error does not prevent the latter, since an
    /// expired or revoked certificate would be worse.
    pub(crate) fn install(&self, version: u64, trust: Arc<Trust>) -> Result<(), CommandError> {
        if trust.is_redated() {
            tracing::warn!(
                "the CA's dates do not match this host's clock, so tls/ca.pem has corrected ones; \
                 if the clock is right, give that file to the clients"
            );
        }
        let saved = self.save(version, &trust);
        let result = self.security.set_managed(version, trust, &self.names);
        result.map_err(security_error).and(saved)
    }

    fn save(&self, version: u64, trust: &Trust) -> Result<(), CommandError> {
        let dir = self.data.join(DIR);
        let mut files = Vec::new();
        let mut admin_expires_s = 0;
        // Local tools use TLS once these files exist, so all members must accept it by then.
        if trust.mode() >= TlsMode::Prefer {
            let admin = trust.issue_client(ROOT_USER, self.names.lifetime);
            let admin = admin.map_err(trust_error)?;
            admin_expires_s = admin.expires_s;
            files.push(("ca.pem", trust.ca_pem()));
            files.push((ADMIN_FILE, admin.certificate_pem + &admin.key_pem));
        }
        let write = || {
            DirBuilder::new().recursive(true).mode(0o700).create(&dir)?;
            TRUST_FILE.write(&self.data, encode(version, trust).as_bytes())?;
            for (name, text) in &files {
                replace_file(&dir.join(name), text.as_bytes())?;
            }
            File::open(&self.data)?.sync_all()
        };
        write().io_context(dir.display())?;
        self.admin_expires_s
            .store(admin_expires_s, Ordering::Relaxed);
        Ok(())
    }

    /// Returns whether a certificate is past two thirds of its lifetime, or was issued in the future.
    /// Each counts by its own dates, by both the host's clock and the cluster's time, because either can
    /// be corrected at any moment.
    fn is_due(&self, trust: &Trust) -> bool {
        let mut own = self.security.certificates();
        own.retain(|it| it.role != "ca");
        let admin =
            (trust.mode() >= TlsMode::Prefer).then(|| self.admin_expires_s.load(Ordering::Relaxed));
        let cluster = hstore_term::clock::now();
        let host = hstore_term::clock::host_time();
        let earliest = cluster.min(host);
        let latest = cluster.max(host);
        let lifetime = self.names.lifetime;
        let mut expiries = own.iter().map(|it| it.expires_s).chain(admin);
        own.iter()
            .any(|it| it.valid_from_s > earliest.as_secs().cast_signed())
            || expiries.any(|expires_s| {
                let left = Duration::from_secs(expires_s.unsigned_abs()).saturating_sub(latest);
                !(lifetime / 3..=lifetime).contains(&left)
            })
    }

    /// Applies each newer document, and renews the certificates when they are due.
    pub(crate) async fn maintain(self, mut documents: watch::Receiver<TrustDocument>) {
        loop {
            let document = documents.borrow_and_update().clone();
            let current = self.security.trust();
            let version = current.as_ref().map_or(0, |(version, _)| *version);
            let is_due = current
                .as_ref()
                .is_some_and(|(_, trust)| self.is_due(trust));
            let mut limit = current.map_or(Duration::from_hours(1), |_| CHECK_INTERVAL);
            if document.version > version || is_due {
                let this = self.clone();
                let update = spawn_blocking(move || {
                    if document.version <= version {
                        return this.refresh();
                    }
                    let trust = Trust::decode(&document.bytes).map_err(trust_error)?;
                    this.install(document.version, Arc::new(trust))
                });
                if let Ok(Err(error)) = update.await {
                    tracing::error!(%error, "cannot update the certificates");
                    limit = RETRY_INTERVAL.min(self.names.lifetime / 3);
                } else {
                    tracing::info!("issued a new node certificate");
                }
            }
            if let Ok(Err(_stopped)) = timeout(limit, documents.changed()).await {
                return;
            }
        }
    }
}

/// Reloads the operator's files whenever they change. Unusable certificates leave the previous
/// configuration in effect, since a certificate and its key are rarely replaced at the same instant.
pub(super) async fn reload(security: Security, supplied: Supplied) {
    // The files may have changed since they were loaded, so the first check always loads them.
    let mut seen = None;
    loop {
        sleep(CHECK_INTERVAL).await;
        let security = security.clone();
        let supplied = supplied.clone();
        let check = spawn_blocking(move || {
            let digest = supplied.digest();
            if seen == Some(digest) {
                return digest;
            }
            // An unusable revocation list refuses connections, so it must not be one that is still
            // being written.
            std::thread::sleep(SETTLE_TIME);
            if let Some(seen) = seen.filter(|_| supplied.digest() != digest) {
                return seen;
            }
            match security.reload_supplied(&supplied) {
                Err(error) => tracing::warn!(%error, "keeping the previous certificates"),
                Ok(()) if seen.is_some() => tracing::info!("reloaded the certificates"),
                Ok(()) => {}
            }
            for error in security.revocation_errors() {
                tracing::error!(
                    error,
                    "cannot use a revocation list; refusing new connections"
                );
            }
            digest
        });
        seen = check.await.ok();
    }
}
