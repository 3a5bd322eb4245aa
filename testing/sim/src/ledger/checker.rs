//! Checks the authorization and quota invariants, and those of [`super::settings`], against the
//! committed log after recovery.
//!
//! 1. `authorization`: a proposal's result matches the principal's permissions at its log position.
//!    A read's result matches them at some index within its range.
//! 2. `no_rejected_write`: a request that had to be rejected for missing permissions or lack of
//!    space wrote nothing.
//! 3. `principal_attribution`: the log attributes each request to the principal that sent it.
//! 4. `watch_authorization`: a watcher receives no value written after it lost read permission.
//! 5. `auth_agreement`: every node ends with the users and roles that the log produces.
//! 6. `quota_enforcement`: a command is rejected for lack of space exactly if it grows the store
//!    while a `NoSpace` alarm is raised.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use hstore_core::auth::Principal;
use hstore_core::error::ErrorCode;
use hstore_core::id::LogIndex;
use hstore_node::Node;

use super::replay::{Decision, Replay};
use super::{
    AccessRecord, AuthResult, CommittedLog, LedgerRecords, ProposalRecord, WatchRecord, applied,
};
use crate::coverage::Count;

const VIOLATIONS_MAX: usize = 5;

/// The result of checking the ledger.
#[derive(Clone, Debug, Default)]
pub struct Verdict {
    /// The violations found.
    pub broken: Vec<String>,
    /// The number of responses checked against the log.
    pub judged: u64,
    /// The number of authorization failures among them.
    pub denied: u64,
    /// The number of requests rejected by the quota.
    pub full: u64,
    /// The number of settings changes that were acknowledged and found in the log.
    pub settings: u64,
    /// The index up to which the log was observed without gaps.
    pub upto: LogIndex,
}

/// A verdict with the counts of what it does not cover.
#[derive(Debug, Default)]
pub(crate) struct Findings {
    pub(crate) verdict: Verdict,
    /// The responses that could not be checked, in addition to `verdict.judged`.
    pub(super) unchecked: u64,
    /// Whether the observed log reaches the applied index of every node.
    pub(super) is_complete: bool,
    /// The comparison of the final permissions and settings, which needs a complete log.
    final_states: Count,
}

/// Checks the records against the log. `written` contains every value of every revision.
pub fn check(
    records: &LedgerRecords,
    log: &CommittedLog,
    written: &BTreeSet<Bytes>,
    nodes: &[Node],
) -> Verdict {
    Findings::new(records, log, written, nodes).verdict
}

impl Findings {
    /// Like [`check`], and also counts the unchecked results.
    pub(crate) fn new(
        records: &LedgerRecords,
        log: &CommittedLog,
        written: &BTreeSet<Bytes>,
        nodes: &[Node],
    ) -> Findings {
        let replay = Replay::new(log);
        let mut findings = Findings {
            verdict: Verdict {
                full: replay.full,
                upto: replay.upto,
                ..Verdict::default()
            },
            is_complete: nodes.iter().all(|node| applied(node) <= replay.upto),
            ..Findings::default()
        };
        for proposal in &records.proposals {
            findings.check_proposal(proposal, &records.proposals, &replay);
        }
        findings.check_principals(records, &replay);
        for access in &records.accesses {
            findings.check_access(access, &replay);
        }
        for delivery in &records.deliveries {
            findings.check_delivery(delivery, &replay);
        }
        for change in &records.tuned {
            findings.check_settings_change(change, &replay);
        }
        for read in &records.read {
            findings.check_settings_read(read, &replay);
        }
        for (value, index, code) in replay.forbidden() {
            if written.contains(value) {
                let prefix: String = String::from_utf8_lossy(value).chars().take(12).collect();
                findings.violation(format!(
                    "no_rejected_write: {prefix:?} at {index} was written instead of being \
                     rejected with {code}"
                ));
            }
        }
        findings.final_states.record(findings.is_complete);
        if findings.is_complete {
            findings.check_final_auth(&replay, nodes);
            findings.check_final_settings(&replay, nodes);
        }
        findings
    }

