//! A client that sets, unsets and reads cluster and node settings, and demotes and promotes voters.
//!
//! Changes may be batched, conditional on a version, or deliberately invalid. They are sent through
//! the node's settings API, or as raw proposals with a request ID that are sometimes repeated.

use std::sync::Arc;
use std::time::Duration;

use hstore_core::auth::Principal;
use hstore_core::command::{Command, Proposal};
use hstore_core::error::ErrorCode;
use hstore_core::id::NodeId;
use hstore_core::outcome::{Refusal, Reply};
use hstore_core::settings::{
    ChangeSettings, NodeType, SettingChange, SettingKey, SettingValue, SettingsVersion,
};
use hstore_node::Node;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};

use super::client::new_session;
use super::login::Login;
use super::{Clients, Ordering, REQUEST_TIMEOUT, auth_admin};
use crate::ledger::{ChangeResult, SettingsRead};
use crate::operator::Operator;

/// How long the client waits beyond the node's deadline.
const MARGIN: Duration = Duration::from_millis(100);

const PAUSE_MAX: Duration = Duration::from_millis(700);

/// How long a change with an unknown outcome may still take to reach the log.
const COMMIT_DELAY_MAX: Duration = Duration::from_secs(10);

const UNKNOWN_NODE: NodeId = NodeId(1 << 40);

struct PlannedChange {
    command: ChangeSettings,
    /// No other request carries an identical command.
    is_unique: bool,
    /// The settings API would reject the command before it reaches the log.
    raw_only: bool,
}

impl PlannedChange {
    /// Adds a change unless the command already changes that setting.
    fn add(&mut self, change: SettingChange) {
        let slot = (change.node, change.key);
        let changes = &mut self.command.changes;
        if changes.iter().all(|known| (known.node, known.key) != slot) {
            changes.push(change);
        }
    }

    fn set(&mut self, owner: Option<NodeId>, value: SettingValue) {
        self.add(SettingChange::set(owner, value));
    }
}

pub(super) struct ConfigClient {
    clients: Clients,
    operator: Operator,
    rng: StdRng,
    /// The demoted host, and the time after which the demotion can no longer be in flight.
    demoted: Option<(usize, Instant)>,
}

impl ConfigClient {
    pub(super) fn new(clients: Clients, operator: Operator) -> ConfigClient {
        ConfigClient {
            rng: StdRng::seed_from_u64(clients.shared.world.random()),
            clients,
            operator,
            demoted: None,
        }
    }

    pub(super) async fn run(mut self, stop: watch::Receiver<bool>) {
        while !*stop.borrow() {
            sleep(self.rng.random_range(Duration::ZERO..PAUSE_MAX)).await;
            match self.rng.random_range(0..100) {
                0..35 => self.read().await,
                35..47 => self.toggle_voter().await,
                _ => {
                    if let Some(node) = self.random_node() {
                        let planned = self.random_change(&node);
                        self.send(&node, planned).await;
                    }
                }
            }
        }
    }

    fn random_node(&mut self) -> Option<Node> {
        Some(self.clients.random_node(&mut self.rng)?.1)
    }

    async fn read(&mut self) {
        let (Some(node), Some(ledger)) = (self.random_node(), self.clients.ledger().cloned())
        else {
            return;
        };
        let min_version = SettingsVersion(self.clients.shared.settings.load(Ordering::Relaxed));
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        let read = timeout_at(deadline + MARGIN, node.read_settings(deadline)).await;
        if let Ok(Ok(settings)) = read {
            let node = node.status().node;
            let trace = &self.clients.shared.world.trace;
            trace.record(&format!("settings of {node}: {}", settings.version()));
            ledger.records().read.push(SettingsRead {
                node,
                least: min_version,
                settings,
            });
        }
    }

    /// Demotes a voter, or promotes the one demoted earlier.
    async fn toggle_voter(&mut self) {
        let members = self.operator.members();
        let (host, kind) = if let Some((host, _)) = self.demoted {
            (host, NodeType::Voter)
        } else {
            let index = self.rng.random_range(0..members.len().max(1));
            match members.get(index) {
                Some(host) if self.operator.try_reserve_demotion(*host) => {
                    (*host, NodeType::Learner)
                }
                _ => return,
            }
        };
        if kind == NodeType::Learner {
            self.demoted = Some((host, Instant::now() + REQUEST_TIMEOUT + COMMIT_DELAY_MAX));
        }
        let id = self.clients.shared.world.id(host);
        let Some(node) = self.random_node() else {
            return;
        };
        let planned = PlannedChange {
            command: ChangeSettings {
                expected: None,
                changes: vec![SettingChange::set(Some(id), SettingValue::Type(kind))],
            },
            is_unique: false,
            raw_only: false,
        };
        self.send(&node, planned).await;
        if let (NodeType::Voter, Some((_, settled_at))) = (kind, self.demoted)
            && Instant::now() >= settled_at
            && self.is_stable_voter(id)
        {
            self.demoted = None;
            self.operator.release_demotion();
        }
    }

