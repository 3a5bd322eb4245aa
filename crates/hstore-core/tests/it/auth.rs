//! Tests for user and role management and for the authorization of commands.

use bytes::Bytes;
use hstore_core::auth::Access::{Read, ReadWrite, Write};
use hstore_core::auth::AuthRefusal::{
    self, InvalidManagement, OldRevision, PermissionDenied, PermissionNotGranted, RoleEmpty,
    RoleExists, RoleNotFound, RoleNotGranted, RootRoleMissing, RootUserMissing, UserEmpty,
    UserExists, UserNotFound,
};
use hstore_core::auth::{
    AUTH_BYTES_MAX, Auth, AuthCommand, NAME_BYTES_MAX, PASSWORD_HASH_BYTES_MAX, Principal, TokenKey,
};
use hstore_core::command::{Command, Operation, Txn};
use hstore_core::id::AuthRevision;
use hstore_core::key::KeyRange;
use hstore_core::limits::Limits;
use hstore_core::outcome::{Refusal, Reply};
use hstore_core::range::Range;
use hstore_core::validate::{self, Violation};

use crate::common::*;

const DENIED: Result<Reply, Refusal> = Err(Refusal::Auth(PermissionDenied));

impl Store {
    /// Applies an auth command as the node itself, which needs no permission.
    fn auth(&mut self, command: AuthCommand) -> Result<(), AuthRefusal> {
        match self.run_as(&Principal::Node, Command::Auth(command)) {
            Ok(Reply::Auth) => Ok(()),
            Err(Refusal::Auth(refusal)) => Err(refusal),
            other => panic!("{other:?}"),
        }
    }

    fn state(&self) -> &Auth {
        self.machine.auth()
    }

    #[track_caller]
    fn assert_read_denied(&self, principal: &Principal, keys: &KeyRange) {
        let result = self.state().check_read(principal, keys);
        assert_eq!(result, Err(PermissionDenied));
    }
}

/// Returns a store with authentication enabled and three users: `root`, `writer` (writes `[a, c)`
/// and reads `b`) and `reader` (reads `[a, c)`).
fn auth_store() -> Store {
    let mut store = Store::default();
    let commands = [
        user_add("root", Some("hash")),
        grant_role("root", "root"),
        role_add("writes"),
        grant("writes", Write, span("a", "c")),
        grant("writes", Read, span("b", "b\0")),
        role_add("reads"),
        grant("reads", Read, span("a", "b")),
        grant("reads", Read, span("b", "c")),
        user_add("writer", Some("hash")),
        grant_role("writer", "writes"),
        user_add("reader", Some("hash")),
        grant_role("reader", "reads"),
        enable_auth(7),
    ];
    for command in commands {
        store.auth(command).unwrap();
    }
    store
}

#[test]
fn auth_command_errors_match_etcd() {
    let mut store = Store::default();
    let table = [
        (enable_auth(7), Err(RootUserMissing)),
        (user_add("", Some("hash")), Err(UserEmpty)),
        (user_add("root", Some("hash")), Ok(())),
        (user_add("root", Some("hash")), Err(UserExists)),
        (enable_auth(7), Err(RootRoleMissing)),
        (grant_role("nobody", "root"), Err(UserNotFound)),
        (grant_role("root", "none"), Err(RoleNotFound)),
        (grant_role("root", "root"), Ok(())),
        (grant_role("root", "root"), Ok(())),
        (role_add(""), Err(RoleEmpty)),
        (role_add("r"), Ok(())),
        (role_add("r"), Err(RoleExists)),
        (grant("none", Read, one("k")), Err(RoleNotFound)),
        (grant("r", Read, one("")), Err(InvalidManagement)),
        (grant("r", Read, span("b", "b")), Err(InvalidManagement)),
        (grant("r", Read, span("b", "a")), Err(InvalidManagement)),
        (grant("r", Read, one("k")), Ok(())),
        (grant("r", ReadWrite, one("k")), Ok(())),
        (revoke("none", one("k")), Err(RoleNotFound)),
        (revoke("r", span("k", "l")), Err(PermissionNotGranted)),
        (enable_auth(7), Ok(())),
        (enable_auth(7), Ok(())),
        (user_delete("root"), Err(InvalidManagement)),
        (revoke_role("root", "root"), Err(InvalidManagement)),
        (role_delete("root"), Err(InvalidManagement)),
        (user_delete("x"), Err(UserNotFound)),
        (role_delete("x"), Err(RoleNotFound)),
        (revoke_role("x", "r"), Err(UserNotFound)),
        (revoke_role("root", "r"), Err(RoleNotGranted)),
        (user_password("x", "y"), Err(UserNotFound)),
        (AuthCommand::Disable, Ok(())),
        (AuthCommand::Disable, Ok(())),
        (user_delete("root"), Ok(())),
    ];
    for (command, expected) in table {
        let before = store.state().revision();
        assert_eq!(store.auth(command.clone()), expected, "{command:?}");
        if expected.is_err() {
            assert_eq!(store.state().revision(), before, "{command:?}");
        }
    }
}

