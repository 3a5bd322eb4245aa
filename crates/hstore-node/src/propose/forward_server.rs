//! The leader's side of a forwarding connection.
//!
//! Invariants:
//! - Results are returned in any order, many per frame.
//! - The connection is not read while the queue is full. This backpressure makes the follower's own
//!   queue reject new proposals.
//! - If the connection closes, submitted proposals proceed and their results are discarded.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use tokio::sync::mpsc::error::SendError;

use super::outbox::Outbox;

use super::queue::Queue;
use super::wire::{
    DONE, Failure, ForwardRequest, ForwardResponse, NOT_PROPOSED, PART, ProposalResult,
    ResponseItem, UNKNOWN,
};
use crate::env::Duplex;
use crate::peer::{encode, read_frame};

use crate::trace::{RemoteTraces, RequestTrace};

/// The maximum number of results per frame.
const RESULTS_MAX: usize = 512;

/// The total outcome size at which a frame is full. A larger outcome is split into parts.
const RESULT_BYTES_MAX: usize = 1024 * 1024;

/// Serves a forwarding connection until it closes.
///
/// `on_request` runs before each request is queued, and learns whether the peer commits early. The
/// function that it last returned runs before results are sent.
pub(crate) async fn serve_forwards<F: Fn()>(
    queue: Queue,
    remote_traces: RemoteTraces,
    mut duplex: Duplex,
    on_request: impl Fn(bool) -> F,
) {
    let mut on_results: Option<F> = None;
    let outbox = Arc::new(Outbox::default());
    let mut traces: BTreeMap<u64, Arc<RequestTrace>> = BTreeMap::new();
    loop {
        tokio::select! {
            // Results first: they free capacity on the follower.
            biased;
            (appended, results) = outbox.next() => {
                if !appended.is_empty() {
                    let response = ForwardResponse { items: Vec::new(), appended };
                    if duplex.tx.send(encode(&response)).await.is_err() {
                        return;
                    }
                }
                if let Some(on_results) = &on_results {
                    on_results();
                }
                for (id, result) in &results {
                    if let Some(trace) = traces.remove(id) {
                        remote_traces.finish(&trace, result.is_ok());
                    }
                }
                if send_results(&duplex, results).await.is_err() {
                    return;
                }
            }
            request = read_frame::<ForwardRequest>(&mut duplex.rx) => {
                let Some(request) = request else { return };
                // An empty proposal would make its whole batch malformed.
                if request.items.iter().any(|item| item.proposal.is_empty()) {
                    return;
                }
                on_results = Some(on_request(request.commits_early));
                outbox.commits_early.store(request.commits_early, Ordering::Relaxed);
                for item in &request.items {
                    if let Some(trace) = remote_traces.start(&item.trace_context) {
                        traces.insert(item.id, trace);
                    }
                }
                queue.propose_for_peer(request.items, &outbox, &traces).await;
            }
        }
    }
}

/// Packs results into frames and sends them.
async fn send_results(
    duplex: &Duplex,
    results: Vec<(u64, ProposalResult)>,
) -> Result<(), SendError<Bytes>> {
    let mut results = results.into_iter();
    while !results.as_slice().is_empty() {
        let mut items = Vec::new();
        let mut bytes = 0;
        while items.len() < RESULTS_MAX
            && bytes < RESULT_BYTES_MAX
            && let Some((id, result)) = results.next()
        {
            let item = encode_result(id, result);
            bytes += item.outcome.len();
            items.push(item);
        }
        send(duplex, items).await?;
    }
    Ok(())
}

/// Sends one response. Only its last outcome may be oversized, and is then split into parts.
async fn send(duplex: &Duplex, mut items: Vec<ResponseItem>) -> Result<(), SendError<Bytes>> {
    while let Some(last) = items.last_mut()
        && last.outcome.len() > RESULT_BYTES_MAX
    {
        let part = ResponseItem {
            id: last.id,
            status: PART,
            outcome: last.outcome.split_to(RESULT_BYTES_MAX),
        };
        duplex
            .tx
            .send(encode(&ForwardResponse {
                items: vec![part],
                appended: Vec::new(),
            }))
            .await?;
    }
    duplex
        .tx
        .send(encode(&ForwardResponse {
            items,
            appended: Vec::new(),
        }))
        .await
}

