//! Gives a call the share of the response budget that its row in the method table states.

use std::sync::Arc;
use std::time::Duration;

use hstore_node::{Node, ResponsePermit};
use hstore_storage::store::ResponseBudget as _;
use tonic::codegen::http;
use tonic::{Request, Status};

use crate::deadline::{TIMEOUT_DEFAULT, deadlines};
use crate::errors::node_error;
use crate::methods::{Memory, Method};
use crate::pipeline::call::attached;

/// How much longer than other calls a list waits for memory if its client has set no deadline. By
/// then, several turns of stalled responses have been aborted.
const LIST_WAIT: Duration = Duration::from_mins(1);

/// The memory of a message that is encoded whole, in a growing buffer, relative to its size.
const COPY_FACTOR: usize = 3;

/// The charge of its call covers a response of this size.
pub(crate) const SMALL_BYTES: usize = 16 * 1024;

/// A request extension of a caller that will copy a list. It converts the size of a key or value to
/// its charge, because a response that waited for more memory later could deadlock.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ListCost(pub(crate) fn(usize) -> usize);

/// Attaches an empty permit to a request, if its method has one. The dispatcher holds it until the
/// response has been sent.
pub(crate) fn attach_permit<B>(
    node: &Node,
    method: &Method,
    request: &mut http::Request<B>,
) -> Option<Arc<ResponsePermit>> {
    let cost = request.extensions().get::<ListCost>().map(|cost| cost.0);
    let cost = match method.memory {
        Memory::Streamed => cost,
        Memory::Copied => cost.or(Some(|bytes| COPY_FACTOR * bytes)),
        Memory::Small | Memory::Applied | Memory::Paced => return None,
    };
    let (deadline, client_deadline) = deadlines(request.headers(), TIMEOUT_DEFAULT);
    let extension = client_deadline.map_or(LIST_WAIT, |_| Duration::ZERO);
    let permit = node.waiting_permit(deadline + extension, cost);
    request.extensions_mut().insert(Arc::clone(&permit));
    Some(permit)
}

/// Returns the permit of a request. Fails unless the method table gives its method one.
pub(crate) fn permit<T>(request: &Request<T>) -> Result<Arc<ResponsePermit>, Status> {
    attached(request).cloned()
}

/// Builds a response from data in memory. If that exceeds the budget, drops it, waits, and builds it
/// again.
pub(crate) async fn within<M: prost::Message>(
    permit: &ResponsePermit,
    build: impl Fn() -> M,
) -> Result<tonic::Response<M>, Status> {
    let fits = |message: &M| {
        let bytes = message.encoded_len();
        bytes <= SMALL_BYTES || permit.take(bytes)
    };
    let built = permit.build(|| Some(build()).filter(fits)).await;
    built.map(tonic::Response::new).map_err(node_error)
}