#[test]
fn every_change_except_enable_increments_auth_revision() {
    let mut store = Store::default();
    assert_eq!(store.state().revision(), AuthRevision(1));
    store.auth(user_add("root", Some("hash"))).unwrap();
    store.auth(grant_role("root", "root")).unwrap();
    store.auth(grant_role("root", "root")).unwrap();
    assert_eq!(store.state().revision(), AuthRevision(3));
    store.auth(enable_auth(7)).unwrap();
    assert_eq!(store.state().revision(), AuthRevision(3));
    store.auth(AuthCommand::Disable).unwrap();
    assert_eq!(store.state().revision(), AuthRevision(4));
    assert_eq!(store.state().token_key(), None);
}

#[test]
fn role_permissions_are_sorted_and_unique_by_range() {
    let mut store = Store::default();
    store.auth(role_add("r")).unwrap();
    let [a, b, c] = ["a", "b", "c"].map(one);
    for keys in [c.clone(), from("b"), span("b", "d"), b, a, c] {
        store.auth(grant("r", Read, keys)).unwrap();
    }
    store.auth(grant("r", Write, one("c"))).unwrap();
    let role = store.state().role("r").unwrap();
    let keys: Vec<_> = role.permissions().iter().map(|p| p.keys.clone()).collect();
    let sorted = [one("a"), one("b"), span("b", "d"), from("b"), one("c")];
    assert_eq!(keys, sorted);
    assert_eq!(role.permissions()[4].access, Write);
}

#[test]
fn deleting_role_revokes_it_from_users() {
    let mut store = auth_store();
    let reader = store.user("reader");
    store.auth(role_delete("reads")).unwrap();
    assert_eq!(store.state().user("reader").unwrap().roles().count(), 0);
    store.assert_read_denied(&reader, &one("a"));
    store.auth(role_add("reads")).unwrap();
    store.assert_read_denied(&reader, &one("a"));
}

#[test]
fn role_change_takes_effect_immediately() {
    let mut store = auth_store();
    let reader = store.user("reader");
    assert_eq!(store.state().check_read(&reader, &span("a", "c")), Ok(()));
    store.auth(revoke("reads", span("b", "c"))).unwrap();
    store.assert_read_denied(&reader, &span("a", "c"));
    assert_eq!(store.state().check_read(&reader, &span("a", "b")), Ok(()));
    store.auth(revoke_role("reader", "reads")).unwrap();
    store.assert_read_denied(&reader, &one("a"));
}

#[test]
fn password_change_invalidates_earlier_authentication() {
    let mut store = auth_store();
    let before = store.user("writer");
    store.auth(grant("reads", Read, one("z"))).unwrap();
    let command = || Command::Put(put("a", "v"));
    assert!(store.run_as(&before, command()).is_ok(), "unrelated change");
    store.auth(user_password("writer", "other")).unwrap();
    assert_eq!(store.run_as(&before, command()), Err(OldRevision.into()));
    let after = store.user("writer");
    assert!(store.run_as(&after, command()).is_ok());
    store.auth(user_delete("writer")).unwrap();
    assert_eq!(store.run_as(&after, command()), DENIED);
    store.auth(user_add("writer", Some("hash"))).unwrap();
    store.auth(grant_role("writer", "writes")).unwrap();
    assert_eq!(store.run_as(&after, command()), Err(OldRevision.into()));
    let root = store.user("root");
    store.auth(AuthCommand::Disable).unwrap();
    store.auth(enable_auth(7)).unwrap();
    assert_eq!(store.run_as(&root, command()), Err(OldRevision.into()));
}

#[test]
fn passwordless_user_ignores_password_change() {
    let mut store = Store::default();
    store.auth(user_add("u", None)).unwrap();
    store.auth(user_password("u", "x")).unwrap();
    assert!(store.state().user("u").unwrap().password().is_none());
}

#[test]
fn permissions_are_not_checked_while_auth_is_disabled() {
    let mut store = auth_store();
    store.auth(AuthCommand::Disable).unwrap();
    for principal in [
        Principal::Anonymous,
        Principal::Node,
        store.user("stranger"),
    ] {
        assert!(
            store
                .run_as(&principal, Command::Put(put("z", "v")))
                .is_ok()
        );
        let change = Command::Auth(role_add("anybody"));
        let _result = store.run_as(&principal, change);
    }
    assert!(store.state().role("anybody").is_some());
}

