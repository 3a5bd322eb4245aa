//! Proposes commands to Raft on behalf of the gRPC services.

use hstore_core::error::ErrorCode;
use hstore_core::machine::RESPONSE_BYTES_MAX;
use hstore_core::proposal::{Command, Proposal};
use hstore_core::reply::{Refusal, Reply};
use hstore_node::{Header, Node, NodeError};
use hstore_proto::status;
use hstore_telemetry::metrics::PROPOSALS_FAILED;
use tonic::Status;

use super::call::CallContext;
use super::delete_limit;
use crate::errors::node_error;

/// Proposes `command` and waits for its result. The header carries the revision at which the
/// command was applied, even for a deduplicated retry.
///
/// Fails with `AnswerUntold` if the command was applied but its result is too large to return.
pub(super) fn propose(
    node: &Node,
    call: CallContext,
    command: Command,
) -> impl Future<Output = Result<(Header, Result<Reply, Refusal>), Status>> {
    propose_within(node, None, call, command)
}

/// Like [`propose`], but refuses to delete more keys than `memory_bytes` allows.
pub(super) async fn propose_within(
    node: &Node,
    memory_bytes: Option<u64>,
    call: CallContext,
    command: Command,
) -> Result<(Header, Result<Reply, Refusal>), Status> {
    if !delete_limit::ranges(&command).is_empty() {
        // Boxed, or this rare path would enlarge the future of every request.
        Box::pin(delete_limit::check(node, memory_bytes, &call, &command)).await?;
    }
    let audit = call.auditor.and_then(|auditor| {
        auditor
            .begin_command(&call.principal, &command)
            .map(Box::new)
    });
    let mut proposal = Proposal::new(call.principal, command).with_request(call.request_id);
    if let Some(options) = call.options {
        proposal = options.apply(proposal);
    }
    let submitted = node.submit(proposal, call.deadline).await;
    if let Some(audit) = audit {
        match submitted
            .as_ref()
            .map(|(_, outcome)| (outcome.revision, &outcome.result))
        {
            Ok((revision, Ok(reply))) => audit.applied(revision, Some(reply)),
            Ok((_, Err(refusal))) => audit.failed(refusal.code()),
            Err(error) => audit.failed(error.code()),
        }
    }
    let (header, outcome) = submitted.map_err(proposal_failed)?;
    if matches!(outcome.result, Ok(Reply::TooLarge)) {
        let detail = format!(
            "the request was applied at revision {}; its result exceeds {} MiB, a node's memory \
             budget or the limit on scanned records, or could not be read in time",
            outcome.revision,
            RESPONSE_BYTES_MAX >> 20
        );
        return Err(status::failure(ErrorCode::AnswerUntold, detail));
    }
    let header = Header {
        revision: outcome.revision,
        ..header
    };
    Ok((header, outcome.result))
}

/// Counts a failed proposal and converts its error.
pub(super) fn proposal_failed(error: NodeError) -> Status {
    PROPOSALS_FAILED.add_one();
    node_error(error)
}
