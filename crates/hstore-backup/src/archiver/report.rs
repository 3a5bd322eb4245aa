//! The leader's progress, which its log and snapshot loops share and publish as the node's status.

use std::cell::{Ref, RefCell};
use std::collections::BTreeSet;
use std::time::Duration;

use hstore_core::id::{ClusterId, LogIndex};
use hstore_node::{ArchiveStatus, Node};
use tokio::time::Instant;

use crate::format::ObjectName;

/// Bounds `Progress::known` while no snapshot succeeds. A forgotten object is checked again.
const KNOWN_MAX: usize = 1 << 18;

/// The state of the archive.
#[derive(Debug, Default)]
#[allow(clippy::struct_excessive_bools, reason = "the facts are independent")]
pub(super) struct Progress {
    /// The last archived entry.
    pub(super) archived: LogIndex,
    /// An object that ends with that entry or later. It is never deleted.
    pub(super) last_object: Option<ObjectName>,
    /// The bytes of segments written since the newest snapshot began.
    pub(super) log_bytes: u64,
    /// Set if a restore cannot rely on the objects up to this index, until this leader has written
    /// a snapshot that reaches it.
    pub(super) snapshot_needed: Option<LogIndex>,
    /// The objects from the newest snapshot on that this leader wrote or audited, with their sizes.
    pub(super) known: BTreeSet<(LogIndex, ObjectName, u64)>,
    /// Whether this leader has found the end of the archive.
    pub(super) has_resumed: bool,
    /// Whether this leader has completed an audit.
    pub(super) is_audited: bool,
    /// Whether another party may have changed the archive since `is_restorable` was determined.
    pub(super) is_stale: bool,
    /// Whether the archive has another history. Nothing is written or deleted then.
    pub(super) is_diverged: bool,
    /// Whether a snapshot and the log after it reach `archived`.
    pub(super) is_restorable: bool,
    /// Every write that had been acknowledged by this instant is in the archived log.
    pub(super) complete_at: Option<Instant>,
    /// The ancestors that have stopped, and still have a backup in the location.
    pub(super) predecessors: Vec<ClusterId>,
    pub(super) gap: Option<String>,
    pub(super) log_error: Option<String>,
    pub(super) snapshot_error: Option<String>,
}

pub(super) struct Report {
    node: Node,
    progress: RefCell<Progress>,
}

impl Report {
    /// Publishes the status of a location that nothing is known about, except for an error.
    pub(super) fn reset(node: &Node, location: &str, error: Option<&std::io::Error>) {
        let mut status = ArchiveStatus::default();
        location.clone_into(&mut status.target);
        status.error = error.map(|error| format!("cannot start the archiver: {error}"));
        node.set_archive_status(Some(status));
    }

    /// Continues from the last status of the previous leader.
    pub(super) fn take_over(node: &Node) -> Report {
        let status = node.archive_status().unwrap_or_default();
        let progress = Progress {
            archived: LogIndex(status.archived_index),
            last_object: ObjectName::parse(&status.last_object),
            is_restorable: status.is_restorable,
            predecessors: status.predecessors.into_iter().map(ClusterId).collect(),
            gap: status.gap,
            log_error: status.error,
            ..Progress::default()
        };
        Report {
            node: node.clone(),
            progress: RefCell::new(progress),
        }
    }

    pub(super) fn get(&self) -> Ref<'_, Progress> {
        self.progress.borrow()
    }

    /// Records that an object which ends at `index` needs no audit.
    pub(super) fn add_known(&self, index: LogIndex, name: ObjectName, bytes: u64) {
        let known = &mut self.progress.borrow_mut().known;
        known.insert((index, name, bytes));
        if known.len() > KNOWN_MAX {
            known.pop_first();
        }
    }

    /// Withdraws `is_restorable` until a new snapshot reaches `index`.
    pub(super) fn require_snapshot(&self, index: LogIndex) {
        self.update(|it| it.snapshot_needed = it.snapshot_needed.max(Some(index)));
    }

    /// Changes the progress, publishes it, and logs what an operator should know.
    pub(super) fn update(&self, change: impl FnOnce(&mut Progress)) {
        let mut progress = self.progress.borrow_mut();
        change(&mut progress);
        if progress.is_diverged || progress.snapshot_needed.is_some() {
            progress.is_restorable = false;
        }
        let mut status = self.node.archive_status().unwrap_or_default();
        let error = (progress.log_error.clone()).or_else(|| progress.snapshot_error.clone());
        match (&status.error, &error) {
            (None, Some(error)) => tracing::warn!(%error, "the backup is failing"),
            (Some(_), None) => tracing::info!("the backup has resumed"),
            _ => {}
        }
        if let (true, Some(complete_at)) = (progress.is_restorable, progress.complete_at) {
            status.age_ms = millis(complete_at.elapsed());
        }
        status.is_restorable = progress.is_restorable;
        status.archived_index = progress.archived.0;
        status.last_object = (progress.last_object.map(|it| it.to_string())).unwrap_or_default();
        status.error = error;
        status.gap.clone_from(&progress.gap);
        status.predecessors = progress.predecessors.iter().map(|it| it.0).collect();
        status.warnings.clear();
        self.node.set_archive_status(Some(status));
    }
}

fn millis(duration: Duration) -> u64 {
    duration.as_millis() as u64
}
