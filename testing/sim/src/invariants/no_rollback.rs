//! No rollback: a node never serves a revision below one that it served before, even across
//! restarts. Unlike the other invariants, this one sends requests instead of reading the status.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures::FutureExt;
use hstore_core::auth::Principal;
use hstore_core::id::{NodeId, Revision};
use hstore_core::key::KeyRange;
use hstore_core::range::Range;
use hstore_node::{Consistency, Node};

use crate::coverage::Count;
use crate::world::soon;

/// The highest revision that each node has served.
#[derive(Default)]
pub(crate) struct ServedRevisions {
    revisions: BTreeMap<NodeId, Revision>,
    /// A read is unchecked if it fails or has to wait, as it does while a node recovers.
    pub(crate) reads: Count,
}

impl ServedRevisions {
    /// Sends a serializable read and checks the response, if there is one without waiting.
    pub(crate) fn check(&mut self, node: &Node) -> Result<(), String> {
        let range = Range::new(KeyRange::One(Bytes::from_static(b"absent")));
        let read = node.range(&Principal::Node, range, Consistency::Serializable, soon());
        let response = read.now_or_never().and_then(Result::ok);
        self.reads.record(response.is_some());
        let Some((header, _result)) = response else {
            return Ok(());
        };
        match self.revisions.insert(header.member, header.revision) {
            Some(before) if header.revision < before => Err(format!(
                "no_rollback: node {} served revision {} after {before}",
                header.member, header.revision
            )),
            _ => Ok(()),
        }
    }
}
