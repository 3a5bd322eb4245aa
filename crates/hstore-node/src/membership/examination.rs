//! Tests a possible successor just before a transfer: its disk, its log and its links.

use bytes::Bytes;
use futures::StreamExt as _;
use futures::future::try_join;
use futures::stream::FuturesUnordered;
use hstore_core::id::NodeId;
use tokio::time::{Instant, timeout};

use super::successor::Reason;
use crate::peer::{CallError, RpcClient, decode, encode, kind, test_link};
use crate::raft::{Consensus, Grade, Quorum as _};

/// The reason that a voter is not fit to take over.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Unfit {
    #[error(
        "the member is not responding, its disk is hung, or it has run out of disk space or memory"
    )]
    Silent,
    #[error("the member's disk is unhealthy, or its memory is full; choose another member")]
    Disk,
    #[error("the member has not caught up with the leader")]
    Behind,
    #[error("the member cannot send entries to a majority, or is short of memory")]
    Links,
    #[error("the member has just failed to take over")]
    RecentFailure,
}

#[derive(Clone)]
pub(crate) struct Examiner {
    pub(super) consensus: Consensus,
    pub(super) rpc: RpcClient,
}

impl Examiner {
    /// Runs the tests that `reason` requires of `node`, and returns the grade of its disk. Writes
    /// continue meanwhile.
    pub(super) async fn examine(&self, node: NodeId, reason: Reason<'_>) -> Result<Grade, Unfit> {
        let grade = self.grade_disk(node).await.ok_or(Unfit::Silent)?;
        // These transfers cannot wait, and any successor is better than none.
        if matches!(reason, Reason::Departure | Reason::Disk(_)) {
            return Ok(grade);
        }
        if grade == Grade::Unhealthy {
            return Err(Unfit::Disk);
        }
        self.test_links(node, reason).await?;
        if reason != Reason::Stalled {
            // A transfer pauses the writes until the successor has the whole log, and fails if that
            // takes a lease. This test comes last, so that its result still holds.
            let replicated = self.consensus.replication.replicated_to(node);
            let timing = self.consensus.timing();
            timeout(timing.with_sync(timing.lease), replicated)
                .await
                .or(Err(Unfit::Behind))?;
        }
        Ok(grade)
    }

    /// Returns `None` if the member or its disk does not respond.
    async fn grade_disk(&self, node: NodeId) -> Option<Grade> {
        let timing = self.consensus.timing();
        let call = |kind, limit| {
            self.rpc
                .call(node, kind, Bytes::new(), Instant::now() + limit)
        };
        let test = call(kind::TEST_DISK, timing.with_sync(timing.disk_test));
        let responses = try_join(call(kind::STATUS, timing.election), test).await;
        let (_status, grade) = responses.ok()?;
        decode_grade(&grade)
    }

    async fn test_links(&self, node: NodeId, reason: Reason<'_>) -> Result<(), Unfit> {
        let timing = self.consensus.timing();
        let deadline = Instant::now() + timing.link_test + timing.election;
        let request = encode(&reason.excludes_leader());
        match self
            .rpc
            .call(node, kind::TEST_LINKS, request, deadline)
            .await
        {
            Ok(body) if decode(&body) == Some(true) => Ok(()),
            Ok(_) | Err(CallError::Rejected(_)) => Err(Unfit::Links),
            Err(_) => Err(Unfit::Silent),
        }
    }

    /// Returns whether this node could take over from `leader`, as a new leader would find out:
    /// with new connections and large packets. If it needs a majority without that leader, their
    /// disks must work too, because slow disks also keep a leader from committing.
    pub(crate) async fn could_lead(&self, leader: NodeId, excludes_leader: bool) -> bool {
        if self.consensus.election.avoids_leadership() {
            return false;
        }
        let own = self.consensus.node();
        let membership = self.consensus.replica.membership();
        let directory = self.rpc.directory();
        let limit = self.consensus.timing().append;
        let test = |voter| async move {
            let kind = if excludes_leader {
                kind::TEST_DISK
            } else {
                kind::PING
            };
            let response = test_link(directory, voter, kind, limit).await.ok()?;
            let is_healthy = response.as_ref().and_then(decode_grade) > Some(Grade::Unhealthy);
            (is_healthy || !excludes_leader).then_some(voter)
        };
        let voters = membership
            .members
            .keys()
            .copied()
            .filter(|it| membership.is_voter(*it));
        let others = voters.filter(|it| *it != own && (*it != leader || !excludes_leader));
        let mut tests: FuturesUnordered<_> = others.map(test).collect();
        let mut reached = vec![own];
        while !membership.is_quorum(|it| reached.contains(&it)) {
            match tests.next().await {
                Some(voter) => reached.extend(voter),
                None => return false,
            }
        }
        true
    }
}

fn decode_grade(body: &Bytes) -> Option<Grade> {
    let mut grades = [Grade::Unhealthy, Grade::Healthy, Grade::Fast].into_iter();
    grades.find(|grade| decode(body) == Some(*grade as u32))
}