    /// Returns whether the leader's membership and settings both have the node as a voter.
    fn is_stable_voter(&self, id: NodeId) -> bool {
        let world = &self.clients.shared.world;
        let Some(leader) = world.leader().and_then(|host| world.node(host)) else {
            return false;
        };
        let membership = leader.status().leader_state.membership;
        let desired = leader.settings().node_type(id);
        !membership.is_joint() && membership.is_voter(id) && desired == Some(NodeType::Voter)
    }

    /// Sends a change through the settings API or as a raw proposal, and records the result.
    async fn send(&mut self, node: &Node, planned: PlannedChange) {
        let Some(ledger) = self.clients.ledger().cloned() else {
            return;
        };
        let PlannedChange {
            command,
            is_unique,
            raw_only,
        } = planned;
        if raw_only || self.rng.random_bool(0.5) {
            return self.propose_raw(node, &command, is_unique).await;
        }
        let record = ledger.begin_change(command.clone(), None, is_unique);
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        let response = node.change_settings(&Principal::Node, command.clone(), deadline);
        let result = match timeout_at(deadline + MARGIN, response).await {
            Ok(changed) => changed.map_err(|error| error.code()),
            Err(_elapsed) => Err(ErrorCode::OutcomeUnknown),
        };
        ledger.finish_change(record, result);
        self.on_result(&command, result);
    }

    /// Proposes a change directly with a request ID, sometimes twice.
    async fn propose_raw(&mut self, node: &Node, command: &ChangeSettings, is_unique: bool) {
        let Some(ledger) = self.clients.ledger().cloned() else {
            return;
        };
        let request = new_session(node, &mut self.rng);
        let is_user = self.clients.shared.mix.auth_admins > 0 && self.rng.random_bool(0.2);
        let principal = if is_user {
            Login::new(auth_admin::random_user(&mut self.rng)).principal(node)
        } else {
            Principal::Node
        };
        let mut target = node.clone();
        for _attempt in 0..self.rng.random_range(1..3) {
            let proposal_record = ledger.begin_proposal(request, principal.clone());
            let record = ledger.begin_change(command.clone(), Some(request), is_unique);
            let proposal = Proposal {
                request: Some(request),
                principal: principal.clone(),
                command: Command::ChangeSettings(command.clone()),
            };
            let deadline = Instant::now() + REQUEST_TIMEOUT;
            let proposed = timeout_at(deadline + MARGIN, target.submit(proposal, deadline)).await;
            let result = match proposed {
                Ok(Ok((_header, outcome))) => {
                    let result = outcome.result.as_ref().map(drop);
                    ledger.finish_proposal(proposal_record, result.map_err(Refusal::code));
                    let result = match outcome.result {
                        Ok(Reply::Settings(version)) => Ok(version),
                        Ok(_other) => Err(ErrorCode::Internal),
                        Err(refusal) => Err(refusal.code()),
                    };
                    ledger.finish_change(record, result);
                    result
                }
                // Not recorded: another attempt with this request ID may still be applied.
                Ok(Err(error)) => Err(error.code()),
                Err(_elapsed) => Err(ErrorCode::OutcomeUnknown),
            };
            self.on_result(command, result);
            match self.random_node() {
                Some(other) => target = other,
                None => return,
            }
        }
    }

    fn on_result(&self, command: &ChangeSettings, result: ChangeResult) {
        let shared = &self.clients.shared;
        if let Ok(version) = result {
            shared.settings.fetch_max(version.0, Ordering::Relaxed);
        }
        shared
            .world
            .trace
            .record(&format!("{command:?}: {result:?}"));
    }

    fn random_change(&mut self, node: &Node) -> PlannedChange {
        let seen = node.settings().version();
        let expected = match self.rng.random_range(0..10) {
            0..5 => None,
            5..8 => Some(seen),
            _ => Some(SettingsVersion(seen.0.saturating_sub(1))),
        };
        let mut planned = PlannedChange {
            command: ChangeSettings {
                expected,
                changes: Vec::new(),
            },
            is_unique: false,
            raw_only: false,
        };
        let count = [1, 1, 1, 2, 3][self.rng.random_range(0..5)];
        for _ in 0..count {
            self.add_random_setting(node, &mut planned);
        }
        if planned.command.changes.is_empty() {
            // Larger than any generated value, so it cannot duplicate a unique command.
            planned.set(None, SettingValue::CacheBytes(2 << 20));
        }
        planned
    }

