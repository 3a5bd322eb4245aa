//! The clusters that a cluster was recovered or restored from.
//!
//! Its archive lists them in a small object, so that a restore can follow the line of successors,
//! and their backups can be found and pruned.
//!
//! Invariant: a cluster has replaced an ancestor only if that has written no head since. This needs
//! no clock, and tells a successor from a copy that ran beside the original.

use std::fmt;

use hstore_core::id::ClusterId;
use hstore_core::options::{Options, RESTORED_FROM};
use hstore_core::topology::Topology;

use crate::format::Point;

/// Beyond this number, the earliest ancestors are forgotten.
const ANCESTORS_MAX: usize = 32;

/// A cluster from which another one descends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Ancestor {
    pub(crate) cluster: ClusterId,
    /// The date of its head when its descendant was created. It serves only to identify that head.
    pub(crate) head_us: Option<u64>,
}

impl Ancestor {
    pub(crate) fn new(cluster: ClusterId, head: Option<Point>) -> Ancestor {
        let head_us = head.map(|it| it.time_us);
        Ancestor { cluster, head_us }
    }

    fn parse(text: &str) -> Option<Ancestor> {
        let (id, head) = text.split_once('@').unwrap_or((text, ""));
        Some(Ancestor {
            cluster: ClusterId(u64::from_str_radix(id, 16).ok()?),
            head_us: head.parse().ok(),
        })
    }
}

impl fmt::Display for Ancestor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.head_us {
            Some(head_us) => write!(f, "{}@{head_us}", self.cluster),
            None => self.cluster.fmt(f),
        }
    }
}

/// Returns the name of the object that lists the ancestors of `cluster`.
pub(crate) fn marker(cluster: ClusterId) -> String {
    format!("{cluster}/predecessors")
}

/// Returns the ancestors in a cluster's state. Those from a recovery have no head there.
pub(crate) fn ancestors(options: &Options, topology: &Topology) -> Vec<Ancestor> {
    let mut all = decode(options.get(RESTORED_FROM).unwrap_or_default().as_bytes());
    let recovered = topology.predecessors.iter();
    all.extend(recovered.map(|id| Ancestor::new(ClusterId(*id), None)));
    all.split_off(all.len().saturating_sub(ANCESTORS_MAX))
}

/// Completes `ancestors` with the heads in an earlier list.
pub(crate) fn add_heads(ancestors: &mut [Ancestor], earlier: &[Ancestor]) {
    for ancestor in ancestors {
        let listed = earlier.iter().find(|it| it.cluster == ancestor.cluster);
        ancestor.head_us = ancestor.head_us.or(listed.and_then(|it| it.head_us));
    }
}

pub(crate) fn encode(ancestors: &[Ancestor]) -> String {
    let words: Vec<_> = ancestors.iter().map(Ancestor::to_string).collect();
    words.join(" ")
}

/// Returns no ancestors if any of them is malformed.
pub(crate) fn decode(bytes: &[u8]) -> Vec<Ancestor> {
    let words = str::from_utf8(bytes).unwrap_or_default().split_whitespace();
    let ancestors: Option<_> = words.map(Ancestor::parse).collect();
    ancestors.unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoding_is_stable() {
        let ancestors = [(0xab, None), (7, Some(1500))].map(|(id, head_us)| Ancestor {
            cluster: ClusterId(id),
            head_us,
        });
        let text = "00000000000000ab 0000000000000007@1500";
        assert_eq!(encode(&ancestors), text);
        assert_eq!(decode(text.as_bytes()), ancestors);
        assert_eq!(decode(b"ab \xff"), []);
    }
}