    /// Returns the counts of the responses and of the final comparison.
    pub(crate) fn coverage(&self) -> [(&'static str, Count); 2] {
        let responses = Count::new(self.unchecked, self.unchecked + self.verdict.judged);
        [
            ("ledger_responses", responses),
            ("ledger_final_states", self.final_states),
        ]
    }

    pub(super) fn violation(&mut self, description: String) {
        if self.verdict.broken.len() < VIOLATIONS_MAX {
            self.verdict.broken.push(description);
        }
    }

    fn count(&mut self, result: AuthResult) {
        self.verdict.judged += 1;
        self.verdict.denied += u64::from(result.is_err_and(is_auth_error));
    }

    fn check_proposal(
        &mut self,
        proposal: &ProposalRecord,
        all: &[ProposalRecord],
        replay: &Replay,
    ) {
        let Some(result) = proposal.result else {
            return;
        };
        let request = proposal.request;
        if result == Err(ErrorCode::SessionExpired) {
            // This error reveals nothing about the original decision.
            return;
        }
        let Some(decision) = replay.decision(request.client, request.sequence) else {
            if self.is_complete {
                let is_quota = result == Err(ErrorCode::NoSpace);
                let invariant = invariant_name(is_quota);
                self.violation(format!(
                    "{invariant}: request {}/{} returned {result:?} but is not in the log",
                    request.client, request.sequence
                ));
            } else {
                self.unchecked += 1;
            }
            return;
        };
        if result == Err(ErrorCode::OutcomeUnknown) {
            return;
        }
        if decision.authorized.is_none() && !decision.is_full {
            self.unchecked += 1;
            return;
        }
        self.count(result);
        if decision.follows_rejection && result == Err(ErrorCode::UserEmpty) {
            // The decision belongs to another attempt, if the client made one.
            let mut attempts = all.iter().filter(|it| it.request == request);
            if attempts.any(|it| it.result != proposal.result) {
                return;
            }
        }
        if let Some(expected) = mismatch(result, decision) {
            let is_quota = decision.is_full || result == Err(ErrorCode::NoSpace);
            let invariant = invariant_name(is_quota);
            self.violation(format!(
                "{invariant}: {} at {} by {:?} returned {result:?}, but {expected}",
                decision.description, decision.index, decision.principal
            ));
        }
    }

    /// Checks that each request is logged with the principal of one of its attempts.
    fn check_principals(&mut self, records: &LedgerRecords, replay: &Replay) {
        let mut principals: BTreeMap<(u64, u64), Vec<&Principal>> = BTreeMap::new();
        for proposal in &records.proposals {
            let id = (proposal.request.client, proposal.request.sequence);
            principals.entry(id).or_default().push(&proposal.principal);
        }
        for ((client, sequence), principals) in principals {
            let Some(decision) = replay.decision(client, sequence) else {
                continue;
            };
            if !principals.contains(&&decision.principal) {
                self.violation(format!(
                    "principal_attribution: {} at {} is attributed to {:?} but was sent by \
                     {principals:?}",
                    decision.description, decision.index, decision.principal
                ));
            }
        }
    }

    fn check_access(&mut self, access: &AccessRecord, replay: &Replay) {
        let Some(states) = replay.states(access.from, access.upto) else {
            self.unchecked += 1;
            return;
        };
        self.count(access.result);
        let mut expected = states.map(|users| users.may_read(&access.principal, &access.keys));
        if !expected.any(|expected| expected == access.result) {
            self.violation(format!(
                "authorization: {} of {:?} by {:?} returned {:?} between {} and {}",
                access.what, access.keys, access.principal, access.result, access.from, access.upto
            ));
        }
    }

    fn check_delivery(&mut self, delivery: &WatchRecord, replay: &Replay) {
        for value in &delivery.values {
            let Some(index) = replay.index_of(value) else {
                self.unchecked += 1;
                continue;
            };
            if index <= delivery.made {
                continue;
            }
            let Some(mut states) = replay.states(index, delivery.upto) else {
                self.unchecked += 1;
                continue;
            };
            self.verdict.judged += 1;
            if !states.any(|users| users.may_read(&delivery.principal, &delivery.keys).is_ok()) {
                self.violation(format!(
                    "watch_authorization: {:?} received the write at {index} but had no \
                     permission to read {:?} from there to {}",
                    delivery.principal, delivery.keys, delivery.upto
                ));
            }
        }
    }

    fn check_final_auth(&mut self, replay: &Replay, nodes: &[Node]) {
        let Some(users) = replay.latest_users() else {
            return;
        };
        for node in nodes {
            let auth = node.auth();
            let names: (Vec<&str>, Vec<&str>) = (auth.users().collect(), auth.roles().collect());
            let state = (auth.is_enabled(), auth.revision().0);
            if state != users.status() || names != users.names() {
                self.violation(format!(
                    "auth_agreement: node {} is at {state:?} with {names:?}, the log at {:?} \
                     with {:?}",
                    node.status().node,
                    users.status(),
                    users.names()
                ));
            }
        }
    }
}

fn invariant_name(is_quota: bool) -> &'static str {
    if is_quota {
        "quota_enforcement"
    } else {
        "authorization"
    }
}

