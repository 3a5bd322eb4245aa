//! Tests for the results that share an encoding.

use bytes::Bytes;
use hstore_core::auth::Principal;
use hstore_core::change::Query;
use hstore_core::command::{Command, Proposal};
use hstore_core::functions::FUNCTIONS_MAX;
use hstore_core::id::{LogIndex, Revision};
use hstore_core::options::OPTIONS_MAX;
use hstore_core::outcome::{LeaseReply, Outcome, Refusal, Reply};
use hstore_core::record::{Meta, Record};
use hstore_core::renewals::LeaderId;
use hstore_core::settings::SettingsVersion;
use hstore_core::trust::ReplaceTrust;
use hstore_core::version::ClusterVersion;
use proptest::prelude::*;

use crate::common::*;
use crate::functions::set_function;
use crate::options::change_options;
use crate::strategies;

impl Store {
    /// Applies a proposal, and checks that the node that forwarded it decodes the same outcome.
    fn submit_forwarded(&mut self, proposal: &Proposal) -> Outcome {
        self.index += 1;
        let index = LogIndex(self.index);
        let proposal = proposal.encode();
        let Ok(outcome) = self.machine.apply(&mut self.view, index, &proposal);
        let encoded = outcome.encode();
        assert_eq!(Outcome::decode(encoded, &proposal), Ok(outcome.clone()));
        outcome
    }
}

#[test]
fn results_that_share_an_encoding_are_distinguished_by_their_proposal() {
    let mut store = Store::default();
    let trust = proposal(Command::ReplaceTrust(ReplaceTrust {
        expected_version: 0,
        bytes: bytes("document"),
    }));
    let options = change_options(Some(0), Vec::new(), &[("a", Some(""))]);
    let takeover = proposal(Command::TakeOverLeases(LeaderId::default()));
    let version = SettingsVersion(1);
    for (proposal, expected) in [
        (trust.clone(), Ok(Reply::Trust { version: 1 })),
        (trust, Err(Refusal::TrustChanged { version: 1 })),
        (options.clone(), Ok(Reply::Settings(version))),
        (options, Err(Refusal::SettingsChanged { version })),
        (
            set_function("f", Some(bytes("m"))),
            Ok(Reply::Function { version: 1 }),
        ),
        (set_function("g", None), Ok(Reply::Function { version: 0 })),
        (takeover, Ok(Reply::Renewals)),
    ] {
        assert_eq!(store.submit_forwarded(&proposal).result, expected);
    }
    store.run(grant_lease(1, 60)).unwrap();
    let renew = Proposal::new(Principal::Node, Command::RenewLease { lease: 1 });
    let renewed = Reply::Lease(LeaseReply::Renewed { ttl: 60 });
    assert_eq!(store.submit_forwarded(&renew).result, Ok(renewed));
}

#[test]
fn full_registry_is_distinguished_from_too_many_options() {
    let mut store = Store::default();
    let add = |name: usize| set_function(&name.to_string(), Some(bytes("m")));
    let set = |name: usize| change_options(None, Vec::new(), &[(&name.to_string(), Some(""))]);
    for proposal in (0..FUNCTIONS_MAX).map(add).chain((0..OPTIONS_MAX).map(set)) {
        store.apply_versioned(&proposal).unwrap();
    }
    let refused = store.submit_forwarded(&add(FUNCTIONS_MAX));
    assert_eq!(refused.result, Err(Refusal::FunctionsFull));
    let refused = store.submit_forwarded(&set(OPTIONS_MAX));
    assert_eq!(refused.result, Err(Refusal::TooManySettings));
}

#[test]
fn retried_change_gets_its_reply_from_a_restored_session() {
    let mut store = Store::default();
    let proposal = change(increment(1), Query::NewValue).with_request(Some(request(1, 1)));
    let first = store.submit_forwarded(&proposal);
    assert_eq!(first.result, Ok(Reply::Change(done(true, Some("1")))));
    store.restart();
    assert_eq!(store.submit_forwarded(&proposal), first);
}

#[test]
fn stored_record_with_an_empty_key_is_not_a_change_reply() {
    let previous = Some(Record {
        key: Bytes::new(),
        // The encoding of `done(true, None)`.
        value: bytes("\x01\x02\x08\x01"),
        meta: Meta::default().with(|meta| meta.mod_revision = Revision(2)),
    });
    let outcome = Outcome::new(Revision(3), Ok(Reply::Put { previous }));
    let proposal = Proposal::new(Principal::Node, Command::Put(put("", ""))).encode();
    assert_eq!(Outcome::decode(outcome.encode(), &proposal), Ok(outcome));
}

#[test]
fn values_that_every_put_moves_are_small() {
    assert!(size_of::<Proposal>() <= 192);
    assert!(size_of::<Outcome>() <= 128);
}

proptest! {
    #[test]
    fn first_commands_need_no_later_cluster_version(proposal in strategies::proposal()) {
        prop_assert_eq!(proposal.command.since(), ClusterVersion::INITIAL);
    }
}
