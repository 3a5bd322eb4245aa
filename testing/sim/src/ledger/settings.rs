//! Checks the settings invariants against the committed log after recovery.
//!
//! 1. `settings_atomicity`: a change returns the result it had at its log position. An acknowledged
//!    change is in the log, a rejected one has no effect, and one that was not retried under its
//!    request ID appears at most once.
//! 2. `settings_linearizability`: a linearizable read returns the settings that the log defines for
//!    its version, and that version is no older than any acknowledged before the read started.
//! 3. `settings_agreement`: every node ends with the settings that the log produces.

use std::sync::Arc;

use hstore_core::command::RequestId;
use hstore_core::error::ErrorCode;
use hstore_core::id::NodeId;
use hstore_core::settings::{ChangeSettings, Settings, SettingsVersion};
use hstore_node::Node;

use super::Ledger;
use super::checker::Findings;
use super::replay::{LoggedChange, Replay};

/// The result of a settings change: the resulting version or an error code.
pub type ChangeResult = Result<SettingsVersion, ErrorCode>;

/// A requested settings change.
#[derive(Clone, Debug)]
pub struct ChangeRecord {
    /// The command.
    pub command: ChangeSettings,
    /// The request ID, if any.
    pub request: Option<RequestId>,
    /// Whether no other request carries an identical command.
    pub is_single: bool,
    /// The result, if a response arrived.
    pub result: Option<ChangeResult>,
}

/// A linearizable read of the settings.
#[derive(Clone, Debug)]
pub struct SettingsRead {
    /// The node that served the read.
    pub node: NodeId,
    /// The highest version acknowledged before the read started.
    pub least: SettingsVersion,
    /// The settings returned.
    pub settings: Arc<Settings>,
}

impl Ledger {
    /// Records a settings change before it is sent and returns the record's index.
    pub fn begin_change(
        &self,
        command: ChangeSettings,
        request: Option<RequestId>,
        is_unique: bool,
    ) -> usize {
        let mut records = self.records();
        records.tuned.push(ChangeRecord {
            command,
            request,
            is_single: is_unique,
            result: None,
        });
        records.tuned.len() - 1
    }

    /// Records the result of a settings change.
    pub fn finish_change(&self, index: usize, result: ChangeResult) {
        if let Some(record) = self.records().tuned.get_mut(index) {
            record.result = Some(result);
        }
    }
}

impl Findings {
    pub(super) fn check_settings_change(&mut self, record: &ChangeRecord, replay: &Replay) {
        let id = record.request.map(|id| (id.client, id.sequence));
        let entries: Vec<&LoggedChange> = replay
            .changes()
            .iter()
            .filter(|entry| entry.request_id == id && entry.command == record.command)
            .collect();
        // A request that was rejected as anonymous is decided again when it is retried.
        let mut decided = entries
            .iter()
            .filter(|entry| entry.result != Err(ErrorCode::UserEmpty));
        if record.is_single
            && let (Some(first), Some(second)) = (decided.next(), decided.next())
        {
            self.violation(format!(
                "settings_atomicity: {:?} was requested once but is in the log at {} and {}",
                record.command, first.index, second.index
            ));
        }
        let Some(result) = record.result else { return };
        let matches_result = |entry: &&&LoggedChange| match result {
            Ok(version) => entry.result == Ok(version.0),
            Err(code) => entry.result == Err(code),
        };
        let matching = entries.iter().find(matches_result);
        if matching.is_none() && !self.is_complete {
            // The change may be in the part of the log that was not observed.
            self.unchecked += 1;
        } else {
            self.verdict.judged += 1;
        }
        match (result, matching) {
            (Ok(_), Some(_)) => self.verdict.settings += 1,
            (Ok(version), None) if self.is_complete => self.violation(format!(
                "settings_atomicity: {:?} was acknowledged with version {version}, but the log \
                 has {entries:?}",
                record.command
            )),
            // A change may be rejected before it reaches the log. An expired session or an unknown
            // outcome does not prove that it was not applied.
            (Err(code), None)
                if record.is_single
                    && code.definitely_not_applied()
                    && code != ErrorCode::SessionExpired =>
            {
                if let Some(entry) = entries.iter().find(|entry| entry.result.is_ok()) {
                    self.violation(format!(
                        "settings_atomicity: {:?} was rejected with {code} but applied at {}",
                        record.command, entry.index
                    ));
                }
            }
            _inconclusive => {}
        }
    }

