//! Writes while the write buffer is full.

use std::sync::Arc;
use std::time::Duration;

use hstore_core::command::Command;
use hstore_core::id::Incarnation;
use hstore_node::Identity;
use tokio::time::timeout;

use super::fairness::{put, submit};
use super::{CLUSTER, Host, until};

const BUFFER_BYTES: usize = 16 << 10;

#[tokio::test(start_paused = true)]
async fn apply_resumes_before_its_flush_ends_once_the_buffer_has_room() {
    let founder = Identity::bootstrap(CLUSTER, "test".to_owned(), Incarnation(1));
    let host = Host::new(&Arc::default(), "a", &founder);
    let node = host
        .start_with("a", |it| it.write_buffer_bytes_max = BUFFER_BYTES)
        .await;
    let write = |bytes| submit(&node, "writer", Command::Put(put(0, vec![0; bytes])));
    let executors = &host.network.executors;
    executors.pause("flush");
    write(BUFFER_BYTES / 2).await;
    until(|| executors.jobs("flush") > 0).await;
    let background = executors.paused.lock().unwrap().insert("flush", Vec::new());

    write(BUFFER_BYTES).await;
    let mut waiting = Box::pin(write(1));
    let limit = Duration::from_millis(200);
    assert!(timeout(limit, &mut waiting).await.is_err());
    // The flush that apply has started stays paused.
    background.unwrap().into_iter().for_each(|job| job());
    timeout(limit, waiting).await.unwrap().result.unwrap();
}
