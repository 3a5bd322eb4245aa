//! Excludes a replica that cannot be trusted from Raft, until it has rejoined under a new ID.

use std::sync::{Arc, OnceLock};

use tokio_util::sync::CancellationToken;

use crate::damage::Cause;

/// Clones share the state. The first cause wins.
#[derive(Clone, Default)]
pub(crate) struct Fence {
    /// The cause and its description.
    cause: Arc<OnceLock<(Cause, String)>>,
    raised: CancellationToken,
}

impl Fence {
    pub(crate) fn raise(&self, cause: Cause) {
        let reason = cause.to_string();
        self.cause.get_or_init(|| (cause, reason));
        self.raised.cancel();
    }

    pub(crate) fn reason(&self) -> Option<&str> {
        self.cause.get().map(|(_cause, reason)| reason.as_str())
    }

    /// Waits until the fence is raised, and returns the cause. Cancel safe.
    pub(super) async fn raised(&self) -> &Cause {
        self.raised.cancelled().await;
        &self.cause.get().expect("the cause is set first").0
    }
}