    pub(super) fn check_settings_read(&mut self, read: &SettingsRead, replay: &Replay) {
        let SettingsRead {
            node,
            least: min_version,
            settings,
        } = read;
        let version = settings.version();
        if version < *min_version {
            self.violation(format!(
                "settings_linearizability: node {node} returned version {version} after \
                 {min_version} was acknowledged"
            ));
        }
        let expected = replay.settings_at(version.0);
        if expected.is_none() && !self.is_complete {
            self.unchecked += 1;
            return;
        }
        self.verdict.judged += 1;
        if !expected.is_some_and(|model| model.matches(settings)) {
            self.violation(format!(
                "settings_linearizability: node {node} returned {settings:?}, expected {expected:?}"
            ));
        }
    }

    pub(super) fn check_final_settings(&mut self, replay: &Replay, nodes: &[Node]) {
        let model = replay.latest_settings();
        for node in nodes {
            let settings = node.settings();
            if !model.matches(&settings) {
                self.violation(format!(
                    "settings_agreement: node {} has {settings:?}, expected {model:?}",
                    node.status().node
                ));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use hstore_core::auth::Principal;
    use hstore_core::command::{Command, Proposal};
    use hstore_core::settings::{SettingChange, SettingValue};

    use super::super::{CommittedLog, LedgerRecords, check};
    use super::*;

    fn change(expected: Option<u64>, bytes: u64) -> ChangeSettings {
        ChangeSettings {
            expected: expected.map(SettingsVersion),
            changes: vec![SettingChange::set(None, SettingValue::CacheBytes(bytes))],
        }
    }

    /// Returns a log with version 1, a conflicting change, version 2, and a duplicated version 3.
    fn committed_log() -> CommittedLog {
        let proposal = |command| Proposal {
            request: None,
            principal: Principal::Node,
            command: Command::ChangeSettings(command),
        };
        let changes = [(None, 1), (Some(0), 2), (Some(1), 3), (None, 4), (None, 4)];
        let proposals = changes.map(|(seen, mib)| proposal(change(seen, mib << 20)));
        CommittedLog::from_entries(vec![proposals.to_vec()])
    }

    fn find_violations(records: &LedgerRecords) -> Vec<String> {
        check(records, &committed_log(), &BTreeSet::new(), &[]).broken
    }

    fn recorded(expected: Option<u64>, mib: u64, result: ChangeResult) -> LedgerRecords {
        LedgerRecords {
            tuned: vec![ChangeRecord {
                command: change(expected, mib << 20),
                request: None,
                is_single: true,
                result: Some(result),
            }],
            ..LedgerRecords::default()
        }
    }

    #[test]
    fn change_result_must_match_log() {
        let conflict = Err(ErrorCode::Conflict);
        let version = |n| Ok(SettingsVersion(n));
        for (records, is_valid) in [
            (recorded(None, 1, version(1)), true),
            (recorded(Some(0), 2, conflict), true),
            (recorded(Some(1), 3, version(2)), true),
            (recorded(Some(1), 3, Err(ErrorCode::OutcomeUnknown)), true),
            // Never reached the log.
            (recorded(None, 9, Err(ErrorCode::NoQuorum)), true),
            (recorded(None, 1, version(2)), false),
            (recorded(None, 1, conflict), false),
            (recorded(Some(0), 2, version(2)), false),
            (recorded(Some(1), 3, Err(ErrorCode::NoQuorum)), false),
            // A lost change and a duplicated one.
            (recorded(None, 9, version(3)), false),
            (recorded(None, 4, version(3)), false),
        ] {
            let violations = find_violations(&records);
            assert_eq!(
                violations.is_empty(),
                is_valid,
                "{records:?}: {violations:?}"
            );
            assert!(
                violations
                    .iter()
                    .all(|message| message.starts_with("settings_atomicity"))
            );
        }
    }

    #[test]
    fn read_must_reflect_acknowledged_changes() {
        let read = |min_version| LedgerRecords {
            read: vec![SettingsRead {
                node: NodeId(1),
                least: SettingsVersion(min_version),
                settings: Arc::default(),
            }],
            ..LedgerRecords::default()
        };
        assert!(find_violations(&read(0)).is_empty());
        let violations = find_violations(&read(1));
        assert!(violations.len() == 1 && violations[0].starts_with("settings_linearizability"));
    }
}
