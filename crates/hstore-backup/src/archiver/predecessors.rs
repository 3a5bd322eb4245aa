//! Records the cluster's ancestors in its archive, and reports those that have left a backup there.
//! Retention never deletes one, because it may hold writes that a recovery has lost.

use std::time::Duration;

use hstore_core::id::ClusterId;
use hstore_node::Node;
use tokio::time::sleep;

use super::INTERVAL;
use super::report::Report;
use super::sink::{ArchiveError, Sink};
use crate::format::Head;
use crate::lineage::{self, Ancestor};

/// A running cluster replaces its head several times meanwhile.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Never returns; cancel safe. The other loops report a location that fails.
pub(super) async fn monitor(node: &Node, sink: &Sink, report: &Report) {
    let mut previous = None;
    loop {
        if !report.get().has_resumed || report.get().is_diverged {
            sleep(INTERVAL / 10).await;
            continue;
        }
        if let Ok(current) = update(node, sink).await {
            // One that still writes is the original of which this cluster is a copy.
            if let Some(previous) = previous.replace(current.clone()) {
                let has_stopped = |it: &&Ancestor| it.head_us.is_some() && previous.contains(*it);
                let stopped = current.iter().filter(has_stopped).map(|it| it.cluster);
                let stopped: Vec<ClusterId> = stopped.collect();
                report.update(|progress| progress.predecessors = stopped);
            }
        }
        sleep(CHECK_INTERVAL).await;
    }
}

/// Writes the list of ancestors if it has changed, and returns them with their current heads.
async fn update(node: &Node, sink: &Sink) -> Result<Vec<Ancestor>, ArchiveError> {
    let topology = node.topology();
    let mut ancestors = lineage::ancestors(&node.options(), &topology);
    let mut current = Vec::new();
    if ancestors.is_empty() {
        return Ok(current);
    }
    for &Ancestor { cluster, .. } in &ancestors {
        let head = Head::decode(cluster, sink.get_head_of(cluster).await?);
        current.push(Ancestor::new(cluster, head.ok().map(|it| it.point)));
    }
    let listed = lineage::decode(&sink.get_ancestors().await?);
    lineage::add_heads(&mut ancestors, &listed);
    // A recovery does not read the archive, so the head that its cluster finds first counts.
    let mut recovered = current.clone();
    recovered.retain(|it| topology.has_replaced(it.cluster));
    lineage::add_heads(&mut ancestors, &recovered);
    if ancestors != listed {
        sink.put_ancestors(lineage::encode(&ancestors).into())
            .await?;
    }
    Ok(current)
}
