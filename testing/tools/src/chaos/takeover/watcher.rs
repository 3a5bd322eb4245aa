//! A recorded watch of all keys from the first revision, which resumes as etcd's clients do.
//!
//! `hstore-client` cannot be used, because it ends a watch when the cluster ID changes.

use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt as _, stream};
use hstore_check::history::{ClientId, WatchId, WatchMessage, WatchSpec};
use hstore_client::Change;
use hstore_core::id::Revision;
use hstore_core::key::KeyRange;
use hstore_harness::fleet::NodeConnection;
use hstore_proto::convert::keys;
use hstore_proto::etcdserverpb::watch_client::WatchClient;
use hstore_proto::etcdserverpb::watch_request::RequestUnion;
use hstore_proto::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use hstore_proto::mvccpb::event::EventType;
use hstore_proto::status::{self, Origin};
use hstore_workload::SharedRecorder;
use hstore_workload::grpc::watcher::event;
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::sleep;
use tonic::{Code, Status};

const RETRY_PAUSE: Duration = Duration::from_millis(100);

pub(super) struct Watcher {
    id: WatchId,
    recorder: SharedRecorder,
    last: watch::Sender<Revision>,
}

impl Watcher {
    /// Also returns the revision of the last event.
    pub(super) fn new(
        client: ClientId,
        recorder: &SharedRecorder,
    ) -> (Watcher, watch::Receiver<Revision>) {
        let spec = WatchSpec {
            prev_kv: true,
            ..WatchSpec::new(KeyRange::all())
        };
        let id = recorder.watch(client, spec);
        let recorder = recorder.clone();
        let (last, receiver) = watch::channel(Revision(1));
        (Watcher { id, recorder, last }, receiver)
    }

    /// Moves to the next of `members` whenever the stream ends or `reopen` is notified.
    pub(super) async fn run(self, members: Vec<NodeConnection>, reopen: Arc<Notify>) {
        for member in members.iter().cycle() {
            let result = tokio::select! {
                result = self.stream(member) => result,
                () = reopen.notified() => Ok(()),
            };
            // etcd's Go client resumes only after these codes.
            if let Err(error) = result
                && status::read(&error).origin == Origin::Node
                && !matches!(error.code(), Code::Unavailable | Code::Internal)
            {
                self.recorder
                    .report(format!("watch {} ended: {error}", self.id));
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    async fn stream(&self, member: &NodeConnection) -> Result<(), Status> {
        let start = self.last.borrow().next();
        let (key, range_end) = keys::to_wire(KeyRange::all());
        let request_union = Some(RequestUnion::CreateRequest(WatchCreateRequest {
            key,
            range_end,
            start_revision: start.0,
            prev_kv: true,
            ..WatchCreateRequest::default()
        }));
        // The call stays open until its requests end, even if the responses are dropped.
        let (_open, closed) = oneshot::channel::<()>();
        let requests = stream::iter([WatchRequest { request_union }])
            .chain(stream::pending().take_until(closed));
        self.recorder.open_stream(self.id, start);
        let mut responses = WatchClient::new(member.channel()).watch(requests).await?;
        while let Some(response) = responses.get_mut().message().await? {
            if response.canceled {
                self.recorder
                    .report(format!("watch {} was canceled: {response:?}", self.id));
                break;
            }
            self.record(response);
        }
        Ok(())
    }

    fn record(&self, response: WatchResponse) {
        let at = self.recorder.now();
        let revision = Revision(response.header.unwrap_or_default().revision);
        let changes = response.events.into_iter().map(|event| Change {
            deleted: event.r#type() == EventType::Delete,
            pair: event.kv.unwrap_or_default().into(),
            previous: event.prev_kv.map(Into::into),
        });
        let events: Vec<_> = changes.map(event).collect();
        let message = match events.last() {
            None if response.created => WatchMessage::Created { at, revision },
            None => WatchMessage::Progress { at, revision },
            Some(last) => {
                self.last.send_replace(last.record.meta.mod_revision);
                WatchMessage::Events {
                    at,
                    revision,
                    events,
                    more: false,
                }
            }
        };
        self.recorder.watch_message(self.id, message);
    }
}
