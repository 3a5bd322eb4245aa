//! Fault rules for the links between nodes.
//!
//! Invariants:
//! - Links are directed: cutting one direction leaves the other open.
//! - Rules are cumulative, and each can be removed independently.
//! - A link without rules forwards all data immediately.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{broadcast, watch};

use crate::Bandwidth;

/// Identifies a node, starting at 1. Clients and tools have the number 0.
pub type NodeNumber = u32;

/// The capacity of the [`Break`] channel. A connection that lags further misses the oldest ones.
const BREAKS_MAX: usize = 64;

/// A fault that applies to all traffic on a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkFault {
    /// Silently holds all data until the rule is removed.
    Cut,
    /// Delays all data by this duration.
    Delay(Duration),
}

/// A one-time fault that breaks every open connection between two nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Break {
    /// The first node, whose socket stays open if `half_open` is set.
    pub a: NodeNumber,
    /// The second node, which always sees a reset.
    pub b: NodeNumber,
    /// If true, `a` keeps its socket but receives nothing more. Otherwise both see a reset.
    pub half_open: bool,
}

/// Identifies a rule for [`Links::remove_rule`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RuleId(u64);

#[derive(Clone, Debug)]
struct Rule {
    id: RuleId,
    links: Vec<(NodeNumber, NodeNumber)>,
    fault: LinkFault,
}

/// The active rules.
#[derive(Clone, Debug, Default)]
pub(crate) struct RuleTable {
    rules: Vec<Rule>,
    next_id: u64,
    /// The delays that are not faults.
    pub(crate) latencies: BTreeMap<(NodeNumber, NodeNumber), Duration>,
    pub(crate) bandwidth: Option<Arc<Bandwidth>>,
}

impl RuleTable {
    fn faults(&self, from: NodeNumber, to: NodeNumber) -> impl Iterator<Item = LinkFault> {
        let applies = move |rule: &&Rule| rule.links.contains(&(from, to));
        self.rules.iter().filter(applies).map(|rule| rule.fault)
    }

    pub(crate) fn is_cut(&self, from: NodeNumber, to: NodeNumber) -> bool {
        self.faults(from, to).any(|fault| fault == LinkFault::Cut)
    }

    /// Returns the sum of all delays on the link.
    pub(crate) fn delay(&self, from: NodeNumber, to: NodeNumber) -> Duration {
        let delays = self.faults(from, to).map(|fault| match fault {
            LinkFault::Cut => Duration::ZERO,
            LinkFault::Delay(delay) => delay,
        });
        delays.chain(self.latencies.get(&(from, to)).copied()).sum()
    }
}

/// Holds the link rules and notifies open connections of changes.
pub struct Links {
    table: watch::Sender<RuleTable>,
    breaks: broadcast::Sender<Break>,
}

impl Links {
    pub(crate) fn new() -> Links {
        Links {
            table: watch::Sender::new(RuleTable::default()),
            breaks: broadcast::Sender::new(BREAKS_MAX),
        }
    }

    /// Adds a rule that applies `fault` to each `(from, to)` pair in `links`.
    pub fn add_rule(&self, links: Vec<(NodeNumber, NodeNumber)>, fault: LinkFault) -> RuleId {
        let mut id = RuleId(0);
        self.table.send_modify(|table| {
            id = RuleId(table.next_id);
            table.next_id += 1;
            table.rules.push(Rule { id, links, fault });
        });
        id
    }

    /// Removes a rule, if it still exists.
    pub fn remove_rule(&self, id: RuleId) {
        let remove = |table: &mut RuleTable| table.rules.retain(|rule| rule.id != id);
        self.table.send_modify(remove);
    }

    /// Limits the traffic towards a node on the connections that open from now on.
    pub fn limit(&self, to: NodeNumber, bytes_per_second: u64) -> Arc<Bandwidth> {
        let bandwidth = Arc::new(Bandwidth::new(to, bytes_per_second));
        self.table
            .send_modify(|table| table.bandwidth = Some(bandwidth.clone()));
        bandwidth
    }

    /// Gives links a permanent one-way latency, and makes all delays precise to about 0.1 ms.
    pub fn set_latency(&self, links: Vec<(NodeNumber, NodeNumber)>, latency: Duration) {
        let latencies = links.into_iter().map(|link| (link, latency));
        self.table
            .send_modify(|table| table.latencies.extend(latencies));
    }

    /// Removes all rules.
    pub fn clear_rules(&self) {
        self.table.send_modify(|table| table.rules.clear());
    }

    /// Breaks all open connections between two nodes, whichever node opened them.
    pub fn break_now(&self, fault: Break) {
        // Sending fails only if there is no connection to break.
        let _no_receivers = self.breaks.send(fault).is_err();
    }

    pub(crate) fn table(&self) -> watch::Receiver<RuleTable> {
        self.table.subscribe()
    }

    pub(crate) fn breaks(&self) -> broadcast::Receiver<Break> {
        self.breaks.subscribe()
    }
}

/// Returns the links in both directions between each node in `left` and each node in `right`.
pub fn between(left: &[NodeNumber], right: &[NodeNumber]) -> Vec<(NodeNumber, NodeNumber)> {
    let pairs = left.iter().flat_map(|a| right.iter().map(|b| (*a, *b)));
    let pairs = pairs.filter(|(a, b)| a != b);
    pairs.flat_map(|(a, b)| [(a, b), (b, a)]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_accumulate_and_are_removed_independently() {
        let links = Links::new();
        let cut = links.add_rule(vec![(1, 2)], LinkFault::Cut);
        let short = links.add_rule(
            between(&[1], &[2]),
            LinkFault::Delay(Duration::from_millis(5)),
        );
        let long = links.add_rule(vec![(1, 2)], LinkFault::Delay(Duration::from_millis(20)));
        let receiver = links.table();
        let state = |from, to| {
            let table = receiver.borrow();
            (table.is_cut(from, to), table.delay(from, to).as_millis())
        };
        assert_eq!(state(1, 2), (true, 25));
        assert_eq!(state(2, 1), (false, 5));
        links.remove_rule(cut);
        links.remove_rule(short);
        assert_eq!(state(1, 2), (false, 20));
        links.remove_rule(long);
        links.remove_rule(long);
        assert_eq!(state(1, 2), (false, 0));
    }

    #[test]
    fn between_returns_both_directions_without_self_links() {
        assert_eq!(between(&[1], &[1, 2, 3]), [(1, 2), (2, 1), (1, 3), (3, 1)]);
    }
}
