//! Reports the state of an upgrade, and ends its rollback window on request.
//!
//! The leader does both, because only it needs a link to every member. Both are safe to repeat.

use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use hstore_core::error::ErrorCode;
use hstore_core::id::NodeId;
use hstore_core::membership::Membership;
use hstore_core::options::SetOption;
use hstore_core::version::ClusterVersion;
use tokio::time::{Instant, sleep, timeout_at};

use super::Shared;
use crate::error::NodeError;
use crate::membership::op::OpError;
use crate::peer::{CallError, Rejection, decode, encode, kind};
use crate::rollback_window::WindowLength;

const RETRY_DELAY: Duration = Duration::from_millis(50);

/// The state of a cluster's upgrade.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct UpgradeStatus {
    /// The cluster version.
    #[prost(uint32, tag = "1")]
    pub current: u32,
    /// The highest version that any member supports.
    #[prost(uint32, tag = "2")]
    pub target: u32,
    /// The running time that is left of the window. Absent if it is held open.
    #[prost(uint64, optional, tag = "3")]
    pub remaining_ms: Option<u64>,
    /// The names of the members that do not support `target`.
    #[prost(string, repeated, tag = "4")]
    pub outdated: Vec<String>,
    /// The names of the members that did not respond.
    #[prost(string, repeated, tag = "5")]
    pub unreachable: Vec<String>,
}

impl UpgradeStatus {
    /// Fails unless every member could apply the entry that raises the version.
    fn check_members(&self) -> Result<(), NodeError> {
        let (names, cause, remedy) = if !self.outdated.is_empty() {
            (&self.outdated, "an older release runs on", "upgrade")
        } else if !self.unreachable.is_empty() {
            (&self.unreachable, "there is no response from", "start")
        } else {
            return Ok(());
        };
        let names = names.join(", ");
        let reason =
            format!("the upgrade cannot finish: {cause} {names}; {remedy} or remove {names} first");
        Err(NodeError::refused(ErrorCode::Conflict, reason))
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum UpgradeOp {
    Status,
    Finish,
}

impl Shared {
    /// Refuses a length that would end the window at once, because that cannot be undone.
    pub(crate) fn check_window_length(&self, options: &[SetOption]) -> Result<(), NodeError> {
        let Some(option) = options.iter().find(|it| it.name == WindowLength::OPTION) else {
            return Ok(());
        };
        let length = WindowLength::from_option(option.value.as_deref());
        if !self.local.is_rollback_window_open() || !self.files.rollback_window().has_passed(length)
        {
            return Ok(());
        }
        let reason = format!(
            "the rollback window has already run for more than {length}; choose a longer time, or \
             end it with hstore-server upgrade finish"
        );
        Err(NodeError::refused(ErrorCode::InvalidConfig, reason))
    }

    /// Runs `op` on the leader, and retries it across leader changes.
    pub(crate) async fn upgrade(
        &self,
        op: UpgradeOp,
        deadline: Instant,
    ) -> Result<UpgradeStatus, NodeError> {
        let mut maybe_applied = false;
        let error = loop {
            // A stale cluster version would promise a rollback that is no longer possible.
            if let Err(error) = self.reads.barrier.caught_up(deadline).await {
                break error;
            }
            let attempt = timeout_at(deadline, self.try_upgrade(op, deadline)).await;
            match attempt.unwrap_or(Err(OpError::Unknown)) {
                Ok(status) => return Ok(status),
                Err(OpError::Rejected(error)) => break error,
                Err(OpError::Retry | OpError::Waiting(_)) => {}
                Err(OpError::Unknown) => maybe_applied = op == UpgradeOp::Finish,
            }
            if Instant::now() + RETRY_DELAY >= deadline {
                break NodeError::Timeout;
            }
            sleep(RETRY_DELAY).await;
        };
        Err(if maybe_applied {
            NodeError::OutcomeUnknown
        } else {
            error
        })
    }

    async fn try_upgrade(
        &self,
        op: UpgradeOp,
        deadline: Instant,
    ) -> Result<UpgradeStatus, OpError> {
        let leader = self.consensus.election.leader().ok_or(OpError::Retry)?;
        if leader == self.identity.node {
            return self.execute_upgrade(op).await;
        }
        let kind = match op {
            UpgradeOp::Status => kind::UPGRADE_STATUS,
            UpgradeOp::Finish => kind::FINISH_UPGRADE,
        };
        match self
            .peers
            .rpc
            .call(leader, kind, Bytes::new(), deadline)
            .await
        {
            Ok(body) => decode(&body).ok_or(OpError::Unknown),
            Err(CallError::Rejected(rejection)) => Err(OpError::from_rejection(rejection)),
            Err(CallError::Unreachable(_)) => Err(OpError::Retry),
            Err(CallError::Disconnected | CallError::Timeout) => Err(OpError::Unknown),
        }
    }

    pub(crate) async fn respond_to_upgrade(&self, op: UpgradeOp) -> Result<Bytes, Rejection> {
        // The sender may have applied an entry before this node.
        self.reads
            .barrier
            .caught_up(Instant::now() + self.consensus.timing().read_round)
            .await?;
        let status = self.execute_upgrade(op).await;
        Ok(encode(&status.map_err(OpError::into_rejection)?))
    }

    async fn execute_upgrade(&self, op: UpgradeOp) -> Result<UpgradeStatus, OpError> {
        let membership = self.consensus.replica.membership();
        let mut status = self.survey_versions(&membership).await;
        if op == UpgradeOp::Status || status.current == status.target {
            return Ok(status);
        }
        status.check_members()?;
        // A member that was added meanwhile has not been asked.
        if self.consensus.replica.membership() != membership
            || !self.consensus.replica.has_applied_own_term()
        {
            return Err(OpError::Retry);
        }
        let version = ClusterVersion(status.target);
        let revision = self.store().revision();
        tracing::info!(%revision, "the rollback window has ended on request");
        tracing::info!(%version, "raising the cluster version");
        self.consensus
            .replication
            .propose_cluster_version(version)
            .await;
        status.current = self.store().cluster_version().0;
        if status.current < status.target {
            return Err(OpError::Unknown);
        }
        Ok(status)
    }

    /// Probes every member anew, because one may have been rolled back since its last report.
    async fn survey_versions(&self, membership: &Membership) -> UpgradeStatus {
        let probes = membership.members.keys().map(|it| self.supported_by(*it));
        let versions = join_all(probes).await;
        let known = versions.iter().flatten().copied();
        let remaining = self
            .files
            .rollback_window()
            .remaining(self.local.rollback_window_length());
        let mut status = UpgradeStatus {
            current: self.store().cluster_version().0,
            target: known.fold(ClusterVersion::SUPPORTED.0, u32::max),
            remaining_ms: remaining.map(|time| time.as_millis() as u64),
            ..UpgradeStatus::default()
        };
        for (member, version) in membership.members.values().zip(versions) {
            match version {
                None => status.unreachable.push(member.name.clone()),
                Some(it) if it < status.target => status.outdated.push(member.name.clone()),
                Some(_) => {}
            }
        }
        status
    }

    async fn supported_by(&self, member: NodeId) -> Option<u32> {
        if member == self.identity.node {
            return Some(ClusterVersion::SUPPORTED.0);
        }
        match self.peers.prober.probe(member).await {
            Ok(report) => Some(report.version),
            Err(_) if self.peers.rpc.directory().check_release(member).is_err() => Some(0),
            Err(_) => None,
        }
    }
}
