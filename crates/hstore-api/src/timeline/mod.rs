//! The recent events of the cluster, recorded whether or not a dashboard is open.
//!
//! Each node records what it observes, and publishes the newest events in its status note. A node
//! that starts copies the earlier ones from a peer, so they outlast a rolling restart.
//!
//! Invariants:
//! - The number of events and the size of their note are bounded.
//! - Nodes exchange uptimes, so their clocks need not agree.

mod event;
mod recorder;
#[cfg(test)]
mod tests;

use std::sync::atomic::AtomicI64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use hstore_node::Node;
use serde_json::Value;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use self::recorder::Recorder;
use crate::clock::now_s;
use crate::services::standby;

/// The pause between surveys. A restart within it is still detected, by the member's uptime.
const INTERVAL: Duration = Duration::from_secs(5);

const REPORT_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(crate) struct Timeline {
    recorder: Mutex<Recorder>,
    survey_due: Notify,
    /// The Unix time of this node's start.
    started_ms: AtomicI64,
}

impl Timeline {
    /// Records events. Never returns.
    pub(crate) async fn run(&self, node: &Node) {
        let follow = async {
            let mut state = node.leader_state();
            loop {
                let status = node.status();
                self.recorder().observe_status(&status);
                if state.changed().await.is_err() {
                    return;
                }
            }
        };
        let survey = async {
            loop {
                let sent_ms = node.status().uptime.as_millis() as i64;
                let members = node.cluster(Instant::now() + REPORT_TIMEOUT).await;
                let status = node.status();
                self.recorder().observe_members(sent_ms, &members, &status);
                for member in &members {
                    if standby::is_follower(status.cluster, member.node) {
                        self.recorder().observe_standby(member.node);
                    }
                }
                let _elapsed = timeout(INTERVAL, self.survey_due.notified()).await;
            }
        };
        futures::future::join(follow, survey).await;
    }

    /// Ends the pause before the next survey.
    pub(crate) fn survey_now(&self) {
        self.survey_due.notify_one();
    }

    /// Returns the bytes to append to this node's status note.
    pub(crate) fn note(&self) -> Vec<u8> {
        self.recorder().note()
    }

    /// Returns the events, oldest first.
    pub(crate) fn to_json(&self, uptime: Duration) -> Value {
        // Follows a corrected clock, but not jitter, which would resend every event to subscribers.
        let measured_ms = ((now_s() - uptime.as_secs_f64()) * 1e3) as i64;
        if self.started_ms.load(Relaxed).abs_diff(measured_ms) > 1000 {
            self.started_ms.store(measured_ms, Relaxed);
        }
        let events = self.recorder().events();
        let started_ms = self.started_ms.load(Relaxed);
        events.iter().map(|it| it.to_json(started_ms)).collect()
    }

    fn recorder(&self) -> MutexGuard<'_, Recorder> {
        self.recorder.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
