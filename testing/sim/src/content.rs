//! Checks that replicas at the same applied index return the same records and values for every key.
//! The incremental state hash cannot show this, because it never rereads a record.

use std::time::Duration;

use bytes::Bytes;
use hstore_core::auth::Principal;
use hstore_core::id::Revision;
use hstore_core::record::Record;
use hstore_node::{Consistency, Header, Node, NodeError};
use tokio::time::Instant;

/// Timeout for reading the history of one key.
const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// Describes the first difference between the nodes' records, or a failure to read them. The nodes
/// must be idle and have applied the same entries.
pub async fn difference(nodes: &[Node], keys: &[Bytes]) -> Option<String> {
    let (first, others) = nodes.split_first()?;
    for key in keys {
        let read = |node| key_history(node, key.clone(), Consistency::Serializable, READ_TIMEOUT);
        let expected = read(first).await.map(|(_header, records)| records);
        // Equal errors on all nodes would otherwise count as agreement.
        if let Err(error) = &expected {
            return Some(format!("content_agreement: cannot read {key:?}: {error}"));
        }
        for node in others {
            let actual = read(node).await.map(|(_header, records)| records);
            if actual != expected {
                return Some(format!(
                    "content_agreement: {key:?} on node {} is {actual:?}, on node {} {expected:?}",
                    node.status().node,
                    first.status().node
                ));
            }
        }
    }
    None
}

/// Returns the readable records of a key, newest first.
pub(crate) async fn key_history(
    node: &Node,
    key: Bytes,
    consistency: Consistency,
    timeout: Duration,
) -> Result<(Header, Vec<Record>), NodeError> {
    let deadline = Instant::now() + timeout;
    node.history(&Principal::Node, key, 0, Revision(0), consistency, deadline)
        .await
}
