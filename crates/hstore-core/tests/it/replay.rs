//! Pins the state hash of a log that has every command of cluster version 2 under every condition
//! that affects it. Members of different releases compare that hash.

use hstore_core::alarm::AlarmKind;
use hstore_core::auth::Principal;
use hstore_core::change::{Function, Query};
use hstore_core::command::{Command, Proposal};
use hstore_core::functions::FUNCTIONS_MAX;
use hstore_core::id::{LeaseTime, NodeId, Term};
use hstore_core::renewals::{LeaderId, LogRenewals};
use hstore_core::trust::ReplaceTrust;
use hstore_core::version::ClusterVersion;

use crate::common::*;
use crate::functions::{evaluated, run, set_function};
use crate::golden;
use crate::options::change_options;

/// Returns proposals that succeed, fail and are refused.
fn proposals(store: &Store) -> Vec<Proposal> {
    let trust = proposal(Command::ReplaceTrust(ReplaceTrust {
        expected_version: store.machine.trust().version,
        bytes: bytes("document"),
    }));
    let term = Term(store.index);
    let node = NodeId(1);
    let leader = LeaderId { term, node };
    vec![
        set_function("f", Some(bytes("module"))),
        evaluated(Some(run(store.revision(), 0, "1"))),
        evaluated(None),
        change(increment(1), Query::NewValue),
        change(Function::JsonPatch(bytes("{")), Query::Nothing),
        set_function("f", None),
        evaluated(None),
        trust.clone(),
        trust,
        change_options(None, Vec::new(), &[("a", Some(&store.index.to_string()))]),
        change_options(Some(0), Vec::new(), &[("a", None)]),
        proposal(Command::TakeOverLeases(leader)),
        proposal(Command::LogRenewals(LogRenewals {
            leader,
            through: LeaseTime(1),
            renewals: Vec::new(),
        })),
    ]
}

impl Store {
    /// Applies the proposals, with request IDs of `client`, and returns the hash as a golden line.
    fn replay(&mut self, label: &str, principal: &Principal, client: Option<u64>) -> String {
        for (sequence, proposal) in (1..).zip(proposals(self)) {
            let proposal = proposal.with_request(client.map(|client| request(client, sequence)));
            let proposal = proposal.with(|p| p.principal = principal.clone());
            self.apply_at(self.index + 1, &proposal);
        }
        golden::line(label, &self.machine.state_hash().to_be_bytes())
    }
}

#[test]
fn log_replays_to_the_state_of_the_release_that_wrote_it() {
    let mut store = Store::default();
    let node = &Principal::Node;
    store.machine.raise_cluster_version(ClusterVersion(2));
    store.put("k", "0");
    let mut lines = vec![
        store.replay("first attempt", node, Some(1)),
        store.replay("retry", node, Some(1)),
        store.replay("no request ID", node, None),
    ];
    store.enable_users();
    lines.push(store.replay("anonymous", &Principal::Anonymous, None));
    for user in ["read", "write", "both", "root"] {
        lines.push(store.replay(user, &store.user(user), None));
    }
    lines.push(golden::line("state", &store.restart()));
    lines.push(store.replay("retry after a restart", node, Some(1)));
    for name in 0..FUNCTIONS_MAX {
        let add = set_function(&name.to_string(), Some(bytes("m")));
        store
            .apply_versioned(&add.with(|p| p.principal = node.clone()))
            .unwrap();
    }
    lines.push(store.replay("full registry", node, None));
    for (label, kind) in [
        ("no space", AlarmKind::NoSpace),
        ("corrupt", AlarmKind::Corrupt),
    ] {
        store.run_as(node, raise(kind, 1, true)).unwrap();
        lines.push(store.replay(label, node, None));
    }
    lines.push(store.replay("alarm and no permission", &store.user("read"), None));
    golden::check("replay.txt", lines);
}
