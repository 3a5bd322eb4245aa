//! Counts the forwarded requests that an older etcd has accepted, and that hstore will refuse.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use hyper::header::HeaderValue;

use super::upstream::Sender;
use crate::methods::{AccessLevel, Method, Shape};

/// Every version of etcd requires root for the other methods of that level.
const COMPACT: &str = "/etcdserverpb.KV/Compact";
const CHECK_TIMEOUT: Duration = Duration::from_secs(1);

/// A method's path, and what its caller lacked.
type Reason = (&'static str, &'static str);

/// The number of requests and the last client for each reason. Clones share the counts.
#[derive(Clone, Debug, Default)]
pub struct FutureRefusals(Arc<Mutex<BTreeMap<Reason, (u64, IpAddr)>>>);

impl FutureRefusals {
    /// Judges a request that has succeeded with authentication enabled. `etcd` serves gRPC.
    pub(super) async fn observe(
        &self,
        method: &Method,
        token: Option<HeaderValue>,
        client: IpAddr,
        etcd: Option<Sender>,
    ) {
        let lacking = match (token, etcd) {
            // A watch is refused within its stream.
            (None, _) if method.access != AccessLevel::Anyone && method.shape != Shape::Watches => {
                "a login"
            }
            (Some(token), Some(etcd)) if method.path == COMPACT => {
                if tokio::time::timeout(CHECK_TIMEOUT, etcd.lacks_root(token)).await != Ok(true) {
                    return;
                }
                "the root role"
            }
            _ => return,
        };
        let mut counts = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let entry = counts.entry((method.path, lacking)).or_insert((0, client));
        *entry = (entry.0 + 1, client);
    }

    /// Describes the requests and the remedy, if there were any.
    pub fn problem(&self) -> Option<String> {
        let counts = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let parts = counts.iter().map(|((path, lacking), (count, client))| {
            let name = path.rsplit('/').next().unwrap_or(path);
            format!("{count} {name} without {lacking} (last from {client})")
        });
        (!counts.is_empty()).then(|| {
            format!(
                "hstore will refuse requests that etcd accepts: {}; correct these clients, and \
             restart this member to count again",
                parts.collect::<Vec<_>>().join(", ")
            )
        })
    }
}