fn encode_result(id: u64, result: ProposalResult) -> ResponseItem {
    let (status, outcome) = match result {
        Ok(outcome) => (DONE, outcome.encode()),
        Err(Failure::NotLeader | Failure::NoQuorum) => (NOT_PROPOSED, Bytes::new()),
        Err(Failure::Unknown) => (UNKNOWN, Bytes::new()),
    };
    ResponseItem {
        id,
        status,
        outcome,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use hstore_core::id::{NodeId, Revision};
    use hstore_core::outcome::{Outcome, Reply};
    use hstore_core::record::{Meta, Record};
    use tokio::sync::mpsc;
    use tokio::time::{Instant, sleep};

    use super::*;
    use crate::env::FRAME_BYTES_MAX;
    use crate::propose::batch::Batcher;
    use crate::propose::forward::{Event, ForwardStream};
    use crate::propose::wire::RequestItem;
    use crate::trace::{RemoteTrace, with_trace};

    fn outcome() -> Outcome {
        Outcome::new(Revision(1), Ok(Reply::Auth))
    }

    /// Returns an outcome that exceeds the frame size limit.
    fn large_outcome() -> Outcome {
        let record = Record {
            key: Bytes::from_static(b"k"),
            value: vec![7; FRAME_BYTES_MAX + 5 * RESULT_BYTES_MAX / 2].into(),
            meta: Meta::default(),
        };
        let previous = Some(record);
        Outcome::new(Revision(1), Ok(Reply::Put { previous }))
    }

    /// Forwards one proposal, checks its outcome and returns the leader's finished traces. An empty
    /// `context` disables tracing.
    async fn round_trip(context: &'static [u8], outcome: Outcome) -> mpsc::Receiver<RemoteTrace> {
        let (ours, theirs) = Duplex::pair();
        let (follower, mut follower_rx) = Queue::for_test(2);
        let (leader, mut leader_rx) = Queue::for_test(2);
        let remote_traces = RemoteTraces::new(true);
        let finished = remote_traces.take_receiver().unwrap();
        let serving = serve_forwards(leader, remote_traces, theirs, |_| || ());
        let deadline = Instant::now() + Duration::from_secs(5);
        let proposing = follower.propose_internal("x".into(), deadline);
        let trace = Arc::new(RequestTrace::with_context(Bytes::from_static(context)));
        let forwarding = async {
            let pending = follower_rx.recv().await.unwrap();
            assert!(pending.mark_submitted());
            let mut stream =
                ForwardStream::new(NodeId(1), ours, crate::raft::LocalOutcomes::default());
            assert!(stream.send(vec![pending], Duration::ZERO, false).is_ok());
            let arrived = leader_rx.recv().await.unwrap();
            arrived.complete(Ok(outcome.clone()));
            while !stream.is_empty() {
                assert!(matches!(stream.next().await, Event::Handled));
            }
            // Keep the connection open.
            stream
        };
        let both = async { tokio::join!(with_trace(trace, proposing), forwarding) };
        tokio::select! {
            () = serving => panic!("connection closed"),
            (proposed, _stream) = both => assert!(proposed == Ok(outcome.clone())),
            () = sleep(Duration::from_secs(5)) => panic!("timed out"),
        }
        finished
    }

    #[tokio::test(start_paused = true)]
    async fn trace_context_propagates_to_leader() {
        let mut finished = round_trip(b"word", outcome()).await;
        let trace = finished.recv().await.unwrap();
        assert_eq!((&trace.context[..], trace.is_done), (&b"word"[..], true));
        assert!(trace.moments.queued.unwrap() <= trace.left);
        let mut finished = round_trip(b"", outcome()).await;
        assert!(finished.recv().await.is_none(), "unexpected trace");
    }

    #[tokio::test(start_paused = true)]
    async fn oversized_outcome_is_sent_in_parts() {
        round_trip(b"", large_outcome()).await;
    }

    /// Encodes a request with proposals of these sizes, numbered from 0.
    fn request(sizes: &[usize]) -> Bytes {
        let items = (0..).zip(sizes).map(|(id, size)| RequestItem {
            id,
            ttl_ms: 1000,
            proposal: vec![7; *size].into(),
            ..RequestItem::default()
        });
        encode(&ForwardRequest {
            commits_early: false,
            items: items.collect(),
        })
    }

    #[tokio::test(start_paused = true)]
    async fn batch_larger_than_queue_is_admitted_incrementally() {
        let (queue, mut leader_rx) = Queue::for_test(2);
        let (mut local, remote) = Duplex::pair();
        let frame = request(&[60, 101, 60, 100, 1, 1]);
        local.tx.send(frame).await.unwrap();
        let proposing = async {
            let first = leader_rx.recv().await.unwrap();
            first.complete(Ok(outcome()));
            while let Some(dropped) = leader_rx.recv().await {
                drop(dropped);
            }
        };
        let responses = async {
            let mut statuses = BTreeMap::new();
            while statuses.len() < 6 {
                let response: Option<ForwardResponse> = read_frame(&mut local.rx).await;
                let items = response.unwrap().items;
                statuses.extend(items.into_iter().map(|item| (item.id, item.status)));
            }
            statuses.into_values().collect::<Vec<_>>()
        };
        let expected = [DONE, NOT_PROPOSED, UNKNOWN, UNKNOWN, UNKNOWN, UNKNOWN];
        tokio::select! {
            () = serve_forwards(queue, RemoteTraces::new(false), remote, |_| || ()) => {
                panic!("connection closed");
            }
            () = proposing => panic!("queue closed"),
            statuses = responses => assert_eq!(statuses, expected),
            () = sleep(Duration::from_secs(5)) => panic!("timed out"),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn closed_connection_releases_queue_capacity() {
        let (queue, mut leader_rx) = Queue::for_test(2);
        let (local, remote) = Duplex::pair();
        local.tx.send(request(&[1])).await.unwrap();
        let mut batcher = Batcher::default();
        tokio::select! {
            () = serve_forwards(queue.clone(), RemoteTraces::new(false), remote, |_| || ()) => {
                panic!("connection closed");
            }
            arrived = leader_rx.recv() => batcher.push(arrived.unwrap(), Instant::now()),
        }
        assert_eq!(queue.waiting(), 1);
        batcher.sweep(Instant::now());
        assert_eq!(queue.waiting(), 0);
    }
}
