//! Test helpers for waiting in simulated time and sending common requests.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use hstore_core::auth::Principal;
use hstore_core::command::{Command, Proposal, RequestId};
use hstore_core::id::Revision;
use hstore_core::key::KeyRange;
use hstore_core::outcome::{Outcome, Reply};
use hstore_core::range::Range;
use hstore_node::{Consistency, Node, NodeError, StopReason};
use hstore_workload::kv;
use tokio::time::{Instant, sleep, timeout};

/// The timeout for any operation in a healthy cluster.
pub const TIMEOUT: Duration = Duration::from_secs(30);

/// Returns the path of the data directory on every simulated disk.
pub fn data_dir() -> PathBuf {
    PathBuf::from("/data")
}

/// Returns a deadline [`TIMEOUT`] from now.
pub fn soon() -> Instant {
    Instant::now() + TIMEOUT
}

/// Polls `condition` until it returns a value. Panics after [`TIMEOUT`].
pub async fn until<T>(description: &str, condition: impl FnMut() -> Option<T>) -> T {
    within(TIMEOUT, condition)
        .await
        .unwrap_or_else(|| panic!("timed out waiting until {description}"))
}

/// Polls `condition` until it returns a value or `limit` elapses.
pub async fn within<T>(limit: Duration, mut condition: impl FnMut() -> Option<T>) -> Option<T> {
    let waiting = timeout(limit, async {
        loop {
            if let Some(value) = condition() {
                return value;
            }
            sleep(Duration::from_millis(20)).await;
        }
    });
    waiting.await.ok()
}

/// Waits until a node stops and returns the reason.
pub async fn wait_stopped(node: &Node) -> StopReason {
    timeout(TIMEOUT, node.failed())
        .await
        .expect("the node should stop")
}

/// Reads all keys linearizably through `node`.
pub async fn read_all(node: &Node) -> BTreeMap<Bytes, Bytes> {
    let read = node.range(
        &Principal::Node,
        Range::new(KeyRange::all()),
        Consistency::Linearizable,
        soon(),
    );
    let (_header, result) = read.await.expect("a healthy cluster responds");
    let records = result.expect("the latest revision exists").records;
    let pairs = records.into_iter();
    pairs.map(|record| (record.key, record.value)).collect()
}

/// Returns a proposal that writes one key.
pub fn put(key: &str, value: &str, request: Option<RequestId>) -> Proposal {
    Proposal {
        request,
        principal: Principal::Node,
        command: Command::Put(kv::put(key.to_owned(), value.to_owned())),
    }
}

/// Writes one key and returns the revision of the write.
pub async fn write(node: &Node, key: &str, value: &str) -> Result<Revision, NodeError> {
    write_by(node, key, value, soon()).await
}

/// Like [`write()`], with an explicit deadline.
pub async fn write_by(
    node: &Node,
    key: &str,
    value: &str,
    deadline: Instant,
) -> Result<Revision, NodeError> {
    let (_header, outcome) = node.submit(put(key, value, None), deadline).await?;
    let Outcome { revision, result } = outcome;
    assert!(matches!(result, Ok(Reply::Put { .. })), "{result:?}");
    Ok(revision)
}