    fn add_random_setting(&mut self, node: &Node, planned: &mut PlannedChange) {
        let unique = self
            .clients
            .shared
            .setting_values
            .fetch_add(1, Ordering::Relaxed);
        let id = self.random_member();
        let scope = if self.rng.random_bool(0.5) { id } else { None };
        let age_ms = Some(600_000 + unique);
        let before = planned.command.changes.len();
        let mut is_unique = true;
        match self.rng.random_range(0..100) {
            0..20 => {
                let bytes = (1 << 20) + unique;
                planned.set(scope, SettingValue::CacheBytes(bytes));
            }
            20..32 => {
                let level: Arc<str> = format!("info,tuned={unique}").into();
                planned.set(scope, SettingValue::LogLevel(level));
            }
            32..44 => {
                let quota = Some((16 << 20) + unique);
                planned.set(scope, SettingValue::QuotaBytes(quota));
            }
            44..54 => {
                is_unique = false;
                let interval_ms = self.rng.random_range(20..80);
                planned.set(None, SettingValue::HeartbeatMs(interval_ms));
            }
            54..62 => {
                let revisions = self.rng.random_bool(0.5).then_some(1_000_000);
                let retention = SettingValue::AutoCompaction { age_ms, revisions };
                planned.set(None, retention);
            }
            62..76 => {
                let name: Arc<str> = format!("m{unique}").into();
                if let Some(id) = id {
                    planned.set(Some(id), SettingValue::Name(name));
                }
            }
            76..82 => {
                // A name that another node already has.
                is_unique = false;
                let settings = node.settings();
                let others = settings.iter().filter_map(|(owner, _)| owner);
                let name = others
                    .filter(|owner| Some(*owner) != id)
                    .find_map(|owner| settings.name(owner));
                if let (Some(id), Some(name)) = (id, name) {
                    planned.raw_only = true;
                    planned.set(Some(id), SettingValue::Name(name.clone()));
                }
            }
            82..86 => {
                planned.raw_only = true;
                let bytes = (1 << 20) + unique;
                planned.set(Some(UNKNOWN_NODE), SettingValue::CacheBytes(bytes));
            }
            _ => {
                is_unique = false;
                let keys = [
                    SettingKey::AutoCompaction,
                    SettingKey::CacheBytes,
                    SettingKey::Heartbeat,
                    SettingKey::LogLevel,
                    SettingKey::QuotaBytes,
                ];
                let key = keys[self.rng.random_range(0..keys.len())];
                planned.add(SettingChange::unset(None, key));
            }
        }
        planned.is_unique |= is_unique && planned.command.changes.len() > before;
    }

    fn random_member(&mut self) -> Option<NodeId> {
        let members = self.operator.members();
        let index = self.rng.random_range(0..members.len().max(1));
        let host = members.get(index)?;
        Some(self.clients.shared.world.id(*host))
    }
}

/// Describes a setting that is not yet in effect on `node` or in the membership. None may remain
/// after recovery. The precedence rules are deliberately reimplemented here.
pub(super) fn pending_setting(node: &Node, election_timeout: Duration) -> Option<String> {
    let settings = node.settings();
    let status = node.status();
    let membership = &status.leader_state.membership;
    for (owner, setting) in settings.iter() {
        let Some(owner) = owner else { continue };
        let Some(member) = membership.members.get(&owner) else {
            return Some(format!(
                "{setting:?} is set for {owner}, which is not a member"
            ));
        };
        let is_reflected = match &setting.value {
            SettingValue::Name(name) => member.name == **name,
            SettingValue::Type(kind) => {
                let votes = membership.is_voter(owner);
                votes == (*kind == NodeType::Voter)
            }
            _ => true,
        };
        if !is_reflected {
            return Some(format!(
                "member {owner} does not match {setting:?}: {member:?}"
            ));
        }
    }
    let effective = node.effective();
    for key in SettingKey::ALL {
        let own = settings.get(Some(status.node), key);
        let Some(setting) = own.or(settings.get(None, key)) else {
            continue;
        };
        let is_applied = match &setting.value {
            SettingValue::AutoCompaction { age_ms, revisions } => {
                let retention = effective.keep_history;
                retention.age == age_ms.map(Duration::from_millis)
                    && retention.revisions == *revisions
            }
            SettingValue::CacheBytes(bytes) => effective.cache_bytes == *bytes,
            // A node sends at least three heartbeats per election timeout.
            SettingValue::HeartbeatMs(ms) => {
                effective.heartbeat == Duration::from_millis(*ms).min(election_timeout / 3)
            }
            SettingValue::LogLevel(level) => effective.log_level.as_ref() == Some(level),
            SettingValue::Name(name) => effective.name == *name,
            SettingValue::QuotaBytes(quota) => effective.quota_bytes == *quota,
            SettingValue::Type(_) => true,
        };
        if !is_applied {
            return Some(format!(
                "node {} has not applied {setting:?}: {effective:?}",
                status.node
            ));
        }
    }
    None
}
