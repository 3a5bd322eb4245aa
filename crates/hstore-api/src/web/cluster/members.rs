//! Per-member endpoints: administrative actions, logs and statistics history.
//!
//! Each calls the same RPC as the command-line tools, either locally or on the target member.

use futures::FutureExt as _;
use hstore_client::MemberRef;
use hstore_core::error::ErrorCode;
use hstore_core::id::NodeId;
use hstore_core::settings::{NodeType, SettingKey};
use hstore_proto::etcdserverpb::MemberPromoteRequest;
use hstore_proto::hstore::v1::{
    ChangeSettingsRequest, CheckStopRequest, CheckStopResponse, EnterStandbyRequest,
    EnterStandbyResponse, KillRequest, LogsRequest, LogsResponse, PastRequest, PastResponse,
    PastRow, RemoveMemberRequest, RestartRequest, SettingChange, StartRequest, StopRequest,
    TransferLeaderRequest,
};
use serde_json::{Value, json};

use super::forward::{RemoteMember, connect_if_remote};
use super::status_json::rounded;
use crate::services::standby::is_follower;
use crate::stats::DAY_METADATA;
use crate::web::problem::{HttpResult, Problem};
use crate::web::request::RequestContext;
use crate::web::response::json_response;
use crate::web::service::{
    CHANGE_SETTINGS, KILL, LOGS, Method, PAST, PROMOTE, REMOVE_MEMBER, RESTART, START, STOP,
    TRANSFER_LEADER,
};

pub(super) const ENTER_STANDBY: Method<EnterStandbyRequest, EnterStandbyResponse> =
    Method::new("/hstore.v1.Standby/EnterStandby");

pub(super) const CHECK_STOP: Method<CheckStopRequest, CheckStopResponse> =
    Method::new("/hstore.v1.Quorum/CheckStop");

/// Transfers leadership, drains requests and syncs before stopping.
const GRACEFUL: StopRequest = StopRequest { graceful: true };

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Demote,
    Kill,
    Promote,
    Remove,
    Restart,
    Standby,
    Start,
    Stop,
    Transfer,
}

impl Action {
    fn as_str(self) -> &'static str {
        match self {
            Action::Demote => "demote",
            Action::Kill => "kill",
            Action::Promote => "promote",
            Action::Remove => "remove",
            Action::Restart => "restart",
            Action::Standby => "standby",
            Action::Start => "start",
            Action::Stop => "stop",
            Action::Transfer => "transfer",
        }
    }
}

pub(super) fn target_id(ctx: &RequestContext) -> NodeId {
    NodeId(ctx.params.number("id").unwrap_or_default().unsigned_abs())
}

/// Handles `POST /cluster/nodes/{id}/{action}`.
pub(super) async fn perform(ctx: RequestContext, action: Action) -> HttpResult {
    let id = target_id(&ctx);
    let is_resume = action == Action::Start && is_follower(ctx.node().cluster_id(), id);
    let call = if is_resume { Action::Restart } else { action };
    match call {
        Action::Kill | Action::Restart | Action::Standby | Action::Stop => {
            match connect_if_remote(&ctx, id).await? {
                None => stop_local(&ctx, call).await?,
                Some(member) => {
                    let result = stop_remote(&ctx, &member, call)
                        .await
                        .map_err(after_sending);
                    let name = format!("POST /cluster/nodes/{{id}}/{}", action.as_str());
                    let service = &ctx.service;
                    let error = result.as_ref().err().map(|it| it.code);
                    service
                        .dispatcher
                        .auditor()
                        .forwarded(&name, &service.headers, id.0, error);
                    result?;
                }
            }
        }
        Action::Demote | Action::Promote | Action::Remove | Action::Start | Action::Transfer => {
            change_cluster(&ctx, action, id.0).await?;
        }
    }
    let body = json!({"node": id.0, "done": action.as_str()});
    Ok(json_response(&body))
}

/// A member that was reached, and then failed to respond, may have acted on the request.
fn after_sending(problem: Problem) -> Problem {
    if problem.code != ErrorCode::Unreachable {
        return problem;
    }
    let cause = "the member got the request, but did not respond";
    Problem::with_remedy(
        ErrorCode::OutcomeUnknown,
        cause,
        "Check its state before you repeat this.",
    )
}

/// Stops, kills or restarts this node.
async fn stop_local(ctx: &RequestContext, action: Action) -> Result<(), Problem> {
    let service = &ctx.service;
    match action {
        Action::Kill => service.call(&KILL, &KillRequest {}).await.map(|_| ()),
        Action::Restart => service.call(&RESTART, &RestartRequest {}).await.map(|_| ()),
        Action::Standby => service
            .call(&ENTER_STANDBY, &standby_request(ctx))
            .await
            .map(|_| ()),
        _stop => service.call(&STOP, &GRACEFUL).await.map(|_| ()),
    }
}

