//! hstore's Revisions service: the times and authors of revisions.

use hstore_core::error::ErrorCode;
use hstore_core::id::Revision;
use hstore_node::{Node, TimeRefusal};
use hstore_proto::hstore::v1::revisions_server::Revisions;
use hstore_proto::hstore::v1::{
    FindRevisionRequest, FindRevisionResponse, GetStampsRequest, GetStampsResponse, Stamp,
};
use hstore_proto::status::{self, failure};
use hstore_term::timestamp::{self, format_millis};
use tonic::{Request, Response, Status};

use crate::errors::{node_error, with_remedy};
use crate::pipeline::call::{CallContext, RpcResult};

/// Each change can cost a block read.
const CHANGES_MAX: usize = 128;

/// How far the clock of a client or a leader may be ahead of this node's.
const CLOCK_OFFSET_MAX_MS: u64 = 60_000;

pub(crate) struct RevisionsService {
    pub(crate) node: Node,
}

implement!(
    #[service]
    impl Revisions for RevisionsService {
        async fn get_stamps(
            &self,
            request: Request<GetStampsRequest>,
        ) -> RpcResult<GetStampsResponse> {
            let call = CallContext::new(&request, &self.node)?;
            let changes = request.into_inner().changes;
            if changes.len() > CHANGES_MAX {
                return Err(failure(
                    ErrorCode::InvalidArgument,
                    format!("request at most {CHANGES_MAX} changes at a time"),
                ));
            }
            self.node
                .caught_up(call.deadline)
                .await
                .map_err(node_error)?;
            let changes = changes
                .into_iter()
                .map(|it| (it.key, Revision(it.revision)));
            let stamps = self
                .node
                .stamps(&call.principal, changes.collect(), call.deadline)
                .await;
            let stamps = stamps.map_err(node_error)?.into_iter().map(|it| Stamp {
                time_ms: it.time_ms,
                user: it.user.as_deref().unwrap_or_default().to_owned(),
                lease_ended: it.is_lease_end,
            });
            Ok(Response::new(GetStampsResponse {
                stamps: stamps.collect(),
            }))
        }

        async fn find_revision(
            &self,
            request: Request<FindRevisionRequest>,
        ) -> RpcResult<FindRevisionResponse> {
            let call = CallContext::new(&request, &self.node)?;
            let (request, now_ms) = (request.into_inner(), timestamp::now() / 1000);
            let time_ms = if request.is_age {
                now_ms.saturating_sub(request.time_ms)
            } else {
                request.time_ms
            };
            let ready = if request.serializable {
                self.node.recovered(call.deadline).await
            } else {
                self.node.caught_up(call.deadline).await
            };
            ready.map_err(node_error)?;
            let latest_ms = now_ms + CLOCK_OFFSET_MAX_MS;
            // The error for a future time names the oldest one too.
            let wanted_ms = if time_ms > latest_ms { 0 } else { time_ms };
            let found = self
                .node
                .revision_at(&call.principal, [wanted_ms, latest_ms], call.deadline)
                .await;
            match found.map_err(node_error)? {
                Ok(Revision(revision)) => Ok(Response::new(FindRevisionResponse { revision })),
                Err(refusal) => Err(explain(refusal, time_ms, now_ms)),
            }
        }
    }
);

fn explain(refusal: TimeRefusal, time_ms: u64, now_ms: u64) -> Status {
    let [time, now] = [time_ms, now_ms].map(format_millis);
    let (code, message) = match refusal {
        TimeRefusal::NoTimes => (
            ErrorCode::Unsupported,
            "revisions have no times until every member is upgraded; pass a revision".to_owned(),
        ),
        TimeRefusal::TooOld(oldest) if time_ms > now_ms => (
            ErrorCode::FutureRevision,
            format!(
                "{time} is in the future; the history spans {} to {now}",
                format_millis(oldest)
            ),
        ),
        TimeRefusal::TooOld(oldest) => (
            ErrorCode::Compacted,
            format!(
                "{time} is before the oldest time in the history, which is {}; pass a later time \
                 or a revision, or restore a backup",
                format_millis(oldest)
            ),
        ),
        TimeRefusal::ClockAhead(recorded) => (
            ErrorCode::FutureRevision,
            format!(
                "a leader's clock has recorded the time {}, but this node's shows {now}; correct \
                 the clocks, and pass a revision",
                format_millis(recorded)
            ),
        ),
    };
    with_remedy(code, status::text(code), message)
}
