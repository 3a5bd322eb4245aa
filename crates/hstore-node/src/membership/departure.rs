//! Lets a voter leave only while the others are a quorum that is in service (ADR 0032).
//!
//! Invariants:
//! - A node announces a departure before it polls the voters, and is not in service from then on.
//!   Of two nodes that ask at once, at least one therefore does not count the other.
//! - A leader that removes or demotes a voter announces a departure in that voter's place, until
//!   the membership in its responses shows the change.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use hstore_core::codec::{decode_membership, encode_membership};
use hstore_core::error::ErrorCode;
use hstore_core::id::NodeId;
use hstore_core::membership::Membership;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::leader::Members;
use super::successor::Reason;
use crate::peer::{CallError, Rejection, kind};
use crate::raft::Quorum as _;

const POLL_TIMEOUT: Duration = Duration::from_secs(2);
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(5);

/// How long the voters are polled again for an operator's request, and for a repair.
const REQUEST_RETRY: Duration = Duration::from_secs(1);
const REPAIR_RETRY: Duration = Duration::from_secs(20);

/// The kind of a departure.
#[derive(Clone, Copy)]
pub(crate) enum Departure<'a> {
    /// This node restarts or gives up its data. It needs a quorum of others, even as a learner.
    Repair,
    /// These members stop. That is also permitted if there is no quorum to lose.
    Stop(&'a [NodeId]),
    /// This member ceases to be a voter.
    Removal(NodeId),
}

/// The reason that a departure is not permitted.
#[derive(Clone, Copy, Debug, thiserror::Error)]
pub(crate) enum Denial {
    #[error("this node is already leaving, or is removing a voter")]
    Busy,
    #[error("the other voters that are in service are not a majority")]
    NoQuorum,
    #[error("no other voter took over the leadership")]
    NoSuccessor,
}

/// An announced departure. The node is not counted as in service until this is dropped.
#[derive(Debug)]
#[must_use]
pub struct Leaving(Arc<AtomicUsize>);

impl Drop for Leaving {
    fn drop(&mut self) {
        self.0.fetch_sub(1, SeqCst);
    }
}

/// The responses to one poll of the voters.
struct Poll {
    asker: NodeId,
    has_leader: bool,
    /// The newest membership among the asker and the voters in service.
    membership: Membership,
    responding: BTreeSet<NodeId>,
    in_service: BTreeSet<NodeId>,
}

impl Poll {
    fn leaves_quorum(&self, departure: Departure<'_>) -> bool {
        let membership = &self.membership;
        let serves = |it| self.in_service.contains(&it);
        match departure {
            Departure::Repair => membership.is_quorum(|it| serves(it) && it != self.asker),
            Departure::Removal(node) => membership.without(node).is_quorum(serves),
            Departure::Stop(nodes) => {
                !nodes.iter().any(|it| membership.is_voter(*it))
                    || membership.is_quorum(|it| serves(it) && !nodes.contains(&it))
            }
        }
    }

    fn permits(&self, departure: Departure<'_>) -> bool {
        let responds = |it| self.responding.contains(&it);
        let has_quorum = self.has_leader || self.membership.is_quorum(responds);
        self.leaves_quorum(departure) || matches!(departure, Departure::Stop(_)) && !has_quorum
    }
}

impl Members {
    /// Hands over leadership and obtains the permission to repair this node, which need not be in
    /// service itself. The caller must go out of service without waiting.
    pub(crate) async fn leave_for_repair(&self) -> Result<Leaving, Denial> {
        let deadline = Instant::now() + REPAIR_RETRY;
        loop {
            let leaving = self.obtain(Departure::Repair).await?;
            if !self.consensus.election.is_leader() {
                return Ok(leaving);
            }
            if Instant::now() >= deadline {
                return Err(Denial::NoSuccessor);
            }
            let transfer = timeout(
                TRANSFER_TIMEOUT,
                self.transfers.hand_over(Reason::Departure),
            )
            .await;
            drop(leaving);
            if !matches!(transfer, Ok(Ok(Some(_)))) {
                sleep(POLL_TIMEOUT).await;
            }
        }
    }

    /// Announces a departure and obtains the permission for it.
    pub(crate) async fn obtain(&self, departure: Departure<'_>) -> Result<Leaving, Denial> {
        let deadline = match departure {
            Departure::Repair => Instant::now() + REPAIR_RETRY,
            Departure::Stop(_) | Departure::Removal(_) => Instant::now() + REQUEST_RETRY,
        };
        loop {
            let started_at = Instant::now();
            let leaving = self.announce_departure();
            let denial = if self.departures.load(SeqCst) > 1 {
                Denial::Busy
            } else if self.poll(departure, self.can_serve()).await {
                return Ok(leaving);
            } else {
                Denial::NoQuorum
            };
            drop(leaving);
            if Instant::now() >= deadline {
                return Err(denial);
            }
            // Nodes that ask at the same time refuse each other, so pause for longer than a poll.
            let spread_ms = 300 + 4 * started_at.elapsed().as_millis() as u64;
            let pause =
                Duration::from_millis(50 + self.tasks.random("departure pause") % spread_ms);
            sleep_until(deadline.min(Instant::now() + pause)).await;
        }
    }

