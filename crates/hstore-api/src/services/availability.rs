//! Tests whether this node can serve clients, for the health endpoints and for `doctor`.

use std::time::Duration;

use bytes::Bytes;
use hstore_core::auth::Principal;
use hstore_core::key::KeyRange;
use hstore_core::range::Range;
use hstore_node::{Consistency, Node};
use hstore_proto::status;
use tokio::time::Instant;

use crate::options::{AUTH_DISABLED, ApiConfig, FORMING};

/// Kept short because probes typically give up within a few seconds.
pub(crate) const CHECK_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) const NO_REVOCATION_LIST: &str = "the revocation list for clients is unusable";

/// Returns why `GET /health` fails, if it does.
pub(crate) async fn health_failure(
    node: &Node,
    options: &ApiConfig,
    serializable: bool,
    is_excluded: impl Fn(&str) -> bool,
) -> Option<String> {
    let consistency = if serializable {
        Consistency::Serializable
    } else {
        Consistency::Linearizable
    };
    let alarms = node.status().alarms;
    let mut raised = alarms.iter().map(|alarm| alarm.kind.as_str());
    let raised = raised.find(|alarm| !is_excluded(alarm));
    if let Some(alarm) = raised {
        Some(format!("ALARM {alarm}"))
    } else if !serializable && options.is_forming() {
        Some(FORMING.to_owned())
    } else if !serializable && refuses_clients(options) {
        Some(NO_REVOCATION_LIST.to_owned())
    } else if !serializable && let Some(problem) = node.disk_failure() {
        Some(problem.to_string())
    } else if !serializable && !has_quorum(node) {
        Some("RAFT NO LEADER".to_owned())
    } else if !serializable && options.awaits_auth(node) {
        Some(AUTH_DISABLED.to_owned())
    } else if !serializable && let Some(problem) = node.write_problem() {
        Some(problem.to_owned())
    } else {
        let read = read(node, consistency).await;
        read.err().map(|error| format!("RANGE ERROR:{error}"))
    }
}

/// A restart would not help, so this affects only readiness.
pub(crate) fn refuses_clients(options: &ApiConfig) -> bool {
    options
        .security
        .revocation_error(hstore_tls::Port::Client)
        .is_some()
}

pub(crate) fn has_quorum(node: &Node) -> bool {
    node.leader_state().borrow().quorum
}

/// Performs a minimal read through the regular read path.
pub(crate) async fn read(node: &Node, consistency: Consistency) -> Result<(), String> {
    if consistency == Consistency::Linearizable {
        node.check_lag().map_err(|error| error.to_string())?;
    }
    let probe = Range {
        count_only: true,
        ..Range::new(KeyRange::One(Bytes::from_static(&[0])))
    };
    let deadline = Instant::now() + CHECK_TIMEOUT;
    let read = node.range(&Principal::Node, probe, consistency, deadline);
    if let Err(error) = read.await {
        return Err(status::text(error.code()).to_owned());
    }
    if consistency == Consistency::Linearizable && !node.is_reachable(deadline).await {
        return Err("no other member can reach this node's peer address".to_owned());
    }
    Ok(())
}
