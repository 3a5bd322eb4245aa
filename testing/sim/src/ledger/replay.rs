//! Replays the committed log to derive each request's expected result and the permissions after
//! each entry.
//!
//! Only the first occurrence of a request ID counts. A retry gets the same response and is not
//! applied again. The exception is a rejection for lack of a user, which no session records.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use bytes::Bytes;
use hstore_check::permissions::Users;
use hstore_core::alarm::{AlarmChange, AlarmKind};
use hstore_core::auth::Principal;
use hstore_core::command::{Command, Operation, Proposal, Txn};
use hstore_core::error::ErrorCode;
use hstore_core::id::{LogIndex, NodeId};
use hstore_core::settings::ChangeSettings;

use super::settings_model::SettingsModel;
use super::{AuthResult, CommittedLog};

/// The expected result of one request.
#[derive(Clone, Debug)]
pub(super) struct Decision {
    /// The index of the attempt that decides the result.
    pub(super) index: LogIndex,
    pub(super) principal: Principal,
    /// Whether an earlier attempt was rejected as anonymous, which a session does not remember.
    pub(super) follows_rejection: bool,
    /// `None` if the model cannot decide.
    pub(super) authorized: Option<AuthResult>,
    /// Whether a `NoSpace` alarm rejects the request.
    pub(super) is_full: bool,
    /// The result of a command that changes users or roles.
    pub(super) auth_result: Option<AuthResult>,
    pub(super) description: &'static str,
}

/// A settings change in the log.
#[derive(Clone, Debug)]
pub(super) struct LoggedChange {
    pub(super) index: LogIndex,
    /// The client ID and sequence number.
    pub(super) request_id: Option<(u64, u64)>,
    pub(super) command: ChangeSettings,
    /// The resulting version, or the rejection code.
    pub(super) result: Result<u64, ErrorCode>,
}

#[derive(Debug, Default)]
pub(super) struct Replay {
    /// The last entry replayed.
    pub(super) upto: LogIndex,
    decisions: BTreeMap<(u64, u64), Decision>,
    /// The authorization state from each index onwards.
    states: BTreeMap<LogIndex, Rc<Users>>,
    /// The index of the first proposal to write each value.
    values: BTreeMap<Bytes, LogIndex>,
    /// Values whose writes had to be rejected.
    forbidden: Vec<(Bytes, LogIndex, ErrorCode)>,
    /// The number of requests rejected by the quota.
    pub(super) full: u64,
    /// The settings by version. Version 0 is empty.
    settings: BTreeMap<u64, SettingsModel>,
    changes: Vec<LoggedChange>,
}

impl Replay {
    pub(super) fn new(log: &CommittedLog) -> Replay {
        let mut replay = Replay::default();
        let mut users = Users::default();
        let mut alarms: BTreeSet<(AlarmKind, NodeId)> = BTreeSet::new();
        replay.states.insert(LogIndex(0), Rc::new(users.clone()));
        replay.settings.insert(0, SettingsModel::default());
        for (index, proposals) in log.proposals() {
            let before = users.status();
            for proposal in proposals.into_iter().flatten() {
                replay.apply(index, proposal, &mut users, &mut alarms);
            }
            if users.status() != before {
                replay.states.insert(index, Rc::new(users.clone()));
            }
            replay.upto = index;
        }
        replay
    }