/// A command and its expected results for `writer` and `reader`.
type Row = (Command, Result<(), AuthRefusal>, Result<(), AuthRefusal>);

#[test]
fn each_command_requires_its_permissions() {
    let denied = Err(PermissionDenied);
    let with_previous = |key| put(key, "v").with(|p| p.prev_kv = true);
    let table: Vec<Row> = vec![
        (Command::Put(put("a", "v")), Ok(()), denied),
        (Command::Put(put("c", "v")), denied, denied),
        (Command::Put(with_previous("a")), denied, denied),
        (Command::Put(with_previous("b")), Ok(()), denied),
        (delete(span("a", "c"), false), Ok(()), denied),
        (delete(span("a", "d"), false), denied, denied),
        (delete(span("a", "c"), true), denied, denied),
        (delete(one("b"), true), Ok(()), denied),
        (delete(KeyRange::all(), false), denied, denied),
        (Command::Txn(Txn::default()), Ok(()), Ok(())),
        (grant_lease(5, 60), Ok(()), Ok(())),
        (Command::RenewLease { lease: 4 }, Ok(()), Ok(())),
        (compact(1), denied, denied),
        (allocate(3, ""), denied, denied),
        (Command::Auth(role_add("more")), denied, denied),
        (Command::Auth(AuthCommand::Disable), denied, denied),
    ];
    for (command, writer, reader) in table {
        let rows = [
            ("root", Ok(())),
            ("writer", writer),
            ("reader", reader),
            ("stranger", denied),
        ];
        for (user, expected) in rows {
            let mut store = auth_store();
            let lease = grant_lease(4, 60);
            store.run_as(&Principal::Node, lease).unwrap();
            let principal = store.user(user);
            let result = store.run_as(&principal, command.clone()).map(|_reply| ());
            let expected = expected.map_err(Refusal::from);
            assert_eq!(result, expected, "{user} {command:?}");
        }
        let result = auth_store().run(command.clone());
        assert_eq!(result, Err(UserEmpty.into()), "{command:?}");
    }
}

/// Returns operations that `writer` must be denied at any nesting depth.
fn forbidden() -> Vec<Operation> {
    vec![
        Operation::Put(put("c", "v")),
        Operation::Put(put("a", "v").with(|p| p.prev_kv = true)),
        Operation::Put(leased_put("a", 9)),
        delete_op(span("a", "d"), false),
        delete_op(one("a"), true),
        Operation::Range(Range::new(one("a"))),
        Operation::Range(Range::new(span("b", "c"))),
    ]
}

/// Returns a store in which lease 9 has a key that only root may write.
fn with_foreign_lease() -> Store {
    let mut store = auth_store();
    let lease = grant_lease(9, 60);
    store.run_as(&Principal::Node, lease).unwrap();
    let foreign = Command::Put(leased_put("x", 9));
    store.run_as(&Principal::Node, foreign).unwrap();
    store
}

fn assert_writer_denied(txn: &Txn) {
    let mut store = with_foreign_lease();
    let before = store.machine.revision();
    let writer = store.user("writer");
    let result = store.run_as(&writer, Command::Txn(txn.clone()));
    assert_eq!(result, DENIED, "{txn:?}");
    assert_eq!(store.machine.revision(), before, "{txn:?}");
}

/// Covers etcd's CVE-2026-33343: permissions were not checked in nested transactions.
#[test]
fn advisory_nested_txn_is_authorized_at_every_level_in_both_branches() {
    for operation in forbidden() {
        let plain = then([operation.clone()]);
        let nested = then([Operation::Txn(plain.clone())]);
        let deep = then([Operation::Txn(nested.clone())]);
        let other = otherwise([Operation::Txn(plain.clone())]);
        for txn in [plain, nested, deep, other] {
            assert_writer_denied(&txn);
        }
    }
}

#[test]
fn comparison_requires_read_permission_at_every_level() {
    let txn = when([version_is(one("a"), 0)]);
    assert_writer_denied(&txn);
    assert_writer_denied(&then([Operation::Txn(txn)]));
}

/// Covers etcd's CVE-2026-44283: `prev_kv` and the lease of a put in a transaction were not
/// authorized.
#[test]
fn advisory_prev_kv_and_lease_of_put_in_txn_are_authorized() {
    for put in [put("a", "v").with(|p| p.prev_kv = true), leased_put("a", 9)] {
        let mut store = with_foreign_lease();
        let writer = store.user("writer");
        let result = store.run_as(&writer, Command::Put(put.clone()));
        assert_eq!(result, DENIED, "{put:?}");
        assert_writer_denied(&then([Operation::Put(put)]));
    }
}

