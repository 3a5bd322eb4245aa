//! Tests for the replicated trust document.

use bytes::Bytes;
use hstore_core::alarm::AlarmKind;
use hstore_core::auth::{AuthRefusal, Principal};
use hstore_core::codec::{Batch, BatchSummary};
use hstore_core::command::{Command, Proposal};
use hstore_core::id::Revision;
use hstore_core::machine::Machine;
use hstore_core::outcome::Refusal;
use hstore_core::settings::SettingsVersion;
use hstore_core::trust::{ReplaceTrust, TRUST_BYTES_MAX, TrustDocument};
use hstore_core::version::ClusterVersion;

use crate::common::*;
use crate::golden;

fn replace(principal: &Principal, expected_version: u64, contents: &str) -> Proposal {
    let command = Command::ReplaceTrust(ReplaceTrust {
        expected_version,
        bytes: bytes(contents),
    });
    Proposal::new(principal.clone(), command)
}

impl Store {
    fn replace_trust(&mut self, expected: u64, contents: &str) -> Result<u64, Refusal> {
        self.apply_versioned(&replace(&Principal::Node, expected, contents))
    }
}

#[test]
fn document_is_replaced_only_at_the_expected_version() {
    let mut store = Store::default();
    assert_eq!(store.replace_trust(0, "first"), Ok(1));
    for stale in [0, 2] {
        let refused = store.replace_trust(stale, "other");
        assert_eq!(refused, Err(Refusal::TrustChanged { version: 1 }));
    }
    assert_eq!(store.machine.trust().bytes, "first");
    assert_eq!(store.replace_trust(1, "second"), Ok(2));
    assert_eq!(store.machine.trust().bytes, "second");
    assert_eq!(store.machine.revision(), Revision::EMPTY);
    assert_eq!(store.machine.settings().version(), SettingsVersion(0));
}

#[test]
fn oversized_document_is_refused() {
    let mut store = Store::default();
    let largest = "x".repeat(TRUST_BYTES_MAX);
    assert_eq!(store.replace_trust(0, &largest), Ok(1));
    let refused = store.replace_trust(1, &(largest + "x"));
    assert_eq!(refused, Err(Refusal::Malformed));
}

#[test]
fn replacement_requires_root_and_ignores_alarms() {
    let mut store = Store::default();
    for kind in [AlarmKind::NoSpace, AlarmKind::Corrupt] {
        store.run(raise(kind, 1, true)).unwrap();
    }
    let root = user_add("root", None);
    let other = user_add("other", None);
    for command in [root, other, grant_role("root", "root"), enable_auth(1)] {
        store.run(Command::Auth(command)).unwrap();
    }
    for (principal, expected) in [
        (Principal::Anonymous, Err(AuthRefusal::UserEmpty.into())),
        (
            store.user("other"),
            Err(AuthRefusal::PermissionDenied.into()),
        ),
        (store.user("root"), Ok(1)),
    ] {
        assert_eq!(
            store.apply_versioned(&replace(&principal, 0, "document")),
            expected
        );
    }
    assert_eq!(store.replace_trust(1, "document"), Ok(2));
}

#[test]
fn contents_affect_the_state_hash_but_not_debug_output() {
    let hash = |contents| {
        let mut store = Store::default();
        store.replace_trust(0, contents).unwrap();
        let proposal = replace(&Principal::Node, 0, contents);
        assert!(!format!("{:?} {proposal:?}", store.machine).contains(contents));
        store.machine.state_hash()
    };
    assert_ne!(hash("secret-1"), hash("secret-2"));
}

#[test]
fn restored_cluster_has_no_document() {
    let mut store = Store::default();
    store.replace_trust(0, "document").unwrap();
    let machine = store.machine.into_new_cluster(0, false).unwrap();
    assert_eq!(*machine.trust(), TrustDocument::default());
}

#[test]
fn only_unknown_extensions_need_a_newer_version() {
    let summarize = |proposal: Bytes| {
        let batch = Batch::default().with(|batch| batch.proposals = vec![proposal]);
        let summary = BatchSummary::from_encoded(batch.encode());
        (summary.changes_trust, summary.needs_newer_version)
    };
    let known = Proposal::encode(&replace(&Principal::Node, 0, "document"));
    assert_eq!(summarize(known), (true, false));
    // An empty command in field 1000.
    let unknown = delimited(&[1], &[0xc2, 0x3e, 0]);
    assert_eq!(summarize(unknown), (false, true));
}

#[test]
fn trust_encoding_is_stable_and_round_trips() {
    let mut store = Store::default();
    store.machine.raise_cluster_version(ClusterVersion(2));
    store.replace_trust(0, "document").unwrap();
    let before = store.machine.trust().clone();
    let proposal = golden::encoder(Proposal::encode, Proposal::decode);
    let lines = [
        proposal("first", replace(&Principal::Anonymous, 0, "document")),
        proposal("by a node", replace(&Principal::Node, 300, "document")),
        golden::line("state", &store.restart()),
    ];
    assert_eq!(*store.machine.trust(), before);
    golden::check("trust.txt", lines);
}

#[test]
fn state_with_an_unversioned_document_is_rejected() {
    let state = |document: &[u8]| {
        let message = delimited(&[0x08, 0x01, 0xca, 0x02], document);
        Machine::decode_state(delimited(&[2], &message))
    };
    assert!(state(&[0x08, 0x01, 0x12, 0x01, b'x']).is_ok());
    assert!(state(&[0x12, 0x01, b'x']).is_err());
}