/// Stops, kills or restarts another member.
async fn stop_remote(
    ctx: &RequestContext,
    member: &RemoteMember,
    action: Action,
) -> Result<(), Problem> {
    // The member sees a connection of this node's owner, whoever the caller is.
    ctx.service.dispatcher.require_owner().await?;
    let mut client = member.client.clone();
    match action {
        Action::Kill => {
            let killed = client.kill(KillRequest {}).map(|result| match result {
                // A killed node may exit before it responds. A timeout remains an error.
                Err(error) if MemberRef::may_have_exited(&error) => Ok(tonic::Response::new(())),
                result => result.map(|response| response.map(|_| ())),
            });
            member.call(killed).await
        }
        Action::Restart => {
            let restarted = member.call(client.restart(RestartRequest {}));
            restarted.await.map(|_| ())
        }
        Action::Standby => {
            let mut client = member.standby.clone();
            member
                .call(client.enter_standby(standby_request(ctx)))
                .await
                .map(|_| ())
        }
        _stop => member.call(client.stop(GRACEFUL)).await.map(|_| ()),
    }
}

fn standby_request(ctx: &RequestContext) -> EnterStandbyRequest {
    let force = ctx.params.flag("force");
    EnterStandbyRequest { force }
}

/// Changes the membership, transfers leadership or starts a member, through this node.
async fn change_cluster(ctx: &RequestContext, action: Action, node_id: u64) -> Result<(), Problem> {
    let service = &ctx.service;
    match action {
        Action::Demote => {
            let learner = SettingChange {
                key: SettingKey::Type.as_str().to_owned(),
                node_id,
                value: Some(NodeType::Learner.as_str().to_owned()),
            };
            let request = ChangeSettingsRequest {
                expected_version: None,
                changes: vec![learner],
            };
            service.call(&CHANGE_SETTINGS, &request).await.map(|_| ())
        }
        Action::Promote => {
            let request = MemberPromoteRequest { id: node_id };
            service.call(&PROMOTE, &request).await.map(|_| ())
        }
        Action::Remove => {
            let request = RemoveMemberRequest { node_id };
            service.call(&REMOVE_MEMBER, &request).await.map(|_| ())
        }
        Action::Start => {
            let request = StartRequest { node_id };
            service.call(&START, &request).await.map(|_| ())
        }
        _transfer => {
            let request = TransferLeaderRequest { node_id };
            service.call(&TRANSFER_LEADER, &request).await.map(|_| ())
        }
    }
}

/// Handles `GET /cluster/nodes/{id}/quorum`.
pub(super) async fn check_stop(ctx: RequestContext) -> HttpResult {
    let node_ids = vec![target_id(&ctx).0];
    let request = CheckStopRequest { node_ids };
    let check = ctx.service.call(&CHECK_STOP, &request).await?;
    Ok(json_response(&json!({"may_stop": !check.ends_quorum})))
}

/// Handles `GET /cluster/nodes/{id}/logs`.
pub(super) async fn logs(ctx: RequestContext) -> HttpResult {
    let number = |name| ctx.params.number(name).unwrap_or_default();
    let request = LogsRequest {
        after: number("after").unsigned_abs(),
        limit: number("limit") as u32,
    };
    let response = match connect_if_remote(&ctx, target_id(&ctx)).await? {
        None => ctx.service.call(&LOGS, &request).await?,
        Some(member) => {
            let mut client = member.client.clone();
            member.call(client.logs(request)).await?
        }
    };
    Ok(json_response(&logs_json(response)))
}

fn logs_json(response: LogsResponse) -> Value {
    let lines = response.lines.into_iter().map(|line| {
        json!({
            "number": line.number,
            "time_ms": line.time_ms,
            "level": line.level,
            "target": line.target,
            "text": line.text,
        })
    });
    json!({
        "lines": lines.collect::<Vec<Value>>(),
        "last": response.last,
        "missed": response.missed,
    })
}

/// Handles `GET /cluster/nodes/{id}/past`.
pub(super) async fn stats_history(ctx: RequestContext) -> HttpResult {
    let is_day = ctx.params.choice("span") == Some("day");
    let response = match connect_if_remote(&ctx, target_id(&ctx)).await? {
        None if is_day => ctx.hub.stats.day.to_response(target_id(&ctx).0),
        None => ctx.service.call(&PAST, &PastRequest {}).await?,
        Some(member) => {
            let mut client = member.client.clone();
            let mut request = tonic::Request::new(PastRequest {});
            if is_day {
                request.metadata_mut().insert(DAY_METADATA, 1_u32.into());
            }
            member.call(client.past(request)).await?
        }
    };
    Ok(json_response(&stats_json(&response)))
}

fn stats_json(response: &PastResponse) -> Value {
    let row = |row: &PastRow| {
        json!({
            "ago_ms": row.ago_ms,
            "requests_per_second": rounded(row.requests_per_second),
            "reads_per_second": rounded(row.reads_per_second),
            "writes_per_second": rounded(row.writes_per_second),
            "requests_p50_us": row.requests_p50_us,
            "requests_p99_us": row.requests_p99_us,
            "log_sync_p50_us": row.log_sync_p50_us,
            "log_sync_p99_us": row.log_sync_p99_us,
            "lag": row.lag,
            "resident_bytes": row.resident_bytes,
            "cpu_thousandths": row.cpu_thousandths,
        })
    };
    json!({
        "node": response.node_id,
        "interval_ms": response.interval_ms,
        "rows": response.rows.iter().map(row).collect::<Vec<Value>>(),
    })
}
