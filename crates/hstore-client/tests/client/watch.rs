//! Tests watch failover against scripted nodes.

use hstore_client::{Batch, Credentials, Error, ErrorCode, KeyRange, Revision, Watch};
use hstore_fake_node::WatchStep::{
    Cancel, Compacted, End, Events, Fragment, Progress, Reject, Reset,
};
use hstore_fake_node::{FakeNode, WatchStep};
use tokio::time::timeout;

use crate::{LONG, SHORT, client};

fn node(scripts: &[&[WatchStep]]) -> FakeNode {
    let node = FakeNode::start(&[]);
    node.state().watches = scripts.iter().map(|script| script.to_vec()).collect();
    node
}

fn watch(nodes: &[&FakeNode], from: i64) -> Watch {
    let options = client(nodes, LONG).watch(KeyRange::all());
    options.from(Revision(from)).begin()
}

async fn next(watch: &mut Watch) -> Result<Batch, Error> {
    timeout(LONG, watch.next()).await.unwrap()
}

async fn revisions(watch: &mut Watch, count: usize) -> Vec<i64> {
    let mut all = Vec::new();
    while all.len() < count {
        let batch = next(watch).await.unwrap();
        all.extend(
            batch
                .changes
                .iter()
                .map(|change| change.pair.mod_revision.0),
        );
        assert_eq!(all.last(), Some(&batch.revision.0));
    }
    all
}

#[tokio::test]
async fn resumes_on_another_node_after_last_delivered_revision() {
    let failures = [
        Reset,
        End,
        Reject(ErrorCode::ShuttingDown),
        Reject(ErrorCode::NoQuorum),
        Reject(ErrorCode::DiskFailed),
        Cancel(ErrorCode::DiskFailed),
    ];
    for step in failures {
        let one = node(&[&[Events(&[11, 12]), Events(&[15]), step]]);
        let two = node(&[&[Events(&[16, 18])]]);
        let mut watch = watch(&[&one, &two], 0);
        assert_eq!(watch.ready().await, Ok(Revision(11)));
        let delivered = revisions(&mut watch, 5).await;
        assert_eq!(delivered, [11, 12, 15, 16, 18], "{step:?}");
        assert_eq!(one.state().watch_starts, [0], "{step:?}");
        assert_eq!(two.state().watch_starts, [16], "{step:?}");
    }
}

#[tokio::test]
async fn skips_nodes_of_another_cluster_when_resuming() {
    let one = node(&[&[Events(&[11]), Reset]]);
    let restored = node(&[&[Events(&[13])]]);
    let two = node(&[&[Events(&[12])]]);
    restored.state().cluster_id = one.state().cluster_id + 1;
    let mut watch = watch(&[&one, &restored, &two], 0);
    assert_eq!(revisions(&mut watch, 2).await, [11, 12]);
    assert_eq!(restored.state().watch_starts, [12]);
}

#[tokio::test]
async fn resumes_from_creation_revision_without_events() {
    let one = node(&[&[Reset], &[Events(&[14])]]);
    let mut watch = watch(&[&one], 0);
    assert_eq!(revisions(&mut watch, 1).await, [14]);
    assert_eq!(one.state().watch_starts, [0, 11]);
}

#[tokio::test]
async fn progress_notification_advances_resume_revision() {
    let one = node(&[&[Progress(40), Reset], &[Events(&[44])]]);
    let mut watch = watch(&[&one], 12);
    assert_eq!(revisions(&mut watch, 1).await, [44]);
    assert_eq!(one.state().watch_starts, [12, 41]);
}

#[tokio::test]
async fn partial_revision_is_refetched_and_delivered_once() {
    let one = node(&[
        &[Events(&[11]), Fragment(&[12, 12]), Reset],
        &[Fragment(&[12, 12]), Fragment(&[12]), Events(&[12, 13])],
    ]);
    let mut watch = watch(&[&one], 0);
    assert_eq!(revisions(&mut watch, 1).await, [11]);
    assert_eq!(revisions(&mut watch, 1).await, [12, 12, 12, 12, 13]);
    assert_eq!(one.state().watch_starts, [0, 12]);
}

#[tokio::test]
async fn compaction_fails_watch_with_oldest_revision() {
    let one = node(&[&[Compacted(30)]]);
    let mut watch = watch(&[&one], 5);
    let error = next(&mut watch).await.unwrap_err();
    let compacted = Revision(30);
    assert_eq!(error, Error::Compacted { compacted });
    assert_eq!(error.code(), ErrorCode::Compacted);
}

#[tokio::test]
async fn permanent_error_fails_watch() {
    let one = node(&[&[Events(&[11]), Reject(ErrorCode::KeyTooLarge)]]);
    let mut watch = watch(&[&one], 0);
    assert_eq!(revisions(&mut watch, 1).await, [11]);
    assert_eq!(
        next(&mut watch).await.unwrap_err().code(),
        ErrorCode::KeyTooLarge
    );
}

#[tokio::test]
async fn auth_cancellation_resumes_only_with_credentials() {
    let script = [Events(&[11]), Cancel(ErrorCode::UserEmpty)];
    let one = node(&[&script, &[Events(&[14])], &script]);
    let alice = client(&[&one], LONG).as_user(Credentials::new("alice", "secret"));
    let mut with_user = alice.watch(KeyRange::all()).begin();
    assert_eq!(revisions(&mut with_user, 2).await, [11, 14]);
    assert_eq!(one.state().watch_starts, [0, 12]);
    let mut anonymous = watch(&[&one], 0);
    assert_eq!(revisions(&mut anonymous, 1).await, [11]);
    let error = next(&mut anonymous).await.unwrap_err();
    assert_eq!(error.code(), ErrorCode::UserEmpty);
}

#[tokio::test]
async fn fails_after_reconnect_timeout() {
    let one = node(&[&[Reset]]);
    let mut watch = watch(&[&one], 0).with_reconnect_timeout(SHORT);
    let error = next(&mut watch).await.unwrap_err();
    assert_eq!(error.code(), ErrorCode::ShuttingDown);
}

#[tokio::test]
async fn next_is_cancel_safe() {
    let one = node(&[&[Events(&[11]), Events(&[12]), Events(&[13])]]);
    let mut watch = watch(&[&one], 0);
    timeout(LONG, watch.ready()).await.unwrap().unwrap();
    let mut all = Vec::new();
    while all.len() < 3 {
        tokio::select! {
            biased;
            batch = watch.next() => {
                let batch = batch.unwrap();
                all.extend(batch.changes.iter().map(|change| change.pair.mod_revision.0));
            }
            () = tokio::task::yield_now() => {}
        }
    }
    assert_eq!(all, [11, 12, 13]);
}
