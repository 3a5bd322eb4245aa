//! Tests of event delivery by the Watch service.

use std::time::Duration;

use bytes::Bytes;
use hstore_proto::etcdserverpb::watch_client::WatchClient;
use hstore_proto::etcdserverpb::watch_create_request::FilterType;
use hstore_proto::etcdserverpb::watch_request::RequestUnion;
use hstore_proto::etcdserverpb::{
    WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use hstore_proto::mvccpb::event::EventType;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status, Streaming};

use crate::testing::*;

/// The client side of a Watch stream.
pub(super) struct Watcher {
    requests: mpsc::Sender<WatchRequest>,
    responses: Streaming<WatchResponse>,
}

impl Watcher {
    pub(super) async fn open(world: &World) -> Watcher {
        let (requests, receiver) = mpsc::channel(64);
        let responses = ok(WatchClient::new(world.channel.clone())
            .watch(ReceiverStream::new(receiver))
            .await);
        Watcher {
            requests,
            responses,
        }
    }

    pub(super) async fn send(&self, request: Option<RequestUnion>) {
        let request = WatchRequest {
            request_union: request,
        };
        self.requests.send(request).await.unwrap();
    }

    pub(super) async fn create(&self, request: WatchCreateRequest) {
        self.send(Some(RequestUnion::CreateRequest(request))).await;
    }

    pub(super) async fn cancel(&self, watch_id: i64) {
        let cancel = WatchCancelRequest { watch_id };
        self.send(Some(RequestUnion::CancelRequest(cancel))).await;
    }

    async fn request_progress(&self) {
        let request = WatchProgressRequest {};
        self.send(Some(RequestUnion::ProgressRequest(request)))
            .await;
    }

    pub(super) async fn try_next(&mut self) -> Result<Option<WatchResponse>, Status> {
        within(self.responses.message()).await
    }

    pub(super) async fn next(&mut self) -> WatchResponse {
        self.try_next().await.unwrap().unwrap()
    }

    /// Creates a watch and asserts that the first response confirms it.
    async fn create_ok(&mut self, request: WatchCreateRequest) -> WatchResponse {
        self.create(request).await;
        let response = self.next().await;
        assert!(
            response.created && !response.canceled && response.events.is_empty(),
            "{response:?}"
        );
        response
    }

    /// Collects the formatted events of one watch until a response reaches revision `until`.
    async fn events_until(&mut self, watch_id: i64, until: i64) -> Vec<String> {
        let mut received = Vec::new();
        loop {
            let response = self.next().await;
            assert_eq!(response.watch_id, watch_id, "{response:?}");
            assert!(!response.canceled, "{response:?}");
            received.extend(response.events.iter().map(format_event));
            if !response.fragment && revision(&response) >= until {
                return received;
            }
        }
    }
}

fn revision(response: &WatchResponse) -> i64 {
    response.header.as_ref().unwrap().revision
}

fn format_event(event: &hstore_proto::mvccpb::Event) -> String {
    let kv = event.kv.as_ref().unwrap();
    let sign = match event.r#type() {
        EventType::Put => "",
        EventType::Delete => "-",
    };
    let decode = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
    let previous = event.prev_kv.as_ref();
    let previous = previous.map_or(String::new(), |kv| format!("({})", decode(&kv.value)));
    format!(
        "{sign}{}={}{previous}@{}",
        decode(&kv.key),
        decode(&kv.value),
        kv.mod_revision
    )
}

pub(super) fn watch(key: &str) -> WatchCreateRequest {
    WatchCreateRequest::default().with(|r| r.key = text(key))
}

pub(super) fn prefix(key: &str, end: &str) -> WatchCreateRequest {
    watch(key).with(|r| r.range_end = text(end))
}

#[tokio::test]
async fn events_after_creation_are_delivered_in_order() {
    let world = world().await;
    world.put("a", "0").await;
    let mut watcher = Watcher::open(&world).await;
    let created = watcher.create_ok(watch("a")).await;
    assert_eq!((created.watch_id, revision(&created)), (0, 2));
    assert_eq!(created.header.unwrap().cluster_id, CLUSTER.0);
    world.put("a", "1").await;
    world.put("b", "2").await;
    world.delete("a", "").await;
    assert_eq!(watcher.events_until(0, 5).await, ["a=1@3", "-a=@5"]);
}