fn is_auth_error(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::AuthRevisionOld | ErrorCode::PermissionDenied | ErrorCode::UserEmpty
    )
}

/// Describes the expected result if `result` differs from it.
fn mismatch(result: AuthResult, decision: &Decision) -> Option<String> {
    let expected = match decision.authorized {
        Some(Err(code)) => Some(Err(code)),
        _ if decision.is_full => Some(Err(ErrorCode::NoSpace)),
        _ => decision.auth_result,
    };
    if let Some(expected) = expected {
        return (result != expected).then(|| format!("{expected:?} was expected"));
    }
    // The command may still fail because of the store's contents.
    let is_wrong = result.is_err_and(|code| is_auth_error(code) || code == ErrorCode::NoSpace);
    is_wrong.then(|| "it was allowed at that index".to_owned())
}

#[cfg(test)]
mod tests {
    use hstore_core::alarm::{Alarm, AlarmChange, AlarmKind};
    use hstore_core::auth::{AuthCommand, TokenKey};
    use hstore_core::command::{Command, Proposal, RequestId};
    use hstore_core::id::NodeId;
    use hstore_core::key::KeyRange;
    use hstore_workload::{auth, kv};

    use super::*;

    fn request(sequence: u64) -> RequestId {
        RequestId {
            client: 1,
            sequence,
            acknowledged_below: 1,
            start_index: LogIndex(0),
        }
    }

    fn put(sequence: u64) -> Proposal {
        Proposal {
            request: Some(request(sequence)),
            principal: Principal::Anonymous,
            command: Command::Put(kv::put("a", format!("v{sequence}"))),
        }
    }

    fn by_node(command: Command) -> Proposal {
        Proposal {
            request: None,
            principal: Principal::Node,
            command,
        }
    }

    /// Returns a log with four puts: allowed, during an alarm, after the alarm, and
    /// unauthenticated.
    fn committed_log() -> CommittedLog {
        let kind = AlarmKind::NoSpace;
        let node = NodeId(1);
        let raise = AlarmChange::Raise(Alarm {
            kind,
            node,
            automatic: true,
        });
        let enable = AuthCommand::Enable {
            key: TokenKey([1; 32]),
        };
        CommittedLog::from_entries(vec![
            vec![put(1), by_node(Command::Alarm(raise)), put(2)],
            vec![
                by_node(Command::Alarm(AlarmChange::Clear { kind, node })),
                put(3),
            ],
            vec![
                by_node(Command::Auth(auth::add_user("root", None))),
                by_node(Command::Auth(auth::grant_role("root", "root"))),
                by_node(Command::Auth(enable)),
                put(4),
            ],
        ])
    }

    fn proposal_records(result: &[(u64, AuthResult)]) -> LedgerRecords {
        let proposal = result.iter().map(|(sequence, result)| ProposalRecord {
            request: request(*sequence),
            principal: Principal::Anonymous,
            result: Some(*result),
        });
        LedgerRecords {
            proposals: proposal.collect(),
            ..LedgerRecords::default()
        }
    }

