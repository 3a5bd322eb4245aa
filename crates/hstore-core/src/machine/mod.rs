//! The replicated state machine. Applies commands with etcd's semantics and produces outcomes and
//! records. It accesses storage through a [`View`] and has no access to the log, the network or a
//! clock.
//!
//! Invariants:
//! - The same proposals at the same indexes yield the same outcomes, records, state and hash on
//!   every node.
//! - `apply` fails only on a storage error. The node must then stop, because the state machine and
//!   the store may disagree.
//! - A rejected command changes neither records nor the revision.
//! - The revision increases only when a command writes records, and then by one (one per lease for
//!   `ExpireLeases`).
//! - No client can grow the state beyond `STATE_BYTES_MAX` or a response beyond
//!   `RESPONSE_BYTES_MAX`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use crate::alarm::Alarm;
use crate::auth::{Auth, Principal};
use crate::codec::{self, DecodeError};
use crate::command::{Command, Proposal};
use crate::functions::Functions;
use crate::id::{LeaseTime, LogIndex, NodeId, Revision};
use crate::injected_bugs::{self, Bug};
use crate::options::{Options, SetOption};
use crate::outcome::{LeaseReply, LeaseState, Outcome, Refusal, Reply};
use crate::renewals::LeaderId;
use crate::settings::{ChangeSettings, Settings};
use crate::trust::TrustDocument;
use crate::version::ClusterVersion;

use alarms::Alarms;
use change::{ChainWrite, EntryWork};
use hash::StateHash;
use lease::{EXPIRED_KEYS_MAX, EXPIRED_LEASES_MAX, Leases};
use node_ids::NodeIds;
use session::{Admission, Sessions};
use timeline::Timeline;
use writer::Writer;

pub use crate::deprecated::in_machine::*;
pub use node_ids::Reservation;
pub use read::read;
pub use response_limit::{RECORD_BYTES, RESPONSE_BYTES_MAX};
pub use state::STATE_BYTES_MAX;
pub use view::View;

mod alarms;
mod authorize;
mod change;
mod delete;
mod extension;
mod hash;
mod lease;
mod node_ids;
mod put;
mod read;
mod response_limit;
mod restore;
mod session;
mod state;
mod timeline;
mod txn;
mod view;
mod writer;

/// The result of applying one proposal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applied {
    /// The outcome, identical on every node.
    pub outcome: Outcome,
    /// Set when the store may drop the history below this revision.
    pub compact: Option<Revision>,
}

/// All replicated state other than the records.
///
/// Invariants:
/// - `0 <= compacted <= revision`.
/// - `revision` is the highest revision of any record in the store, or 1.
#[derive(Clone, Debug)]
pub struct Machine {
    revision: Revision,
    compacted: Revision,
    timeline: Timeline,
    alarms: Alarms,
    auth: Arc<Auth>,
    hash: StateHash,
    leases: Leases,
    nodes: NodeIds,
    sessions: Sessions,
    settings: Arc<Settings>,
    trust: TrustDocument,
    functions: Arc<Functions>,
    chain_write: Option<ChainWrite>,
    entry_work: EntryWork,
    cluster_version: ClusterVersion,
    /// Incremented whenever [`Notices`], the trust document or the functions may have changed. Not
    /// replicated.
    notices_version: u64,
}

/// The alarms and node ID allocations that a node needs to read outside the apply path.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Notices {
    /// The active alarms, sorted by kind and node.
    pub alarms: Vec<Alarm>,
    /// The highest node ID allocated so far.
    pub newest: NodeId,
    /// The IDs reserved for nodes that have not started yet.
    pub expected: BTreeMap<NodeId, Reservation>,
    /// Nodes that stay learners until they are explicitly promoted.
    pub learners: BTreeSet<NodeId>,
}

impl Default for Machine {
    fn default() -> Machine {
        Machine {
            revision: Revision::EMPTY,
            compacted: Revision(0),
            timeline: Timeline::default(),
            alarms: Alarms::default(),
            auth: Arc::default(),
            hash: StateHash::default(),
            leases: Leases::default(),
            nodes: NodeIds::default(),
            sessions: Sessions::default(),
            settings: Arc::default(),
            trust: TrustDocument::default(),
            functions: Arc::default(),
            chain_write: None,
            entry_work: EntryWork::default(),
            cluster_version: ClusterVersion::INITIAL,
            notices_version: 0,
        }
    }
}