#[tokio::test]
async fn txn_events_arrive_in_one_response() {
    let world = world().await;
    let mut watcher = Watcher::open(&world).await;
    watcher.create_ok(prefix("\0", "\0")).await;
    let txn = txn_request(["a", "b", "c"].map(|key| Op::RequestPut(put_request(key, "v"))));
    world.kv().txn(txn).await.unwrap();
    let response = watcher.next().await;
    let received: Vec<_> = response.events.iter().map(format_event).collect();
    assert_eq!(received, ["a=v@2", "b=v@2", "c=v@2"]);
}

#[tokio::test]
async fn empty_key_is_lowest_key_and_zero_range_end_is_unbounded() {
    let world = world().await;
    for key in ["\0", "a", "b"] {
        world.put(key, "v").await;
    }
    let mut watcher = Watcher::open(&world).await;
    let from = |request| WatchCreateRequest {
        start_revision: 1,
        ..request
    };
    let table = [
        (from(watch("")), vec!["\0=v@2"]),
        (from(prefix("", "\0")), vec!["\0=v@2", "a=v@3", "b=v@4"]),
        (from(prefix("a", "\0")), vec!["a=v@3", "b=v@4"]),
        (from(prefix("a", "b")), vec!["a=v@3"]),
    ];
    for (id, (request, expected)) in table.into_iter().enumerate() {
        watcher.create_ok(request).await;
        assert_eq!(watcher.events_until(id as i64, 0).await, expected);
    }
}

#[tokio::test]
async fn history_with_previous_values_precedes_live_events() {
    let world = world().await;
    for n in 0..300 {
        world.put(&format!("k{}", n % 3), &n.to_string()).await;
    }
    let mut watcher = Watcher::open(&world).await;
    let request = WatchCreateRequest {
        start_revision: 100,
        prev_kv: true,
        ..watch("k1")
    };
    watcher.create_ok(request).await;
    world.put("k1", "live").await;
    let received = watcher.events_until(0, 302).await;
    let mut expected: Vec<String> = (98..300)
        .filter(|n| n % 3 == 1)
        .map(|n| format!("k1={n}({})@{}", n - 3, n + 2))
        .collect();
    expected.push("k1=live(298)@302".to_owned());
    assert_eq!(received, expected);
}

#[tokio::test]
async fn prev_kv_applies_per_watch() {
    let world = world().await;
    world.put("a", "0").await;
    let mut watcher = Watcher::open(&world).await;
    for prev_kv in [false, true, false, true] {
        let request = watch("a").with(|r| r.prev_kv = prev_kv);
        watcher.create_ok(request).await;
    }
    world.put("a", "1").await;
    let mut received = Vec::new();
    for _watch in 0..4 {
        let response = watcher.next().await;
        let events: Vec<_> = response.events.iter().map(format_event).collect();
        received.push((response.watch_id, events.concat()));
    }
    received.sort();
    let expected = ["a=1@3", "a=1(0)@3", "a=1@3", "a=1(0)@3"];
    assert_eq!(
        received,
        [0, 1, 2, 3].map(|id| (id, expected[id as usize].to_owned()))
    );
}

#[tokio::test]
async fn filters_exclude_event_types() {
    let world = world().await;
    let mut watcher = Watcher::open(&world).await;
    for filter in [FilterType::Noput, FilterType::Nodelete] {
        let request = watch("a").with(|r| r.filters = vec![filter.into()]);
        watcher.create_ok(request).await;
    }
    world.put("a", "1").await;
    world.delete("a", "").await;
    let mut received = Vec::new();
    while received.len() < 2 {
        let response = watcher.next().await;
        let events = response.events.iter().map(format_event);
        received.extend(events.map(|event| format!("{}: {event}", response.watch_id)));
    }
    received.sort();
    assert_eq!(received, ["0: -a=@3", "1: a=1@2"]);
}

