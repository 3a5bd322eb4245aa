//! hstore's Revisions and Times services: the times and authors of revisions.

use bytes::Bytes;
use hstore_core::auth::Principal;
use hstore_core::clock_history::TimeQuery;
use hstore_core::error::ErrorCode;
use hstore_core::id::Revision;
use hstore_node::{Node, NodeError, TimeRefusal};
use hstore_proto::hstore::v1::revisions_server::Revisions;
use hstore_proto::hstore::v1::times_server::Times;
use hstore_proto::hstore::v1::{
    FindRevisionRequest, FindRevisionResponse, GetStampsRequest, GetStampsResponse,
    SelectRevisionRequest, SelectRevisionResponse, Stamp,
};
use hstore_proto::status::{self, failure};
use hstore_term::timestamp::format_millis;
use tokio::time::Instant;
use tonic::{Request, Response, Status};

use crate::errors::{node_error, with_remedy};
use crate::pipeline::call::{CallContext, RpcResult};

/// Each change can cost a block read.
const CHANGES_MAX: usize = 128;

/// How far the clock of a client may be ahead of the cluster's time.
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
            let stamps = stamps(
                &self.node,
                &call.principal,
                changes.collect(),
                call.deadline,
            );
            Ok(Response::new(GetStampsResponse {
                stamps: stamps.await.map_err(node_error)?,
            }))
        }

        async fn find_revision(
            &self,
            request: Request<FindRevisionRequest>,
        ) -> RpcResult<FindRevisionResponse> {
            let call = CallContext::new(&request, &self.node)?;
            let SelectRevisionResponse { revision, .. } =
                self.select(&call, request.into_inner(), false).await?;
            Ok(Response::new(FindRevisionResponse { revision }))
        }
    }
);

implement!(
    #[service]
    impl Times for RevisionsService {
        async fn select_revision(
            &self,
            request: Request<SelectRevisionRequest>,
        ) -> RpcResult<SelectRevisionResponse> {
            let call = CallContext::new(&request, &self.node)?;
            let SelectRevisionRequest {
                time,
                for_compaction,
            } = request.into_inner();
            let selected = self.select(&call, time.unwrap_or_default(), for_compaction);
            Ok(Response::new(selected.await?))
        }
    }
);

impl RevisionsService {
    async fn select(
        &self,
        call: &CallContext,
        request: FindRevisionRequest,
        for_compaction: bool,
    ) -> Result<SelectRevisionResponse, Status> {
        let ready = if request.serializable {
            self.node.recovered(call.deadline).await
        } else {
            self.node.caught_up(call.deadline).await
        };
        ready.map_err(node_error)?;
        let now = self.node.cluster_time();
        let time_ms = match (request.is_age, now.is_known) {
            (true, true) => now.now_ms().saturating_sub(request.time_ms),
            (true, false) => return Err(no_agreed_time()),
            (false, _) => request.time_ms,
        };
        // The error for a future time names the oldest one too.
        let is_future = time_ms > now.now_ms() + CLOCK_OFFSET_MAX_MS;
        let query = TimeQuery {
            time_ms: if is_future { 0 } else { time_ms },
            is_age: request.is_age,
        };
        let found = self
            .node
            .revision_at(&call.principal, query, for_compaction, call.deadline);
        match found.await.map_err(node_error)? {
            Err(TimeRefusal::NoTimes) => Err(explain(TimeRefusal::NoTimes, time_ms)),
            found if is_future => Err(future_time(time_ms, now.now_ms(), found.err())),
            Ok(found) => Ok(SelectRevisionResponse {
                revision: found.revision.0,
                time_ms: found.time_ms,
            }),
            Err(refusal) => Err(explain(refusal, time_ms)),
        }
    }
}

/// Returns the stamp of each change, and marks the times that `doctor` reports as doubtful.
pub(crate) async fn stamps(
    node: &Node,
    principal: &Principal,
    changes: Vec<(Bytes, Revision)>,
    deadline: Instant,
) -> Result<Vec<Stamp>, NodeError> {
    let revisions: Vec<i64> = changes.iter().map(|(_key, revision)| revision.0).collect();
    // In this order, a compaction in between cannot remove the doubt about a time that is returned.
    let doubts = node.doubtful_revisions(deadline).await?;
    let stamps = node.stamps(principal, changes, deadline).await?;
    let is_doubtful = |revision| doubts.iter().any(|it| it.positions.contains(&revision));
    let stamps = stamps.into_iter().zip(revisions);
    let stamps = stamps.map(|(stamp, revision)| Stamp {
        time_ms: stamp.time_ms,
        user: stamp.user.as_deref().unwrap_or_default().to_owned(),
        lease_ended: stamp.is_lease_end,
        time_doubtful: stamp.time_ms > 0 && is_doubtful(revision),
    });
    Ok(stamps.collect())
}

fn refuse(code: ErrorCode, message: String) -> Status {
    with_remedy(code, status::text(code), message)
}

fn no_agreed_time() -> Status {
    let message = "an age needs the current time, but this node knows none on which a majority of \
                   the voters agrees; pass a revision, or run `hstore-cli doctor`";
    refuse(ErrorCode::InvalidArgument, message.to_owned())
}

fn future_time(time_ms: u64, now_ms: u64, of_earliest: Option<TimeRefusal>) -> Status {
    let [time, now] = [time_ms, now_ms].map(format_millis);
    let history = match of_earliest {
        Some(TimeRefusal::TooOld(oldest)) if oldest <= now_ms => {
            format!("spans {} to", format_millis(oldest))
        }
        _ => "ends at".to_owned(),
    };
    let message = format!("{time} is in the future; the history {history} {now}");
    refuse(ErrorCode::FutureRevision, message)
}

fn explain(refusal: TimeRefusal, time_ms: u64) -> Status {
    let time = format_millis(time_ms);
    match refusal {
        TimeRefusal::NoTimes => refuse(
            ErrorCode::Unsupported,
            "revisions have no times until every member is upgraded; pass a revision".to_owned(),
        ),
        TimeRefusal::TooOld(oldest) => refuse(
            ErrorCode::Compacted,
            format!(
                "{time} is before the oldest time in the history, which is {}; pass a later time \
                 or a revision, or use a backup",
                format_millis(oldest)
            ),
        ),
        TimeRefusal::Lost(revision) => refuse(
            ErrorCode::Compacted,
            format!(
                "{time} lies between the restored revision {revision} and the restore, which may \
                 have lost later writes; pass that revision, or use a backup"
            ),
        ),
        TimeRefusal::Ambiguous([first, last]) => refuse(
            ErrorCode::InvalidArgument,
            format!(
                "cannot tell the revision at {time}, because the clocks have stepped or disagreed; \
                 the candidates are revisions {first} to {last}; find the right one with \
                 `hstore-cli history`, and pass it instead of the time"
            ),
        ),
        TimeRefusal::ClockAhead([first, last]) => refuse(
            ErrorCode::FutureRevision,
            format!(
                "cannot tell the revision at {time}, because a fast clock has dated revisions in \
                 the future; pass one of revisions {first} to {last} instead. New revisions get \
                 the right time once the rollback window has ended; see `hstore-server upgrade status`"
            ),
        ),
        TimeRefusal::AgeUnconfirmed(revision) => refuse(
            ErrorCode::Compacted,
            format!(
                "by the cluster's running time, no revision in the history is as old as {time}; if \
                 the clocks are right, pass revision {revision}"
            ),
        ),
    }
}
