//! `GET /watch/{key}`: streams changes to a key or prefix as server-sent events.
//!
//! Invariants:
//! - IDs mark revision boundaries: the `open` event and the last change of each revision carry one.
//!   A client that resumes from an ID gets whole revisions and misses none.
//! - A watch that cannot start fails with an HTTP error. A later failure is sent as an `end` event.
//! - A watch does not resume if `cluster` or the revision shows that another cluster issued the ID.
//! - An idle watch periodically gets a new ID, so that resuming does not need compacted history.

use std::collections::VecDeque;

use bytes::Bytes;
use futures::{Stream, stream};
use hstore_core::auth::Access;
use hstore_core::error::ErrorCode;
use hstore_core::id::{ClusterId, Revision};
use hstore_core::key::KeyRange;
use hstore_proto::etcdserverpb::{WatchCreateRequest, WatchResponse};
use hstore_proto::mvccpb::Event as Change;
use hstore_proto::mvccpb::event::EventType;
use hstore_proto::status;
use hyper::HeaderMap;
use serde::Serialize;
use serde_json::json;

use super::base64_kv::path_key;
use super::entry::Entry;
use super::read::{await_revision, set_revision, to_wire};
use crate::web::cluster::caller::principal;
use crate::web::denial::require;
use crate::web::problem::{HttpResult, Problem};
use crate::web::request::RequestContext;
use crate::web::service::Responses;
use crate::web::sse::{self, Event};

/// Sent by a reconnecting browser with the ID of the last event it received.
const LAST_EVENT_ID: &str = "last-event-id";

pub(super) async fn watch(ctx: RequestContext) -> HttpResult {
    await_revision(&ctx).await?;
    let last_id = last_event_id(&ctx.headers)?;
    check_same_cluster(&ctx, last_id).await?;
    let start = match last_id {
        Some(last_id) => last_id.saturating_add(1),
        None => ctx.params.number("rev").unwrap_or_default(),
    };
    let keys = if ctx.params.flag("prefix") {
        KeyRange::prefix(&path_key(&ctx)?)
    } else {
        KeyRange::One(require_key(path_key(&ctx)?)?)
    };
    let (key, range_end) = to_wire(keys.clone());
    let create = WatchCreateRequest {
        key,
        range_end,
        start_revision: start,
        prev_kv: ctx.params.flag("previous"),
        progress_notify: true,
        fragment: true,
        ..WatchCreateRequest::default()
    };
    let mut responses = ctx.service.watch(create).await?;
    let Some(created) = responses.next().await? else {
        let message = "the watch stream closed before the watch was created";
        return Err(Problem::new(ErrorCode::ShuttingDown, message));
    };
    if created.canceled {
        let auth = ctx.node().auth();
        require(&auth, &principal(&ctx, &auth)?, Access::Read, &keys)?;
        return Err(cancel_error(&created));
    }
    // Report compaction as an HTTP error. After an error event, a browser would reconnect forever.
    let gap_end = ctx.node().revision_gaps().end_of(Revision(start));
    let compacted = gap_end.unwrap_or(ctx.node().status().store.compacted).0;
    if start > 0 && start < compacted {
        let message = format!("the watched history has been compacted up to revision {compacted}");
        return Err(Problem::new(ErrorCode::Compacted, message));
    }
    let revision = created.header.as_ref().map_or(0, |header| header.revision);
    let last_id = if start > 0 { start - 1 } else { revision };
    let events = event_stream(responses, ctx.node().cluster_id(), revision, last_id);
    let heartbeat = ctx.params.number("heartbeat_ms").map(i64::unsigned_abs);
    let heartbeat = heartbeat.map_or(sse::HEARTBEAT, std::time::Duration::from_millis);
    let mut response = sse::response(ctx.node(), events, heartbeat);
    set_revision(response.headers_mut(), revision);
    Ok(response)
}

/// Rejects a watch that began on another cluster, such as the one that this one was restored from.
async fn check_same_cluster(ctx: &RequestContext, last_id: Option<i64>) -> Result<(), Problem> {
    let node = ctx.node();
    let own = node.cluster_id().to_string();
    let expected = ctx.params.bytes("cluster");
    let mut is_other = expected.is_some_and(|id| !id.eq_ignore_ascii_case(own.as_bytes()));
    let is_ahead = || last_id.is_some_and(|id| id > node.status().store.revision.0);
    // An ID that `rev` caused can be ahead of every node.
    let is_future_start = ctx
        .params
        .number("rev")
        .is_some_and(|rev| last_id == Some(rev - 1));
    if !is_other && !is_future_start && is_ahead() {
        let caught_up = node.caught_up(ctx.deadline).await;
        caught_up.map_err(|error| Problem::new(error.code(), error))?;
        is_other = is_ahead();
    }
    if is_other {
        let message = format!("the watch did not begin on cluster {own}; read the keys again");
        return Err(Problem::new(ErrorCode::ClusterMismatch, message));
    }
    Ok(())
}