#[tokio::test]
async fn canceling_one_watch_does_not_affect_others() {
    let world = world().await;
    let mut watcher = Watcher::open(&world).await;
    watcher.create_ok(watch("a")).await;
    watcher.create_ok(watch("a")).await;
    watcher.cancel(77).await;
    watcher.send(None).await;
    watcher.cancel(0).await;
    let response = watcher.next().await;
    assert_eq!((response.watch_id, response.canceled), (0, true));
    assert_eq!(
        (response.compact_revision, response.cancel_reason.as_str()),
        (0, "")
    );
    world.put("a", "1").await;
    assert_eq!(watcher.events_until(1, 2).await, ["a=1@2"]);
}

#[tokio::test]
async fn watches_continue_after_client_half_closes() {
    let world = world().await;
    let mut watcher = Watcher::open(&world).await;
    watcher.create_ok(watch("a")).await;
    let (closed, _receiver) = mpsc::channel(1);
    watcher.requests = closed;
    for n in 0..3 {
        world.put("a", &n.to_string()).await;
    }
    assert_eq!(
        watcher.events_until(0, 4).await,
        ["a=0@2", "a=1@3", "a=2@4"]
    );
}

#[tokio::test]
async fn progress_response_follows_events_it_covers() {
    let world = world().await;
    for n in 0..50 {
        world.put("a", &n.to_string()).await;
    }
    let mut watcher = Watcher::open(&world).await;
    let request = watch("a").with(|r| r.start_revision = 2);
    watcher.create(request).await;
    watcher.create(watch("b")).await;
    watcher.request_progress().await;
    let mut events = 0;
    loop {
        let response = watcher.next().await;
        events += response.events.len();
        if response.watch_id == -1 {
            assert_eq!((revision(&response), events), (51, 50));
            assert!(response.events.is_empty() && !response.created && !response.canceled);
            return;
        }
    }
}

#[tokio::test]
async fn idle_watch_gets_progress_notifications_if_enabled() {
    let configure = |config: &mut hstore_node::NodeConfig| {
        config.watch_progress_interval = Duration::from_millis(20);
    };
    let world = world_with(configure).await;
    let mut watcher = Watcher::open(&world).await;
    watcher.create_ok(watch("a")).await;
    let request = watch("a").with(|r| r.progress_notify = true);
    watcher.create_ok(request).await;
    world.put("b", "1").await;
    loop {
        let response = watcher.next().await;
        assert_eq!(response.watch_id, 1, "watch 0 did not set progress_notify");
        assert!(response.events.is_empty() && !response.canceled);
        if revision(&response) == 2 {
            return;
        }
    }
}

#[tokio::test]
async fn large_response_is_fragmented_only_on_request() {
    let world = world().await;
    let value = "v".repeat(3000);
    for n in 0..250 {
        world.put(&format!("k{n:03}"), &value).await;
    }
    let mut watcher = Watcher::open(&world).await;
    for fragment in [false, true] {
        let request = WatchCreateRequest {
            prev_kv: true,
            fragment,
            ..prefix("k", "l")
        };
        watcher.create_ok(request).await;
    }
    world.delete("k", "l").await;
    let mut whole = Vec::new();
    let mut fragments = Vec::new();
    let mut done = 0;
    while done < 2 {
        let response = watcher.next().await;
        done += u32::from(!response.fragment);
        match response.watch_id {
            0 => whole.push(response),
            _ => fragments.push(response),
        }
    }
    assert_eq!(whole.len(), 1);
    assert_eq!(whole[0].events.len(), 250);
    assert!(fragments.len() > 1);
    let (last, others) = fragments.split_last().unwrap();
    assert!(!last.fragment && others.iter().all(|part| part.fragment));
    let joined: Vec<_> = fragments
        .iter()
        .flat_map(|part| part.events.clone())
        .collect();
    assert_eq!(joined, whole[0].events);
    assert!(joined.iter().all(|event| event.prev_kv.is_some()));
}

