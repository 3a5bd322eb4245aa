//! Refuses the requests that a learner does not serve, or is too far behind to serve (ADR 0034).

use hstore_core::error::ErrorCode;
use hstore_node::Node;
use hstore_proto::status;
use tonic::Status;
use tonic::codegen::http::HeaderMap;

use crate::errors::node_error;
use crate::methods::{Method, ServedBy};
use crate::pipeline::call::needs_leader;

/// Applies the method's rule for learners.
pub(crate) fn check(node: &Node, method: &Method, headers: &HeaderMap) -> Result<(), Status> {
    if matches!(method.served_by, ServedBy::Active | ServedBy::Serving) {
        check_active(node)?;
    }
    if matches!(method.served_by, ServedBy::Current | ServedBy::Serving) {
        check_current(node, || needs_leader(headers))?;
    }
    Ok(())
}

/// Applies [`ServedBy::Serving`] to a request that has turned out not to be a serializable read.
pub(crate) fn check_serving(node: &Node, needs_leader: bool) -> Result<(), Status> {
    check_active(node)?;
    check_current(node, || needs_leader)
}

fn check_active(node: &Node) -> Result<(), Status> {
    if node.is_passive_learner() {
        let detail = "this node is a learner, and its serve-as-learner setting is off";
        return Err(status::failure(ErrorCode::NotForLearners, detail));
    }
    Ok(())
}

fn check_current(node: &Node, needs_leader: impl Fn() -> bool) -> Result<(), Status> {
    match node.check_lag() {
        // This client asked to be told that there is no leader, which a later check does.
        Err(_) if needs_leader() && node.leader_state().borrow().leader.is_none() => Ok(()),
        result => result.map_err(node_error),
    }
}