/// Rejects an empty key, which the Watch RPC would interpret as a different key.
fn require_key(key: Bytes) -> Result<Bytes, Problem> {
    if key.is_empty() {
        let message = "the path contains no key";
        return Err(Problem::new(ErrorCode::EmptyKey, message));
    }
    Ok(key)
}

fn last_event_id(headers: &HeaderMap) -> Result<Option<i64>, Problem> {
    let Some(value) = headers.get(LAST_EVENT_ID) else {
        return Ok(None);
    };
    let text = value.to_str().unwrap_or("?");
    if text.is_empty() {
        return Ok(None);
    }
    match text.parse() {
        Ok(revision) if revision >= 0 => Ok(Some(revision)),
        _other => {
            let message = "Last-Event-ID must be the ID of an event from this watch";
            Err(Problem::invalid(message))
        }
    }
}

/// Returns the events of a watch that was created at `revision` and starts after `last_id`.
fn event_stream(
    responses: Responses<WatchResponse>,
    cluster: ClusterId,
    revision: i64,
    last_id: i64,
) -> impl Stream<Item = Event> + Send {
    let open = Event {
        name: "open",
        id: Some(last_id),
        data: Some(json!({"revision": revision, "cluster": cluster.to_string()}).to_string()),
    };
    let state = WatchEvents {
        responses,
        pending: VecDeque::from([open]),
        held: None,
        finished: false,
    };
    stream::unfold(state, |mut state| async {
        let event = state.next().await?;
        Some((event, state))
    })
}

struct WatchEvents {
    responses: Responses<WatchResponse>,
    /// Unsent events from the last response.
    pending: VecDeque<Event>,
    /// The last change of a fragment. Only the next one shows whether it ends its revision.
    held: Option<Change>,
    finished: bool,
}

impl WatchEvents {
    /// Returns the next event.
    async fn next(&mut self) -> Option<Event> {
        loop {
            if let Some(event) = self.pending.pop_front() {
                return Some(event);
            }
            if self.finished {
                return None;
            }
            match self.responses.next().await {
                Ok(Some(response)) if response.canceled => self.end(&cancel_error(&response)),
                Ok(Some(response)) if response.events.is_empty() => {
                    self.pending.push_back(Event {
                        name: "progress",
                        id: response.header.map(|header| header.revision),
                        data: None,
                    });
                }
                Ok(Some(response)) => {
                    let mut changes: Vec<_> = self
                        .held
                        .take()
                        .into_iter()
                        .chain(response.events)
                        .collect();
                    let ready = changes.len() - usize::from(response.fragment);
                    self.pending.extend(change_events(&changes).take(ready));
                    self.held = changes.pop().filter(|_| response.fragment);
                }
                Ok(None) => self.finished = true,
                Err(problem) => self.end(&problem),
            }
        }
    }

    fn end(&mut self, problem: &Problem) {
        self.finished = true;
        self.pending.push_back(Event {
            name: "end",
            id: None,
            data: Some(problem.json().to_string()),
        });
    }
}

/// Converts changes to events, with an ID on the last event of each revision.
fn change_events(changes: &[Change]) -> impl Iterator<Item = Event> {
    let revision = |change: &Change| change.kv.as_ref().map_or(0, |pair| pair.mod_revision);
    let next = changes.iter().skip(1).map(revision).chain([0]);
    changes.iter().zip(next).map(move |(change, next)| {
        let current = revision(change);
        Event {
            name: match change.r#type() {
                EventType::Put => "put",
                EventType::Delete => "delete",
            },
            id: (current != next).then_some(current),
            data: data(change),
        }
    })
}

#[derive(Serialize)]
struct ChangeData<'a> {
    #[serde(flatten)]
    current: Option<Entry<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    previous: Option<Entry<'a>>,
}

fn data(change: &Change) -> Option<String> {
    let is_put = change.r#type() == EventType::Put;
    let data = ChangeData {
        current: change.kv.as_ref().map(|pair| Entry::new(pair, is_put)),
        previous: change.prev_kv.as_ref().map(|pair| Entry::new(pair, true)),
    };
    serde_json::to_string(&data).ok()
}

/// Returns the reason that a watch was rejected or canceled.
fn cancel_error(response: &WatchResponse) -> Problem {
    let code = status::code_of(&response.code).unwrap_or(ErrorCode::Compacted);
    Problem::new(code, &response.detail)
}
