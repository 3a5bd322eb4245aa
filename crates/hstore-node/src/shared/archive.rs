//! The state of continuous backup, which the host program sets and followers copy from the leader.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use hstore_core::id::NodeId;
use tokio::time::Instant;

use crate::peer::encode;
use crate::sync::Mutex;

/// How long the leader repeats a follower's warning.
const WARNING_LIFETIME: Duration = Duration::from_secs(5);

/// Longer warnings are truncated.
const WARNING_BYTES_MAX: usize = 1024;

/// The state of continuous backup, as the leader sees it.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct ArchiveStatus {
    /// The directory or URL of the backup.
    #[prost(string, tag = "1")]
    pub target: String,
    /// Whether a snapshot and the log after it reach `archived_index`.
    #[prost(bool, tag = "2")]
    pub is_restorable: bool,
    /// The time since the backup last held every committed write, or else since archiving began.
    #[prost(uint64, tag = "3")]
    pub age_ms: u64,
    /// The index of the last archived entry.
    #[prost(uint64, tag = "4")]
    pub archived_index: u64,
    /// The name of the object that ends with that entry.
    #[prost(string, tag = "5")]
    pub last_object: String,
    /// The last error, until the failed step succeeds.
    #[prost(string, optional, tag = "6")]
    pub error: Option<String>,
    /// The newest period that cannot be restored although the backup has older data.
    #[prost(string, optional, tag = "7")]
    pub gap: Option<String>,
    /// The reasons why followers could not continue the backup.
    #[prost(string, repeated, tag = "8")]
    pub warnings: Vec<String>,
    /// The IDs of the stopped clusters from which this one descends, and that still have a backup there.
    #[prost(fixed64, repeated, tag = "9")]
    pub predecessors: Vec<u64>,
}

/// The status that a node reports, and the warnings that followers have sent to it.
#[derive(Default)]
pub(crate) struct ArchiveReports {
    /// The status, and the instant to which its age refers.
    status: Mutex<Option<(ArchiveStatus, Instant)>>,
    warnings: Mutex<BTreeMap<NodeId, (String, Instant)>>,
}

impl ArchiveReports {
    pub(crate) fn set_status(&self, status: Option<ArchiveStatus>) {
        *self.status.lock() = status.map(|status| (status, Instant::now()));
    }

    pub(crate) fn status(&self) -> Option<ArchiveStatus> {
        let (mut status, at) = self.status.lock().clone()?;
        let elapsed_ms = at.elapsed().as_millis() as u64;
        status.age_ms = status.age_ms.saturating_add(elapsed_ms);
        let mut warnings = self.warnings.lock();
        warnings.retain(|_, (_, at)| at.elapsed() < WARNING_LIFETIME);
        if !warnings.is_empty() {
            status.warnings = warnings.values().map(|(text, _)| text.clone()).collect();
        }
        Some(status)
    }

    /// Responds to a follower, whose request is its warning or empty.
    pub(crate) fn respond(&self, from: NodeId, warning: &[u8]) -> Bytes {
        if warning.is_empty() {
            self.warnings.lock().remove(&from);
        } else {
            let text = String::from_utf8_lossy(&warning[..warning.len().min(WARNING_BYTES_MAX)]);
            let warning = (text.into_owned(), Instant::now());
            self.warnings.lock().insert(from, warning);
        }
        encode(&self.status().unwrap_or_default())
    }
}
