//! A weighted fair queue. An item's tag is the virtual time at which it would finish if all clients
//! were served at the same rate, and the lowest tag leaves first.
//!
//! Invariants:
//! - Clients with a backlog receive equal cost, to within one item or burst.
//! - Virtual time advances with every item, so a stream of new clients starves no item.
//! - A client is not charged for an item that is removed before its turn.

use std::collections::BTreeMap;

use super::share::Share;
use crate::client::ClientId;

/// The virtual time of an empty queue. The tag before it is for returned items.
const START: u64 = 1;

#[derive(Debug)]
pub(super) struct FairQueue<T> {
    /// The items by tag and arrival.
    items: BTreeMap<(u64, u64), (Share, T)>,
    /// The tag of each client's last item. One that is not after `time` has no effect.
    last_tags: BTreeMap<ClientId, u64>,
    time: u64,
    arrivals: u64,
}

impl<T> Default for FairQueue<T> {
    fn default() -> Self {
        FairQueue {
            items: BTreeMap::new(),
            last_tags: BTreeMap::new(),
            time: START,
            arrivals: 0,
        }
    }
}

impl<T> FairQueue<T> {
    pub(super) fn len(&self) -> usize {
        self.items.len()
    }

    /// Adds an item, and returns the cost of its client's backlog. If that is within `burst`, the
    /// item is due at once.
    pub(super) fn push(&mut self, share: Share, burst: u64, item: T) -> u64 {
        let last = self.last_tags.entry(share.client).or_default();
        let tag = self.time.max(*last) + share.cost;
        *last = tag;
        let backlog = tag - self.time;
        self.insert(if backlog <= burst { self.time } else { tag }, share, item);
        backlog
    }

    /// Returns an item that has had its turn. It precedes all that have not, at no further cost.
    pub(super) fn push_front(&mut self, item: T) {
        self.insert(0, Share::default(), item);
    }

    fn insert(&mut self, tag: u64, share: Share, item: T) {
        self.arrivals += 1;
        self.items.insert((tag, self.arrivals), (share, item));
    }

    pub(super) fn peek(&self) -> Option<&T> {
        self.items.first_key_value().map(|(_, (_, item))| item)
    }

    pub(super) fn pop(&mut self) -> Option<T> {
        let len = self.items.len() as u64;
        let ((tag, _arrival), (share, item)) = self.items.pop_first()?;
        self.time = (self.time + share.cost.div_ceil(len)).max(tag.saturating_sub(share.cost));
        if self.items.is_empty() {
            self.last_tags.clear();
            self.time = START;
        }
        Some(item)
    }

    /// Removes the matching items, and forgets the clients without a backlog.
    pub(super) fn remove_if(&mut self, matches: impl Fn(&T) -> bool) -> Vec<T> {
        let mut removed = Vec::new();
        for (_, (share, item)) in self.items.extract_if(.., |_, (_, item)| matches(item)) {
            if let Some(last) = self.last_tags.get_mut(&share.client) {
                *last = last.saturating_sub(share.cost);
            }
            removed.push(item);
        }
        self.last_tags.retain(|_, last| *last > self.time);
        removed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn push(queue: &mut FairQueue<u64>, client: u64, cost: u64) -> u64 {
        let share = Share {
            client: ClientId(client),
            cost,
        };
        queue.push(share, 0, client)
    }

    #[test]
    fn clients_receive_equal_cost_whatever_their_backlog() {
        let mut queue = FairQueue::default();
        let costs = [300, 10_000, 1000];
        let mut received = [0; 3];
        for (client, backlog) in [(0, 2000), (1, 100), (2, 2)] {
            for _ in 0..backlog {
                push(&mut queue, client, costs[client as usize]);
            }
        }
        for _ in 0..10_000 {
            let client = queue.pop().unwrap();
            received[client as usize] += costs[client as usize];
            push(&mut queue, client, costs[client as usize]);
        }
        let spread = received.iter().max().unwrap() - received.iter().min().unwrap();
        assert!(spread <= 10_000, "{received:?}");
    }

    #[test]
    fn cheap_item_passes_many_expensive_clients() {
        let mut queue = FairQueue::default();
        for client in 1..=128 {
            push(&mut queue, client, 256 << 10);
        }
        for _ in 0..1000 {
            let client = queue.pop().unwrap();
            push(&mut queue, client, 256 << 10);
            push(&mut queue, 0, 500);
            let ahead = queue.items.values().position(|(_, client)| *client == 0);
            assert!(ahead.unwrap() <= 2, "{ahead:?}");
            queue.remove_if(|client| *client == 0);
        }
    }

    #[test]
    fn new_clients_neither_starve_an_item_nor_accumulate() {
        let mut queue = FairQueue::default();
        push(&mut queue, 0, 100_000);
        let is_served = (1..1000).any(|client| {
            push(&mut queue, client, 500);
            queue.remove_if(|_| false);
            assert!(queue.last_tags.len() < 10);
            queue.pop() == Some(0)
        });
        assert!(is_served);
    }

    #[test]
    fn returned_items_precede_a_burst_in_their_order() {
        let mut queue = FairQueue::default();
        for _ in 0..2 {
            queue.push(Share::internal(), 100, 3);
            queue.push_front(1);
            queue.push_front(2);
            assert!(std::iter::from_fn(|| queue.pop()).eq([1, 2, 3]));
        }
    }

    #[test]
    fn removed_items_leave_no_debt() {
        let mut queue = FairQueue::default();
        push(&mut queue, 0, 1);
        push(&mut queue, 1, 1 << 20);
        assert_eq!(queue.remove_if(|client| *client == 1), [1]);
        assert_eq!(push(&mut queue, 1, 500), 500);
    }
}
