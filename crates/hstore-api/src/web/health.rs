//! The etcd-compatible health endpoints: `/health`, `/livez` and `/readyz`.
//!
//! Invariant: every check completes within [`CHECK_TIMEOUT`], even without a quorum.

use std::fmt::Write as _;

use hstore_core::alarm::AlarmKind;
use hstore_core::error::ErrorCode;
use hstore_node::{Consistency, Node, Role, StopReason};
use hstore_proto::status;
use hstore_runtime::telemetry::metrics::Counter;
use hyper::{Response, StatusCode};
use serde_json::json;
use tokio::time::Instant;
use tonic::body::Body;

use super::query;
use super::response::{json_response, ok_response};
use crate::options::{AUTH_DISABLED, ApiConfig, FORMING};
use crate::services::availability::{
    CHECK_TIMEOUT, NO_REVOCATION_LIST, has_quorum, health_failure, read, refuses_clients,
};

/// The numbers of healthy and of unhealthy responses to `GET /health`.
pub(super) static SUCCESSES: Counter = Counter::new();
pub(super) static FAILURES: Counter = Counter::new();

/// A health check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Check {
    /// No data corruption has been detected.
    DataCorruption,
    /// The node has a working disk and can reach a quorum, and a peer can reach the node.
    LinearizableRead,
    /// Stopping the node would not end the quorum. Readiness does not include this.
    MayStop,
    /// The node is not a learner. Readiness omits this on a learner that serves clients.
    NonLearner,
    /// The node can serve a local read.
    SerializableRead,
}

/// The liveness checks.
pub(super) const LIVE: &[Check] = &[Check::SerializableRead];

/// The readiness checks.
pub(super) const READY: &[Check] = &[
    Check::DataCorruption,
    Check::SerializableRead,
    Check::LinearizableRead,
    Check::NonLearner,
];

impl Check {
    /// Returns the name of the check, which is etcd's if it has one.
    pub(super) fn name(self) -> &'static str {
        match self {
            Check::DataCorruption => "data_corruption",
            Check::LinearizableRead => "linearizable_read",
            Check::MayStop => "may_stop",
            Check::NonLearner => "non_learner",
            Check::SerializableRead => "serializable_read",
        }
    }

    async fn run(self, node: &Node, options: &ApiConfig) -> Result<(), String> {
        if self == Check::LinearizableRead
            && let Some(problem) = node.disk_failure()
        {
            return Err(problem.to_string());
        }
        match self {
            Check::DataCorruption => data_corruption(node),
            Check::LinearizableRead if options.is_forming() => Err(FORMING.to_owned()),
            Check::LinearizableRead if refuses_clients(options) => {
                Err(NO_REVOCATION_LIST.to_owned())
            }
            // The read would wait for a leader for longer than a probe waits for its response.
            Check::LinearizableRead if !has_quorum(node) => {
                Err(status::text(ErrorCode::NoQuorum).to_owned())
            }
            Check::LinearizableRead if options.awaits_auth(node) => Err(AUTH_DISABLED.to_owned()),
            Check::LinearizableRead => read(node, Consistency::Linearizable).await,
            Check::MayStop => {
                let deadline = Instant::now() + CHECK_TIMEOUT;
                match node.may_stop(&[node.status().node], deadline).await {
                    Ok(true) => Ok(()),
                    Ok(false) => Err("the quorum depends on this node".to_owned()),
                    Err(error) => Err(error.to_string()),
                }
            }
            Check::NonLearner => match node.leader_state().borrow().role {
                Role::Learner => Err("the node is a learner".to_owned()),
                Role::Candidate | Role::Follower | Role::Leader | Role::Stopped => Ok(()),
            },
            // A node that is catching up is alive: restarting it would only delay recovery.
            Check::SerializableRead if !node.is_recovered() && node.end_reason()().is_none() => {
                Ok(())
            }
            Check::SerializableRead => read(node, Consistency::Serializable).await,
        }
    }
}

/// Fails if this node is stopped or fenced for corruption, or any member raised a `CORRUPT` alarm.
fn data_corruption(node: &Node) -> Result<(), String> {
    if let Some(StopReason::DataCorrupt(reason)) = node.end_reason()() {
        return Err(reason);
    }
    if let Some(reason) = node.pending_replacement() {
        return Err(format!("waiting to be replaced: {reason}"));
    }
    let alarms = node.status().alarms;
    match alarms.iter().find(|alarm| alarm.kind == AlarmKind::Corrupt) {
        Some(_raised) => Err("alarm activated: CORRUPT".to_owned()),
        None => Ok(()),
    }
}

/// Handles `GET /health`.
pub(super) async fn health(
    node: &Node,
    options: &ApiConfig,
    params: Option<&str>,
) -> Response<Body> {
    let serializable = query::values(params, "serializable").next() == Some("true");
    let is_excluded = |alarm: &str| query::values(params, "exclude").any(|name| name == alarm);
    let failure = health_failure(node, options, serializable, is_excluded).await;
    let body = json!({
        "health": if failure.is_none() { "true" } else { "false" },
        "reason": failure.as_deref().unwrap_or_default(),
    });
    let mut response = json_response(&body);
    if failure.is_some() {
        *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
        FAILURES.add_one();
    } else {
        SUCCESSES.add_one();
    }
    response
}

/// Handles `GET /livez`, `GET /readyz` and their per-check subpaths.
pub(super) async fn checks(
    node: &Node,
    options: &ApiConfig,
    checks: &'static [Check],
    params: Option<&str>,
) -> Response<Body> {
    let verbose = query::values(params, "verbose").next().is_some();
    let mut body = String::new();
    let mut healthy = true;
    for check in checks {
        let is_omitted =
            checks == READY && *check == Check::NonLearner && node.is_serving_learner();
        if is_omitted || query::values(params, "exclude").any(|name| name == check.name()) {
            continue;
        }
        let name = check.name();
        let result = match check.run(node, options).await {
            Ok(()) => writeln!(body, "[+]{name} ok"),
            Err(failure) => {
                healthy = false;
                writeln!(body, "[-]{name} failed: {failure}")
            }
        };
        result.expect("writing to a String cannot fail");
    }
    if healthy && !verbose {
        body.clear();
    }
    if healthy {
        body.push_str("ok\n");
    }
    let mut response = ok_response("text/plain; charset=utf-8", body);
    if !healthy {
        *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
    }
    response
}
