//! Applies committed entries to the store, and publishes the results to the rest of the node.

pub(super) mod archive;
pub(super) mod hold;
pub(super) mod lease_clock;
pub(super) mod local_outcomes;
pub(super) mod reply_budget;
pub(super) mod snapshot_builder;
pub(super) mod state_machine;

use std::sync::Arc;

use hstore_core::auth::Auth;
use hstore_core::settings::Settings;
use hstore_core::trust::TrustDocument;
use hstore_storage::store::Store;
use tokio::sync::watch;

use self::hold::ApplyHold;
use self::lease_clock::LeaseClock;
use self::local_outcomes::LocalOutcomes;
use self::reply_budget::ReplyBudget;
use self::state_machine::StateMachine;
use crate::raft::applied::AppliedState;
use crate::raft::log::LocalLog;
use crate::trace::Timeline;

/// The readers' side of the state machine, which openraft owns.
pub(crate) struct Apply {
    pub(super) log: Arc<LocalLog>,
    pub(super) store: Arc<Store>,
    pub(super) applied: watch::Receiver<AppliedState>,
    pub(super) settings: watch::Receiver<Arc<Settings>>,
    pub(super) trust: watch::Receiver<TrustDocument>,
    pub(super) auth: watch::Receiver<Arc<Auth>>,
    pub(crate) replies: ReplyBudget,
    pub(crate) outcomes: LocalOutcomes,
    pub(crate) hold: Arc<ApplyHold>,
    pub(super) timeline: Timeline,
    pub(super) clock: LeaseClock,
}

impl Apply {
    pub(super) fn new(machine: &StateMachine, log: Arc<LocalLog>) -> Apply {
        Apply {
            log,
            store: machine.store.clone(),
            applied: machine.applied.subscribe(),
            settings: machine.settings.subscribe(),
            trust: machine.trust.subscribe(),
            auth: machine.auth.subscribe(),
            replies: machine.replies.clone(),
            outcomes: machine.outcomes.clone(),
            hold: machine.hold.clone(),
            timeline: machine.timeline.clone(),
            clock: machine.clock.clone(),
        }
    }

    /// Subscribes to the applied index and membership.
    pub(crate) fn applied(&self) -> watch::Receiver<AppliedState> {
        self.applied.clone()
    }

    /// Subscribes to the cluster settings.
    pub(crate) fn settings(&self) -> watch::Receiver<Arc<Settings>> {
        self.settings.clone()
    }

    /// Subscribes to the users, roles and credentials.
    pub(crate) fn auth(&self) -> watch::Receiver<Arc<Auth>> {
        self.auth.clone()
    }

    /// Subscribes to the trust document.
    pub(crate) fn trust(&self) -> watch::Receiver<TrustDocument> {
        self.trust.clone()
    }

    /// Returns the entry timestamps used for tracing.
    pub(crate) fn timeline(&self) -> &Timeline {
        &self.timeline
    }

    pub(crate) fn lease_clock(&self) -> &LeaseClock {
        &self.clock
    }

    /// Returns whether a log entry that is not applied yet may change the authentication state.
    pub(crate) async fn has_unapplied_auth_change(&self) -> bool {
        let last = self.applied.borrow().last;
        let next = last.map_or(0, |last| last.index.0 + 1);
        self.log.entries.may_change_auth(next).await
    }
}
