//! A follower's part: it copies the leader's status, holds the log that is not archived yet, and
//! checks that it could continue the archive.

use std::cell::RefCell;
use std::time::Duration;

use hstore_core::id::LogIndex;
use hstore_node::Node;
use tokio::time::{Instant, sleep};

use super::INTERVAL;
use super::sink::Sink;
use crate::format::ObjectName;

/// How often a follower looks for the leader's last object, unless the last attempt failed.
const PROBE_INTERVAL: Duration = Duration::from_secs(10);

/// Follows the leader's progress. Never returns; cancel safe.
pub(super) async fn follow(node: &Node, sink: &Sink) {
    let warning = RefCell::default();
    tokio::join!(
        copy_status(node, sink, &warning),
        probe(node, sink, &warning)
    );
}

async fn copy_status(node: &Node, sink: &Sink, warning: &RefCell<Option<String>>) {
    loop {
        let warning = warning.borrow().clone();
        let deadline = Instant::now() + INTERVAL;
        let status = node
            .fetch_archive_status(warning.as_deref(), deadline)
            .await;
        // The two nodes may not have applied the same setting yet.
        if let Some(status) = status.filter(|status| status.target == sink.location()) {
            let from = match ObjectName::parse(&status.last_object) {
                Some(ObjectName::Segment(name)) => name.first,
                _ => LogIndex(status.archived_index),
            };
            node.hold_log(Some(from));
            node.set_archive_status(Some(status));
        }
        sleep(INTERVAL).await;
    }
}

async fn probe(node: &Node, sink: &Sink, warning: &RefCell<Option<String>>) {
    let mut has_failed = false;
    loop {
        sleep(INTERVAL).await;
        let status = node.archive_status().unwrap_or_default();
        let object = ObjectName::parse(&status.last_object);
        let Some(object) = object.filter(|_| status.error.is_none() && !node.is_learner()) else {
            warning.take();
            continue;
        };
        let problem = match sink.size(object).await {
            Ok(Some(_)) => None,
            Ok(None) => Some(format!(
                "the leader's files are not in {} on this host, so the location is not shared",
                sink.location()
            )),
            Err(error) => Some(error.to_string()),
        };
        // One failure proves little: the object may just have expired.
        let had_failed = std::mem::replace(&mut has_failed, problem.is_some());
        warning.replace(problem.filter(|_| had_failed));
        if !has_failed {
            sleep(PROBE_INTERVAL).await;
        }
    }
}
