//! `GET /cluster/events`: streams cluster status as server-sent events.
//!
//! - `state`: the full status, sent first.
//! - `standing`: this node's role, term and leader, whenever they change.
//! - `change`: the difference from the last status sent.
//! - `heartbeat`: the members were polled, and nothing has changed.
//! - `caller`: the result of `/cluster/whoami`, after the first status and whenever it changes.
//! - `end`: the error, if the subscriber is no longer authorized.
//!
//! A slow subscriber skips intermediate states instead of falling behind.

use std::sync::Arc;

use futures::{Stream, stream};
use hstore_core::error::ErrorCode;
use hstore_core::id::AuthRevision;
use hyper::HeaderMap;
use serde_json::{Value, json};

use super::caller::describe;
use super::hub::{Subscription, now_ms};
use super::status_json::ClusterView;
use crate::dispatch::Dispatcher;
use crate::methods::AccessLevel;
use crate::pipeline::identify::identity::identify;
use crate::web::problem::{HttpResult, Problem};
use crate::web::request::RequestContext;
use crate::web::sse::{self, Event};

pub(super) async fn events(ctx: RequestContext) -> HttpResult {
    let Some(subscription) = ctx.hub.subscribe() else {
        let message = "too many event subscribers on this node";
        return Err(Problem::new(ErrorCode::Overloaded, message));
    };
    let subscriber = Subscriber {
        node: ctx.node().status().node.0,
        subscription,
        dispatcher: ctx.service.dispatcher.clone(),
        headers: ctx.service.headers.clone(),
        last_sent: None,
        caller: Value::Null,
        checked_at: None,
    };
    Ok(sse::response(
        ctx.node(),
        subscriber.events(),
        sse::HEARTBEAT,
    ))
}

struct Subscriber {
    node: u64,
    subscription: Subscription,
    dispatcher: Dispatcher,
    headers: HeaderMap,
    last_sent: Option<Arc<ClusterView>>,
    /// The last `caller` event, and the auth revision and state at which it was last compared.
    caller: Value,
    checked_at: Option<(AuthRevision, bool)>,
}

/// `None` after the final event.
type StreamState = Option<Subscriber>;

impl Subscriber {
    fn events(self) -> impl Stream<Item = Event> + Send + 'static {
        stream::unfold(Some(self), |state: StreamState| async {
            let mut subscriber = state?;
            let (event, more) = subscriber.next().await?;
            Some((event, more.then_some(subscriber)))
        })
    }

    /// Returns the next event and whether more may follow, or `None` if the node has stopped.
    async fn next(&mut self) -> Option<(Event, bool)> {
        if let Some(caller) = self.changed_caller() {
            return Some((event("caller", &caller), true));
        }
        loop {
            let state = &mut self.subscription.leader_state;
            tokio::select! {
                biased; // Report elections immediately.
                changed = state.changed(), if self.last_sent.is_some() => {
                    changed.ok()?;
                    return Some((event("standing", &self.leader_json()), true));
                }
                changed = self.subscription.views.changed() => changed.ok()?,
            }
            let Some(view) = self.subscription.views.borrow_and_update().clone() else {
                continue;
            };
            // Permissions can change while the stream is open.
            if let Err(error) = self
                .dispatcher
                .authorize_http(AccessLevel::User, &self.headers, "GET /cluster/events")
                .await
            {
                let error = Problem::from(error);
                return Some((event("end", &error.json()), false));
            }
            let previous = self.last_sent.replace(Arc::clone(&view));
            let Some(previous) = previous else {
                self.subscription.leader_state.mark_unchanged();
                return Some((event("state", &view.to_json()), true));
            };
            // The connection's own heartbeat would continue if this node stopped polling.
            let change = view.diff(&previous).map(|change| event("change", &change));
            return Some((
                change.unwrap_or_else(|| event("heartbeat", &json!({}))),
                true,
            ));
        }
    }

    fn changed_caller(&mut self) -> Option<Value> {
        self.last_sent.as_ref()?;
        let node = self.dispatcher.node();
        let auth = node.auth();
        // Enabling authentication does not advance the revision.
        let state = (auth.revision(), auth.is_enabled());
        if self.checked_at.replace(state) == Some(state) {
            return None;
        }
        // A caller who has lost access gets `end` instead.
        let principal = identify(
            self.dispatcher.caller(),
            &self.headers,
            node.cluster_id(),
            &auth,
        );
        let principal = principal.ok().filter(|it| auth.check_user(it).is_ok())?;
        let caller = describe(&auth, &principal);
        (caller != self.caller).then(|| {
            self.caller = caller.clone();
            caller
        })
    }

    fn leader_json(&mut self) -> Value {
        let state = self.subscription.leader_state.borrow_and_update();
        json!({
            "node": self.node,
            "at_ms": now_ms(),
            "role": state.role.as_str(),
            "term": state.term.0,
            "leader": state.leader.map(|leader| leader.0),
            "quorum": state.quorum,
        })
    }
}

fn event(name: &'static str, data: &Value) -> Event {
    Event {
        name,
        id: None,
        data: Some(data.to_string()),
    }
}