    /// Returns whether a departure would be permitted now, without announcing it.
    pub(crate) async fn would_permit(&self, departure: Departure<'_>) -> bool {
        let _turn = self.inquiries.acquire().await;
        self.poll(departure, self.is_in_service()).await
    }

    pub(crate) fn announce_departure(&self) -> Leaving {
        self.departures.fetch_add(1, SeqCst);
        Leaving(self.departures.clone())
    }

    pub(crate) fn is_leaving(&self) -> bool {
        self.departures.load(SeqCst) > 0
    }

    /// Responds to a peer's poll.
    pub(crate) fn confirm_service(&self) -> Result<Bytes, Rejection> {
        if !self.is_in_service() {
            let reason = "this node is not in service";
            return Err(Rejection::new(ErrorCode::NoQuorum, reason));
        }
        Ok(encode_membership(&self.consensus.replica.membership()))
    }

    fn is_in_service(&self) -> bool {
        self.can_serve() && !self.is_leaving()
    }

    fn can_serve(&self) -> bool {
        let leader = self.consensus.election.leader();
        leader.is_some_and(|leader| !self.monitor.is_inbound_only(leader))
            && !self.consensus.replica.is_fenced()
            && self.is_caught_up()
            && !self.consensus.log.disk().is_worse_than_others()
    }

    /// Polls the voters, and returns whether their responses permit the departure.
    async fn poll(&self, departure: Departure<'_>, counts_itself: bool) -> bool {
        let asker = self.consensus.node();
        let membership = self.consensus.replica.membership();
        let nodes = membership.members.keys().copied();
        let mut responses: FuturesUnordered<_> = nodes
            .filter(|node| *node != asker && membership.is_voter(*node))
            .map(|node| async move { (node, self.ask(node).await) })
            .collect();
        let mut poll = Poll {
            asker,
            has_leader: self.consensus.election.leader().is_some(),
            membership,
            responding: BTreeSet::from([asker]),
            in_service: counts_itself.then_some(asker).into_iter().collect(),
        };
        while !poll.leaves_quorum(departure)
            && let Some((node, response)) = responses.next().await
        {
            poll.responding.extend(response.is_ok().then_some(node));
            if let Ok(Some(membership)) = response {
                poll.in_service.insert(node);
                if membership.log_id > poll.membership.log_id {
                    poll.membership = membership;
                }
            }
        }
        poll.permits(departure)
    }

    /// Returns a voter's membership if it is in service.
    async fn ask(&self, node: NodeId) -> Result<Option<Membership>, CallError> {
        let deadline = Instant::now() + POLL_TIMEOUT;
        match self
            .rpc
            .call(node, kind::IN_SERVICE, Bytes::new(), deadline)
            .await
        {
            Ok(body) => Ok(decode_membership(body).ok()),
            Err(CallError::Rejected(_)) => Ok(None),
            Err(error) => Err(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn departure_needs_a_quorum_of_the_voters_in_service() {
        use Departure::{Removal, Repair, Stop};
        let ids = |digits: &str| {
            digits
                .bytes()
                .map(|it| NodeId((it - b'0').into()))
                .collect()
        };
        // Node 1 asks. The voters of a joint configuration are separated by a slash.
        for (voters, responding, in_service, departure, expected) in [
            ("123", "123", "123", Stop(&[NodeId(1)]), true),
            ("123", "123", "12", Stop(&[NodeId(1)]), false),
            ("123", "123", "12", Stop(&[NodeId(3)]), true),
            ("123", "123", "123", Stop(&[NodeId(1), NodeId(2)]), false),
            ("123", "123", "", Stop(&[NodeId(4)]), true),
            ("123", "1", "", Stop(&[NodeId(1)]), true),
            ("123/145", "12345", "1234", Stop(&[NodeId(1)]), false),
            ("123", "123", "23", Repair, true),
            ("123", "1", "", Repair, false),
            ("12", "12", "12", Repair, false),
            ("123", "12", "12", Removal(NodeId(3)), true),
            ("123", "123", "12", Removal(NodeId(2)), false),
        ] {
            let poll = Poll {
                asker: NodeId(1),
                has_leader: false,
                membership: Membership {
                    voters: voters.split('/').map(ids).collect(),
                    ..Membership::default()
                },
                responding: ids(responding),
                in_service: ids(in_service),
            };
            assert_eq!(
                poll.permits(departure),
                expected,
                "{voters} {responding} {in_service}"
            );
        }
    }
}