    fn apply(
        &mut self,
        index: LogIndex,
        proposal: Proposal,
        users: &mut Users,
        alarms: &mut BTreeSet<(AlarmKind, NodeId)>,
    ) {
        let Proposal {
            request,
            principal,
            command,
        } = proposal;
        let request_id = request.map(|request| (request.client, request.sequence));
        let authorized = users.authorize(&principal, &command);
        if let Some(first) = request_id.and_then(|request_id| self.decisions.get(&request_id)) {
            let anonymous = Some(Err(ErrorCode::UserEmpty));
            if first.authorized != anonymous || authorized == anonymous {
                return;
            }
            for value in values_of(&command) {
                self.forbidden.retain(|(forbidden, ..)| *forbidden != value);
                self.values.remove(&value);
            }
        }
        let is_allowed = matches!(authorized, Some(Ok(())) | None);
        let has_space = !alarms.iter().any(|(kind, _)| *kind == AlarmKind::NoSpace);
        let is_full = is_allowed && !has_space && grows_store(&command);
        self.full += u64::from(is_full);
        let forbidden = match authorized {
            Some(Err(code)) => Some(code),
            _ => is_full.then_some(ErrorCode::NoSpace),
        };
        for value in values_of(&command) {
            if let Some(code) = forbidden {
                self.forbidden.push((value.clone(), index, code));
            }
            self.values.entry(value).or_insert(index);
        }
        let mut auth_result = None;
        if forbidden.is_none() {
            match &command {
                Command::Auth(change) => auth_result = Some(users.change(change)),
                Command::Alarm(AlarmChange::Raise(alarm)) => {
                    alarms.insert((alarm.kind, alarm.node));
                }
                Command::Alarm(AlarmChange::Clear { kind, node }) => {
                    alarms.remove(&(*kind, *node));
                }
                _ => {}
            }
        }
        if let Some(request_id) = request_id {
            let decision = Decision {
                index,
                principal,
                follows_rejection: self.decisions.contains_key(&request_id),
                authorized,
                is_full,
                auth_result,
                description: describe(&command),
            };
            self.decisions.insert(request_id, decision);
        }
        if let Command::ChangeSettings(command) = command {
            let result = match forbidden {
                Some(code) => Err(code),
                None => self.apply_settings(&command, index),
            };
            self.changes.push(LoggedChange {
                index,
                request_id,
                command,
                result,
            });
        }
    }

    fn apply_settings(
        &mut self,
        command: &ChangeSettings,
        index: LogIndex,
    ) -> Result<u64, ErrorCode> {
        let mut model = self.latest_settings();
        let version = model.change(command, index)?;
        self.settings.insert(version, model);
        Ok(version)
    }

    pub(super) fn latest_settings(&self) -> SettingsModel {
        let last = self.settings.values().next_back();
        last.cloned().unwrap_or_default()
    }

    pub(super) fn settings_at(&self, version: u64) -> Option<&SettingsModel> {
        self.settings.get(&version)
    }

    /// Returns the settings changes in log order.
    pub(super) fn changes(&self) -> &[LoggedChange] {
        &self.changes
    }

    pub(super) fn decision(&self, client: u64, sequence: u64) -> Option<&Decision> {
        self.decisions.get(&(client, sequence))
    }

    pub(super) fn index_of(&self, value: &Bytes) -> Option<LogIndex> {
        self.values.get(value).copied()
    }

    pub(super) fn forbidden(&self) -> &[(Bytes, LogIndex, ErrorCode)] {
        &self.forbidden
    }

    /// Returns the authorization states in effect after the entries `from..=upto`, or `None` if the
    /// range was not fully observed.
    pub(super) fn states(
        &self,
        from: LogIndex,
        upto: LogIndex,
    ) -> Option<impl Iterator<Item = &Users>> {
        if upto > self.upto || from > upto {
            return None;
        }
        let first = self.states.range(..=from).next_back()?.0;
        Some(self.states.range(first..=&upto).map(|(_, users)| &**users))
    }

    pub(super) fn latest_users(&self) -> Option<&Users> {
        self.states.values().next_back().map(|users| &**users)
    }
}

fn grows_store(command: &Command) -> bool {
    matches!(command, Command::GrantLease(_)) || !values_of(command).is_empty()
}

/// Returns the values that a command could write, in any branch.
fn values_of(command: &Command) -> Vec<Bytes> {
    fn collect(txn: &Txn, values: &mut Vec<Bytes>) {
        for step in txn.then.iter().chain(&txn.otherwise) {
            match step {
                Operation::Put(put) => values.push(put.value.clone()),
                Operation::Txn(txn) => collect(txn, values),
                Operation::Delete(_) | Operation::Range(_) => {}
            }
        }
    }
    let mut values = Vec::new();
    match command {
        Command::Put(put) => values.push(put.value.clone()),
        Command::Txn(txn) => collect(txn, &mut values),
        _ => {}
    }
    values
}

fn describe(command: &Command) -> &'static str {
    match command {
        Command::Auth(_) => "an auth change",
        Command::ChangeSettings(_) => "a settings change",
        Command::Compact(_) => "a compaction",
        Command::Delete(_) => "a deletion",
        Command::Put(_) => "a put",
        Command::Txn(_) => "a transaction",
        _ => "a command",
    }
}