impl Machine {
    /// Returns the current revision, which is 1 for an empty store.
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// Returns the oldest readable revision, or 0 if the store was never compacted.
    pub fn compacted(&self) -> Revision {
        self.compacted
    }

    /// Returns the running hash of everything applied. Replicas compare it at the same index.
    pub fn state_hash(&self) -> u64 {
        self.hash.value()
    }

    /// Returns the auth state. It is copy-on-write, so a cloned `Arc` never changes.
    pub fn auth(&self) -> &Arc<Auth> {
        &self.auth
    }

    /// Returns the cluster-wide and per-node settings. Every change replaces the `Arc`.
    pub fn settings(&self) -> &Arc<Settings> {
        &self.settings
    }

    /// Returns the named options.
    pub fn options(&self) -> &Arc<Options> {
        self.settings.options()
    }

    /// Returns the user functions. They are copy-on-write, so a cloned `Arc` never changes.
    pub fn functions(&self) -> &Arc<Functions> {
        &self.functions
    }

    /// Returns the trust document.
    pub fn trust(&self) -> &TrustDocument {
        &self.trust
    }

    /// Returns the cluster version.
    pub fn cluster_version(&self) -> ClusterVersion {
        self.cluster_version
    }

    /// Raises the cluster version. A lower version is ignored.
    pub fn raise_cluster_version(&mut self, version: ClusterVersion) {
        self.cluster_version = self.cluster_version.max(version);
    }

    /// Returns the lease clock, which is the latest timestamp of any applied entry.
    pub fn lease_clock(&self) -> LeaseTime {
        self.leases.now
    }

    /// Returns the earliest expiry time of any lease.
    pub fn next_lease_end(&self) -> Option<LeaseTime> {
        self.leases.next_expiry()
    }

    /// Returns the state of a lease, if it exists.
    pub fn lease(&self, lease: i64) -> Option<LeaseState> {
        self.leases.by_id.get(&lease).map(|lease| lease.state)
    }

    /// Returns the state of a lease if the leader may renew it at `time` without waiting for the log.
    pub fn lease_in_window(&self, lease: i64, time: LeaseTime) -> Option<LeaseState> {
        let lease = self.leases.by_id.get(&lease)?;
        let time = time.max(self.leases.logged_through);
        lease.is_in_window(time).then_some(lease.state)
    }

    /// Returns whether a lease may have an acknowledged renewal that this state does not include.
    pub fn is_lease_open(&self, lease: i64) -> bool {
        self.leases.is_open(lease)
    }

    /// Returns the leader that took over the leases last.
    pub fn lease_leader(&self) -> LeaderId {
        self.leases.leader
    }

    /// Returns all lease IDs in ascending order.
    pub fn leases(&self) -> impl Iterator<Item = i64> {
        self.leases.by_id.keys().copied()
    }

    /// Returns the current alarms and node ID allocations.
    pub fn notices(&self) -> Notices {
        Notices {
            alarms: self.alarms.all().collect(),
            newest: self.nodes.last,
            expected: self.nodes.reserved.clone(),
            learners: self.nodes.learners.clone(),
        }
    }

    /// Returns a counter that changes whenever [`Machine::notices`], [`Machine::trust`] or
    /// [`Machine::functions`] may have changed.
    pub fn notices_version(&self) -> u64 {
        self.notices_version
    }

    /// Returns the latest revision known to have been current at or before `time`.
    pub fn revision_as_of(&self, time: LeaseTime) -> Option<Revision> {
        self.timeline.as_of(time)
    }

    /// Advances the lease clock to an entry's timestamp. Call this before applying the entry's
    /// proposals. Has no effect unless `now` is later than the clock.
    pub fn advance(&mut self, now: LeaseTime) {
        if self.leases.advance(now) {
            self.timeline.record(now, self.revision);
            self.hash.add_time(now);
        }
    }

    /// Applies an encoded proposal at log position `index`, which must never decrease. Proposals
    /// that share an index must be applied in batch order.
    pub fn apply_encoded<V: View>(
        &mut self,
        view: &mut V,
        index: LogIndex,
        bytes: &Bytes,
    ) -> Result<Applied, V::Fault> {
        let proposal = codec::decode_proposal(bytes.clone());
        let hashed = match &proposal {
            Ok(_) => &bytes[..],
            Err(error) => match self.apply_extension(view, index, bytes, error) {
                Some(applied) => return applied,
                None => &[],
            },
        };
        debug_assert_eq!(encode(&proposal), hashed, "non-canonical proposal");
        self.hash.add_proposal(index, hashed);
        self.apply_hashed(view, index, proposal)
    }

