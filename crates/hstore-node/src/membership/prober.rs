//! Sends probes. They also detect two processes that run as the same member, from copies of one
//! data directory: the one at the recorded peer address is the original, and the other one stops.

use std::sync::Arc;

use bytes::Bytes;
use hstore_core::error::ErrorCode;
use hstore_core::id::NodeId;
use hstore_core::membership::Member;
use hstore_core::peer_url::host_port;
use hstore_core::version::ClusterVersion;
use tokio::time::Instant;

use crate::cluster_time::ClockReading;
use crate::error::{Halt, NodeError};
use crate::local_member::LocalMember;
use crate::peer::wire::decode_report;
use crate::peer::{CallError, Monitor, Report, RpcClient, decode, encode, kind};
use crate::raft::Consensus;
use crate::runtime::Shutdown;

pub(crate) struct Prober {
    pub(crate) consensus: Consensus,
    pub(crate) local: Arc<LocalMember>,
    pub(crate) rpc: RpcClient,
    pub(crate) monitor: Monitor,
    pub(crate) shutdown: Shutdown,
    /// A random ID that distinguishes this process from another one with the same identity.
    pub(crate) process: u64,
}

impl Prober {
    /// Probes the process at a member's recorded address.
    pub(crate) async fn probe(&self, peer: NodeId) -> Result<Report, CallError> {
        let deadline = Instant::now() + self.consensus.timing().lease;
        let request = encode(&self.local.peer_address());
        match self.rpc.call(peer, kind::PROBE, request, deadline).await {
            Ok(body) => decode(&body).ok_or(CallError::Disconnected),
            Err(CallError::Rejected(rejection)) if rejection.code == ErrorCode::Unsupported => {
                // The peer predates probes. It sends none, so assume that the way back works.
                self.monitor.record_inbound(peer);
                Ok(Report {
                    version: ClusterVersion::INITIAL.0,
                    ..Report::default()
                })
            }
            Err(error) => Err(error),
        }
    }

    /// Measures the clock of a peer whose release does not report it in its response to a probe.
    pub(crate) async fn read_clock_from_status(&self, peer: NodeId) {
        let clock = self.consensus.cluster_clock();
        let timing = self.consensus.timing();
        let sent_us = clock.steady_us();
        let deadline = Instant::now() + timing.probe_interval;
        let response = self.rpc.call(peer, kind::STATUS, Bytes::new(), deadline);
        let report = response.await.ok().as_ref().and_then(decode_report);
        if let Some(reading) = report.and_then(|it| ClockReading::from_note(&it.note, it.uptime)) {
            clock.record(peer, sent_us, reading);
        }
    }

    /// Stops this node if another process responds as the same member.
    pub(crate) async fn halt_if_duplicate(&self) {
        let node = self.consensus.node();
        if let Some(address) = self.consensus.recorded_address(node)
            && let Ok(report) = self.probe(node).await
            && report.process != self.process
        {
            self.shutdown.halt(Halt::Duplicate(address));
        }
    }

    /// Refuses a member's report of a new peer address while it still runs at the old one. This
    /// catches a copy that cannot reach the original itself.
    pub(crate) async fn check_moved(&self, node: NodeId, to: &Member) -> Result<(), NodeError> {
        if let Some(address) = self.consensus.recorded_address(node)
            && host_port(&address) != to.peer_address
            && !self.monitor.is_unreachable(node)
            && let Ok(report) = self.probe(node).await
            && report.peer_address == host_port(&address)
        {
            let reason = Halt::Duplicate(address).to_string();
            return Err(NodeError::refused(ErrorCode::DataInUse, reason));
        }
        Ok(())
    }
}
