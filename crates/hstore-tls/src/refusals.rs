//! Remembers the peer certificates that a node refuses, for `doctor`. The refused peer sees only a
//! closed connection.
//!
//! Invariant: only certificates from a trusted CA are listed, so a stranger cannot cause a report.

use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;
use tokio_rustls::rustls::pki_types::CertificateDer;

use crate::caller::NotAllowed;

/// A further refusal replaces the oldest.
const REFUSALS_MAX: usize = 16;

/// How long a refusal is reported. A member tries again within seconds.
const AGE_MAX: Duration = Duration::from_secs(30);

/// The latest refusal of each address and certificate, oldest first. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Refusals(Arc<Mutex<Vec<Refusal>>>);

#[derive(Debug)]
struct Refusal {
    remote: IpAddr,
    leaf: CertificateDer<'static>,
    reason: String,
    at: Instant,
}

impl Refusals {
    /// Records the verdict on a connection. An admission ends an earlier refusal.
    pub(crate) fn record(
        &self,
        remote: IpAddr,
        leaf: &CertificateDer<'_>,
        refusal: Option<&NotAllowed>,
    ) {
        let remote = remote.to_canonical();
        let mut refusals = self.lock();
        refusals.retain(|it| it.remote != remote || it.leaf[..] != leaf[..]);
        let Some(reason) = refusal else { return };
        if refusals.len() == REFUSALS_MAX {
            refusals.remove(0);
        }
        refusals.push(Refusal {
            remote,
            leaf: leaf.clone().into_owned(),
            reason: reason.to_string(),
            at: Instant::now(),
        });
    }

    /// Returns the address and the reason of each recent refusal.
    pub(crate) fn recent(&self) -> Vec<(IpAddr, String)> {
        let refusals = self.lock();
        let recent = refusals.iter().filter(|it| it.at.elapsed() < AGE_MAX);
        let mut recent: Vec<_> = recent.map(|it| (it.remote, it.reason.clone())).collect();
        recent.sort();
        recent.dedup();
        recent
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Refusal>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
