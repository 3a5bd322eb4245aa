//! Golden tests for the encoding of auth commands, outcomes and state.

use hstore_core::auth::{Access, AuthCommand, AuthRefusal, Identity, Principal};
use hstore_core::codec::DecodeError;
use hstore_core::command::{Command, Proposal};
use hstore_core::id::AuthRevision;
use hstore_core::machine::Machine;
use hstore_core::outcome::{Refusal, Reply};

use crate::common::*;
use crate::golden;

fn commands() -> [AuthCommand; 16] {
    [
        user_add("root", Some("$hash")),
        user_add("u", None),
        user_password("root", "$other"),
        role_add("r"),
        role_add("s"),
        grant_role("root", "root"),
        grant_role("u", "r"),
        grant("r", Access::Read, one("k")),
        grant("r", Access::Write, span("a", "b")),
        grant("r", Access::ReadWrite, from("z")),
        revoke("r", span("a", "b")),
        revoke_role("u", "s"),
        enable_auth(0xab),
        role_delete("s"),
        user_delete("x"),
        AuthCommand::Disable,
    ]
}

fn proposal_by(principal: Principal, command: AuthCommand) -> Proposal {
    proposal(Command::Auth(command)).with(|p| p.principal = principal)
}

#[test]
fn command_and_principal_encodings_are_stable() {
    let mut lines = Vec::new();
    for command in commands() {
        let label = format!("{command:?}");
        lines.push(golden::proposal(&label, proposal(Command::Auth(command))));
    }
    let alice = Identity {
        name: "alice".into(),
        revision: AuthRevision(300),
    };
    for principal in [
        Principal::Anonymous,
        Principal::Node,
        Principal::User(alice),
    ] {
        let proposal = proposal_by(principal.clone(), AuthCommand::Disable);
        lines.push(golden::proposal(&format!("by {principal:?}"), proposal));
    }
    golden::check("auth_proposal.txt", lines);
}

#[test]
fn outcome_encoding_is_stable() {
    let mut lines = vec![golden::outcome("changed", Ok(Reply::Auth))];
    let line = |refusal| golden::outcome(&format!("{refusal:?}"), Err(Refusal::Auth(refusal)));
    lines.extend(AuthRefusal::ALL.map(line));
    golden::check("auth_outcome.txt", lines);
}

#[test]
fn auth_state_encoding_is_stable() {
    let mut store = Store::default();
    for (index, command) in (0..14).zip(commands()) {
        store.apply_at(index, &proposal_by(Principal::Node, command));
    }
    golden::check("auth_state.txt", [golden::line("state", &store.restart())]);
}

#[test]
fn invalid_principals_and_states_are_rejected() {
    // A put of "k", first by a principal that is both node and user, then by an unnamed user.
    let put_and_tag = [0x12, 0x03, 0x0a, 0x01, 0x6b, 0x82, 0x02];
    for principal in [&[0x08, 0x01, 0x12, 0x01, 0x75][..], &[0x18, 0x05]] {
        let result = Proposal::decode(delimited(&[1], &delimited(&put_and_tag, principal)));
        assert_eq!(result, Err(DecodeError::Malformed("invalid principal")));
    }
    // Authentication is enabled, but there is no token key and no root user.
    let state = delimited(&[0x08, 0x01, 0x82, 0x02], &[0x08, 0x01, 0x18, 0x02]);
    assert!(Machine::decode_state(delimited(&[1], &state)).is_err());
}