#[test]
fn lease_revoke_requires_write_permission_on_its_keys() {
    let mut store = with_foreign_lease();
    let writer = store.user("writer");
    let revoke = || Command::RevokeLease { lease: 9 };
    assert_eq!(store.run_as(&writer, revoke()), DENIED);
    assert_eq!(
        store.run_as(&writer, Command::RevokeLease { lease: 10 }),
        Err(Refusal::LeaseNotFound)
    );
    let root = store.user("root");
    assert!(store.run_as(&root, revoke()).is_ok());
}

#[test]
fn permissions_are_checked_before_lease_lookup() {
    let mut store = auth_store();
    let writer = store.user("writer");
    let mut put = |key| store.run_as(&writer, Command::Put(leased_put(key, 77)));
    assert_eq!(put("c"), DENIED);
    assert_eq!(put("a"), Err(Refusal::LeaseNotFound));
}

/// A delayed duplicate must not succeed because a permission was granted after the original.
#[test]
fn duplicate_of_denied_request_stays_denied() {
    let mut store = auth_store();
    let mut proposal = with_id(request(1, 1), Command::Put(put("a", "v")));
    proposal.principal = store.user("reader");
    assert_eq!(store.propose(proposal.clone()).result, DENIED);
    store.auth(grant("reads", Write, one("a"))).unwrap();
    assert_eq!(store.propose(proposal).result, DENIED);
    let reader = store.user("reader");
    assert!(store.run_as(&reader, Command::Put(put("a", "v"))).is_ok());
}

#[test]
fn lease_expiry_requires_no_permission() {
    let mut store = auth_store();
    for principal in [Principal::Node, Principal::Anonymous] {
        assert!(store.run_as(&principal, Command::ExpireLeases).is_ok());
    }
}

#[test]
fn auth_state_round_trips_and_affects_state_hash() {
    let mut store = auth_store();
    let reader = store.user("reader");
    store.restart();
    assert_eq!(store.state().check_read(&reader, &span("a", "c")), Ok(()));
    assert_eq!(store.state().token_key(), Some(TokenKey([7; 32])));
    let mut other = store.clone();
    store.auth(grant("reads", Read, one("k"))).unwrap();
    other.auth(grant("reads", Write, one("k"))).unwrap();
    assert_ne!(store.machine.state_hash(), other.machine.state_hash());
}

#[test]
fn users_and_roles_share_one_size_limit() {
    let mut store = Store::default();
    let name = |n: usize| format!("{n:0NAME_BYTES_MAX$}");
    let add = |n| Some((n, store.auth(user_add(&name(n), Some("hash"))).err()?));
    let (added, refusal) = (0..AUTH_BYTES_MAX).find_map(add).unwrap();
    assert_eq!(refusal, AuthRefusal::Full);
    assert!(added > 1000, "{added}");
    assert_eq!(
        store.auth(role_add(&"r".repeat(NAME_BYTES_MAX))),
        Err(AuthRefusal::Full)
    );
    let len = store.machine.encode_state().len();
    assert!(len <= AUTH_BYTES_MAX + 1024, "{len}");
    store.auth(user_delete(&name(0))).unwrap();
    assert!(store.auth(role_add("small")).is_ok());
}

#[test]
fn validation_limits_name_hash_and_key_sizes() {
    let limits = Limits::default();
    let long = "n".repeat(NAME_BYTES_MAX + 1);
    let hash = "h".repeat(PASSWORD_HASH_BYTES_MAX + 1);
    let too_long = |command| {
        let result = validate_command(&Command::Auth(command), &limits);
        assert!(matches!(result, Err(Violation::NameTooLong { .. })));
    };
    too_long(user_add(&long, Some("hash")));
    too_long(role_add(&long));
    too_long(grant_role("u", &long));
    too_long(grant_role(&long, "r"));
    too_long(user_password("u", &hash));
    let key = Bytes::from(vec![b'k'; limits.key_bytes_max + 1]);
    let result = validate::auth(&grant("r", Read, KeyRange::One(key)), &limits);
    assert!(matches!(result, Err(Violation::KeyTooLarge { .. })));
    assert_eq!(
        validate::auth(&user_add("root", Some("hash")), &limits),
        Ok(())
    );
}

/// Covers etcd's CVE-2021-28235: a secret stayed readable after it was no longer needed.
#[test]
fn advisory_debug_output_redacts_secrets() {
    let commands = [user_add("u", Some("$argon2id$secret")), enable_auth(211)];
    let text = format!("{commands:?} {:?}", auth_store().machine);
    for secret in ["secret", "211, 211", "hash\""] {
        assert!(!text.contains(secret), "{text}");
    }
}