    /// Like [`Machine::apply_encoded`], but takes the result of decoding the proposal. It cannot
    /// apply extension commands.
    pub fn apply<V: View>(
        &mut self,
        view: &mut V,
        index: LogIndex,
        proposal: Result<Proposal, DecodeError>,
    ) -> Result<Applied, V::Fault> {
        self.hash.add_proposal(index, &encode(&proposal));
        self.apply_hashed(view, index, proposal)
    }

    fn apply_hashed<V: View>(
        &mut self,
        view: &mut V,
        index: LogIndex,
        proposal: Result<Proposal, DecodeError>,
    ) -> Result<Applied, V::Fault> {
        let applied = match proposal {
            Ok(Proposal {
                request: None,
                author,
                command,
            }) => self.execute(view, index, &author, command)?,
            Ok(Proposal {
                request: Some(request),
                author,
                command,
            }) => match self.sessions.admit(request, index) {
                Admission::New => {
                    let applied = self.execute(view, index, &author, command)?;
                    let outcome = codec::encode_outcome(&applied.outcome);
                    self.hash.add_outcome(&outcome);
                    self.sessions.cache_outcome(request, outcome);
                    return Ok(applied);
                }
                Admission::Rejected(refusal) => self.respond(Err(refusal)),
                Admission::Duplicate(outcome) => Applied {
                    outcome,
                    compact: None,
                },
            },
            Err(_) => self.respond(Err(Refusal::Malformed)),
        };
        self.hash
            .add_outcome(&codec::encode_outcome(&applied.outcome));
        Ok(applied)
    }

    fn execute<V: View>(
        &mut self,
        view: &mut V,
        index: LogIndex,
        principal: &Principal,
        command: Command,
    ) -> Result<Applied, V::Fault> {
        if let Err(refusal) = authorize::check(view, &self.auth, principal, &command) {
            return Ok(self.respond(Err(refusal.into())));
        }
        if let Err(refusal) = self.alarms.check(&command) {
            return Ok(self.respond(Err(refusal)));
        }
        let result = match command {
            Command::Alarm(change) => {
                self.notices_version += 1;
                self.alarms.change(change).map(Reply::Alarms)
            }
            Command::AllocateNode {
                incarnation,
                peer_address,
            } => {
                self.notices_version += 1;
                let node = self.nodes.allocate(incarnation, &peer_address, index);
                Ok(Reply::Node(node))
            }
            Command::Auth(command) => {
                let changed = Arc::make_mut(&mut self.auth).apply(command);
                changed.map(|()| Reply::Auth).map_err(Refusal::from)
            }
            Command::ChangeSettings(command) => self.change_settings(command, Vec::new()),
            Command::Compact(compact) => return Ok(self.compact(compact.revision)),
            Command::Delete(delete) => {
                self.write(view, |_, writer| Ok(Ok(delete::delete(writer, &delete)?)))?
            }
            Command::ExpireLeases => self.expire_leases(view)?,
            Command::GrantLease(grant) => {
                let granted = self.leases.grant(grant.lease, grant.ttl);
                granted.map(|ttl| Reply::Lease(LeaseReply::Granted { ttl }))
            }
            Command::ReleaseNode { node } => {
                self.notices_version += 1;
                self.nodes.release(node).map(Reply::Node)
            }
            Command::RenewLease { lease } => {
                let renewed = self.leases.renew(lease);
                renewed.map(|ttl| Reply::Lease(LeaseReply::Renewed { ttl }))
            }
            Command::ReserveNode(request) => {
                self.notices_version += 1;
                self.nodes.reserve(request, index).map(Reply::Node)
            }
            Command::RevokeLease { lease } if self.leases.contains(lease) => {
                let removed = self.remove_lease(view, lease)?;
                removed.map(|_keys| Reply::Lease(LeaseReply::Revoked))
            }
            Command::RevokeLease { .. } => Err(Refusal::LeaseNotFound),
            Command::Put(put) => self.write(view, |_, writer| put::check_and_put(writer, put))?,
            Command::Txn(txn) => self.write(view, |machine, writer| {
                txn::txn(writer, machine.revision, machine.compacted, txn)
            })?,
        };
        Ok(self.respond(result))
    }

