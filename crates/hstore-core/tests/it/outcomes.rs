//! Tests for the results that share an encoding, and for the conversions to the released types.

use bytes::Bytes;
use hstore_core::auth::Principal;
use hstore_core::change::Query;
use hstore_core::codec;
use hstore_core::command::{self, ExtensionCommand};
use hstore_core::functions::FUNCTIONS_MAX;
use hstore_core::id::{LogIndex, Revision};
use hstore_core::options::OPTIONS_MAX;
use hstore_core::outcome::{self as released, LeaseReply};
use hstore_core::proposal::{Command, Proposal};
use hstore_core::record::{Meta, Record};
use hstore_core::renewals::LeaderId;
use hstore_core::reply::{Outcome, Refusal, Reply};
use hstore_core::settings::SettingsVersion;
use hstore_core::trust::ReplaceTrust;
use hstore_core::version::ClusterVersion;
use proptest::prelude::*;

use crate::common::*;
use crate::functions::set_function;
use crate::options::change_options;
use crate::strategies;

impl Store {
    /// Applies a proposal, and checks that the node that forwarded it decodes the same outcome, and
    /// that the released types encode it to the same bytes.
    fn submit_forwarded(&mut self, proposal: impl Into<Proposal>) -> Outcome {
        self.index += 1;
        let (index, proposal) = (LogIndex(self.index), proposal.into().encode());
        let Ok(outcome) = self
            .machine
            .apply_proposal(&mut self.view, index, &proposal);
        let encoded = outcome.encode();
        assert_eq!(
            Outcome::decode(encoded.clone(), &proposal),
            Ok(outcome.clone())
        );
        let converted = released::Outcome::from(outcome.clone());
        assert_eq!(codec::encode_outcome(&converted), encoded);
        assert_eq!(codec::decode_outcome(encoded), Ok(converted));
        outcome
    }
}

#[test]
fn results_that_share_an_encoding_are_distinguished_by_their_proposal() {
    let mut store = Store::default();
    let trust = extension(ExtensionCommand::ReplaceTrust(ReplaceTrust {
        expected_version: 0,
        bytes: bytes("document"),
    }));
    let options = change_options(Some(0), Vec::new(), &[("a", Some(""))]);
    let takeover = extension(ExtensionCommand::TakeOverLeases(LeaderId::default()));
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
        assert_eq!(store.submit_forwarded(proposal).result, expected);
    }
    store.run(grant_lease(1, 60)).unwrap();
    let renew = Proposal::new(Principal::Node, Command::RenewLease { lease: 1 });
    let renewed = Reply::Lease(LeaseReply::Renewed { ttl: 60 });
    assert_eq!(store.submit_forwarded(renew).result, Ok(renewed));
}

#[test]
fn full_registry_is_distinguished_from_too_many_options() {
    let mut store = Store::default();
    let add = |name: usize| set_function(&name.to_string(), Some(bytes("m")));
    let set = |name: usize| change_options(None, Vec::new(), &[(&name.to_string(), Some(""))]);
    for proposal in (0..FUNCTIONS_MAX).map(add).chain((0..OPTIONS_MAX).map(set)) {
        store.extend(&proposal).unwrap();
    }
    let refused = store.submit_forwarded(add(FUNCTIONS_MAX));
    assert_eq!(refused.result, Err(Refusal::FunctionsFull));
    let refused = store.submit_forwarded(set(OPTIONS_MAX));
    assert_eq!(refused.result, Err(Refusal::TooManySettings));
}

#[test]
fn retried_change_gets_its_reply_from_a_restored_session() {
    let mut store = Store::default();
    let proposal = change(increment(1), Query::NewValue).with_request(Some(request(1, 1)));
    let first = store.submit_forwarded(proposal.clone());
    assert_eq!(first.result, Ok(Reply::Change(done(true, Some("1")))));
    store.restart();
    assert_eq!(store.submit_forwarded(proposal), first);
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
fn change_converts_to_the_released_types_and_back() {
    let released = change(increment(1), Query::Nothing).with_request(Some(request(1, 2)));
    let proposal = Proposal::from(released.clone());
    assert_eq!(proposal.command.since(), ClusterVersion(2));
    assert_eq!(codec::decode_extension(proposal.encode()), Ok(released));
    assert!(command::Command::try_from(proposal.command).is_err());
    let reply = Reply::Change(done(true, Some("1")));
    assert_eq!(Reply::from(released::Reply::from(reply.clone())), reply);
}

#[test]
fn values_that_every_put_moves_are_no_larger_than_the_released_ones() {
    assert!(size_of::<Proposal>() <= size_of::<command::Proposal>());
    assert!(size_of::<Outcome>() <= size_of::<released::Outcome>());
}

proptest! {
    #[test]
    fn released_command_converts_and_back(released in strategies::proposal()) {
        let proposal = Proposal::from(released.clone());
        prop_assert_eq!(proposal.command.since(), ClusterVersion::INITIAL);
        prop_assert!(codec::decode_extension(proposal.encode()).unwrap_err().needs_newer_version());
        prop_assert_eq!((proposal.request, proposal.principal), (released.request, released.author));
        prop_assert_eq!(proposal.command.try_into(), Ok(released.command));
    }

    #[test]
    fn released_outcome_converts_and_back(released in strategies::outcome()) {
        prop_assert_eq!(released::Outcome::from(Outcome::from(released.clone())), released);
    }
}