    fn find_violations(records: &LedgerRecords, written: &[&'static str]) -> Vec<String> {
        let written = written
            .iter()
            .map(|value| Bytes::from_static(value.as_bytes()));
        check(records, &committed_log(), &written.collect(), &[]).broken
    }

    #[test]
    fn results_must_match_state_at_log_position() {
        let full = Err(ErrorCode::NoSpace);
        let no_user = Err(ErrorCode::UserEmpty);
        let good = [(1, Ok(())), (2, full), (3, Ok(())), (4, no_user)];
        assert!(find_violations(&proposal_records(&good), &["v1", "v3"]).is_empty());
        for (bad, invariant) in [
            ((1, full), "quota_enforcement"),
            ((2, Ok(())), "quota_enforcement"),
            ((3, full), "quota_enforcement"),
            ((1, no_user), "authorization"),
            ((4, Ok(())), "authorization"),
            ((5, Ok(())), "authorization"),
            ((5, full), "quota_enforcement"),
        ] {
            let violations = find_violations(&proposal_records(&[bad]), &[]);
            assert!(
                violations.len() == 1 && violations[0].starts_with(invariant),
                "{bad:?}: {violations:?}"
            );
        }
    }

    #[test]
    fn anonymous_request_may_succeed_only_in_another_attempt() {
        let key = TokenKey([1; 32]);
        let log = CommittedLog::from_entries(vec![vec![
            put(1),
            by_node(Command::Auth(auth::add_user("root", None))),
            by_node(Command::Auth(auth::grant_role("root", "root"))),
            by_node(Command::Auth(AuthCommand::Enable { key })),
            put(2),
            by_node(Command::Auth(AuthCommand::Disable)),
            put(2),
        ]]);
        let no_user = Err(ErrorCode::UserEmpty);
        for (results, is_valid) in [
            (&[(2, no_user), (2, Ok(()))][..], true),
            (&[(2, no_user), (2, no_user)], false),
            (&[(2, no_user), (1, Ok(()))], false),
            (&[(1, no_user), (1, Ok(()))], false),
        ] {
            let verdict = check(&proposal_records(results), &log, &BTreeSet::new(), &[]);
            assert_eq!(verdict.broken.is_empty(), is_valid, "{results:?}");
        }
    }

    #[test]
    fn detects_forbidden_writes_and_wrong_principal() {
        for value in ["v2", "v4"] {
            let violations = find_violations(&LedgerRecords::default(), &[value]);
            assert!(violations.len() == 1 && violations[0].starts_with("no_rejected_write"));
        }
        let mut other = proposal_records(&[(1, Ok(()))]);
        other.proposals[0].principal = Principal::Node;
        let violations = find_violations(&other, &[]);
        assert!(violations.len() == 1 && violations[0].starts_with("principal_attribution"));
    }

    #[test]
    fn access_result_must_match_some_index_in_range() {
        let access = |from, upto, result| AccessRecord {
            what: "a read",
            principal: Principal::Anonymous,
            keys: KeyRange::all(),
            from: LogIndex(from),
            upto: LogIndex(upto),
            result,
        };
        let no_user = Err(ErrorCode::UserEmpty);
        for (access, is_valid) in [
            (access(1, 2, Ok(())), true),
            (access(1, 3, Ok(())), true),
            (access(1, 3, no_user), true),
            (access(3, 3, no_user), true),
            (access(1, 2, no_user), false),
            (access(3, 3, Ok(())), false),
            // Beyond the observed log.
            (access(4, 4, Ok(())), true),
        ] {
            let records = LedgerRecords {
                accesses: vec![access],
                ..LedgerRecords::default()
            };
            assert_eq!(
                find_violations(&records, &[]).is_empty(),
                is_valid,
                "{records:?}"
            );
        }
    }

    #[test]
    fn log_that_ends_early_is_counted_as_unchecked() {
        crate::world::run(1, async |world| {
            let nodes = [world.bootstrap().await];
            while applied(&nodes[0]) <= LogIndex(3) {
                assert!(crate::world::write(&nodes[0], "k", "v").await.is_ok());
            }
            // The observed log has three entries, and ends before the second request.
            let mut records = proposal_records(&[(1, Ok(())), (5, Ok(()))]);
            records.accesses.push(AccessRecord {
                what: "a read",
                principal: Principal::Anonymous,
                keys: KeyRange::all(),
                from: LogIndex(3),
                upto: LogIndex(4),
                result: Ok(()),
            });
            let findings = Findings::new(&records, &committed_log(), &BTreeSet::new(), &nodes);
            assert_eq!(findings.verdict.broken, [""; 0]);
            let counts = findings.coverage().map(|(_kind, count)| count);
            assert_eq!(counts, [Count::new(2, 3), Count::new(1, 1)]);
        });
    }

    #[test]
    fn detects_events_delivered_after_permission_loss() {
        let delivery = |created, upto, value: &'static str| LedgerRecords {
            deliveries: vec![WatchRecord {
                principal: Principal::Anonymous,
                keys: KeyRange::all(),
                made: LogIndex(created),
                upto: LogIndex(upto),
                values: vec![Bytes::from_static(value.as_bytes())],
            }],
            ..LedgerRecords::default()
        };
        assert!(find_violations(&delivery(1, 3, "v3"), &[]).is_empty());
        assert!(find_violations(&delivery(3, 3, "v4"), &[]).is_empty());
        let violations = find_violations(&delivery(1, 3, "v4"), &[]);
        assert!(violations.len() == 1 && violations[0].starts_with("watch_authorization"));
    }
}