    fn change_settings(
        &mut self,
        command: ChangeSettings,
        options: Vec<SetOption>,
    ) -> Result<Reply, Refusal> {
        let settings = self.settings.apply(command, options, self.nodes.last)?;
        let version = settings.version();
        // Observers detect changes by pointer, so keep the `Arc` if nothing changed.
        if version != self.settings.version() {
            self.settings = Arc::new(settings);
        }
        Ok(Reply::Settings(version))
    }

    /// Runs a command that may write, and advances the revision if it did.
    fn write<V: View>(
        &mut self,
        view: &mut V,
        run: impl FnOnce(&Machine, &mut Writer<'_, V>) -> Result<Result<Reply, Refusal>, V::Fault>,
    ) -> Result<Result<Reply, Refusal>, V::Fault> {
        let Some(next) = self.revision.0.checked_add(1).map(Revision) else {
            return Ok(Err(Refusal::RevisionsExhausted));
        };
        let mut writer = Writer::new(view, &self.leases, next);
        let mut result = run(self, &mut writer)?;
        if writer.is_response_too_large() {
            result = result.map(|_reply| Reply::Untold);
        }
        if writer.has_written() || injected_bugs::is_enabled(Bug::EmptyWriteTakesRevision) {
            self.revision = writer.revision();
        }
        Ok(result)
    }

    /// Removes expired leases, up to the per-command limits.
    fn expire_leases<V: View>(&mut self, view: &mut V) -> Result<Result<Reply, Refusal>, V::Fault> {
        let (mut count, mut keys) = (0, 0);
        while let Some(lease) = self.leases.first_expired() {
            let next = view.attached(lease).len();
            let full = count >= EXPIRED_LEASES_MAX || keys + next > EXPIRED_KEYS_MAX;
            if full && count > 0 {
                break;
            }
            match self.remove_lease(view, lease)? {
                Ok(removed) => keys += removed,
                Err(refusal) => return Ok(Err(refusal)),
            }
            count += 1;
        }
        Ok(Ok(Reply::Lease(LeaseReply::Expired {
            count: count as u64,
            more: self.leases.first_expired().is_some(),
        })))
    }

    /// Removes a lease and its keys. Returns the number of deleted keys.
    fn remove_lease<V: View>(
        &mut self,
        view: &mut V,
        lease: i64,
    ) -> Result<Result<usize, Refusal>, V::Fault> {
        let mut keys = 0;
        let result = self.write(view, |_, writer| {
            keys = lease::delete_keys(writer, lease);
            Ok(Ok(Reply::Lease(LeaseReply::Revoked)))
        })?;
        if result.is_ok() {
            self.leases.remove(lease);
        }
        Ok(result.map(|_reply| keys))
    }

    fn compact(&mut self, revision: Revision) -> Applied {
        if revision <= self.compacted {
            let compacted = self.compacted;
            return self.respond(Err(Refusal::Compacted { compacted }));
        }
        if revision > self.revision {
            let current = self.revision;
            return self.respond(Err(Refusal::FutureRevision { current }));
        }
        self.compacted = revision;
        self.timeline.compact(revision);
        Applied {
            compact: Some(revision),
            ..self.respond(Ok(Reply::Compact))
        }
    }

    fn respond(&self, result: Result<Reply, Refusal>) -> Applied {
        Applied {
            outcome: Outcome {
                revision: self.revision,
                result,
            },
            compact: None,
        }
    }

    /// Encodes the state for a flush or snapshot. All nodes produce the same bytes at the same
    /// index.
    pub fn encode_state(&self) -> Bytes {
        state::encode(self, &self.trust)
    }

    /// Encodes the state for a backup, which omits the trust document and thus the CA's keys.
    pub fn encode_backup_state(&self) -> Bytes {
        state::encode(self, &TrustDocument::default())
    }

    /// Decodes a state produced by [`Machine::encode_state`].
    pub fn decode_state(bytes: Bytes) -> Result<Machine, DecodeError> {
        state::decode(bytes)
    }
}

/// Re-encodes a proposal. Returns empty bytes if it failed to decode.
fn encode(proposal: &Result<Proposal, DecodeError>) -> Bytes {
    let decoded = proposal.as_ref().ok();
    decoded.map(codec::encode_proposal).unwrap_or_default()
}