#[tokio::test]
async fn future_start_revision_skips_earlier_events() {
    let world = world().await;
    let mut watcher = Watcher::open(&world).await;
    let request = watch("a").with(|r| r.start_revision = 4);
    watcher.create_ok(request).await;
    for n in 0..4 {
        world.put("a", &n.to_string()).await;
    }
    assert_eq!(watcher.events_until(0, 5).await, ["a=2@4", "a=3@5"]);
}

#[tokio::test]
async fn slow_watcher_blocks_no_others_and_misses_no_events() {
    let world = world().await;
    let mut slow = Watcher::open(&world).await;
    let mut fast = Watcher::open(&world).await;
    slow.create_ok(prefix("k", "l")).await;
    fast.create_ok(prefix("k", "l")).await;
    let value = "v".repeat(3500);
    let mut expected = Vec::new();
    for n in 0..1500 {
        world.put("k", &value).await;
        expected.push(format!("k={value}@{}", n + 2));
    }
    assert_eq!(fast.events_until(0, 1501).await, expected);
    assert_eq!(slow.events_until(0, 1501).await, expected);
}

#[tokio::test]
async fn shutdown_ends_streams_with_unavailable() {
    let world = world().await;
    let mut watcher = Watcher::open(&world).await;
    watcher.create_ok(watch("a")).await;
    let deadline = tokio::time::Instant::now() + TEST_TIMEOUT;
    world.node.stop(deadline).await;
    let status = watcher.try_next().await.unwrap_err();
    assert_eq!(status.code(), Code::Unavailable);
    assert_eq!(status.message(), "etcdserver: server stopped");
    let (_requests, receiver) = mpsc::channel::<WatchRequest>(1);
    let error = WatchClient::new(world.channel.clone())
        .watch(ReceiverStream::new(receiver))
        .await
        .unwrap_err();
    assert_eq!(error.code(), Code::Unavailable);
}

#[tokio::test]
async fn compaction_does_not_cancel_synced_watch() {
    let world = world().await;
    let mut watcher = Watcher::open(&world).await;
    watcher.create_ok(watch("a")).await;
    for n in 0..5 {
        world.put("a", &n.to_string()).await;
    }
    world.compact(6).await;
    world.put("a", "after").await;
    let received = watcher.events_until(0, 7).await;
    assert_eq!(received.len(), 6);
    assert_eq!(received[5], "a=after@7");
}

#[tokio::test]
async fn ten_thousand_watches_receive_only_matching_events() {
    const STREAMS: i64 = 10;
    const WATCHES: i64 = 1000;
    let world = world().await;
    let mut watchers = Vec::new();
    for stream in 0..STREAMS {
        let mut watcher = Watcher::open(&world).await;
        for first in (0..WATCHES).step_by(50) {
            for id in first..first + 50 {
                // Watches with an even ID all share one key.
                let own = format!("own/{stream}/{id}");
                watcher
                    .create(watch(if id % 2 == 0 { "all" } else { &own }))
                    .await;
            }
            for id in first..first + 50 {
                let response = watcher.next().await;
                assert!(response.created && response.watch_id == id, "{response:?}");
            }
        }
        watchers.push(watcher);
    }
    world.put("all", "1").await;
    for stream in 0..STREAMS {
        world
            .put(&format!("own/{stream}/{}", 2 * stream + 1), "2")
            .await;
        world.put("nobody's", "3").await;
    }
    for (watcher, stream) in watchers.iter_mut().zip(0..) {
        let mut received = Vec::new();
        for _ in 0..=WATCHES / 2 {
            let response = watcher.next().await;
            received.push((
                response.watch_id,
                response.events.iter().map(format_event).collect::<Vec<_>>(),
            ));
        }
        received.sort_unstable();
        let own = 2 * stream + 1;
        let own_event = format!("own/{stream}/{own}=2@{}", 3 + 2 * stream);
        let all = (0..WATCHES)
            .step_by(2)
            .map(|id| (id, vec!["all=1@2".to_owned()]));
        let mut expected: Vec<_> = all.chain([(own, vec![own_event])]).collect();
        expected.sort_unstable();
        assert_eq!(received, expected, "stream {stream}");
    }
}
