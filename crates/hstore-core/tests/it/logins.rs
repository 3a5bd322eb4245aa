//! Tests of sign-outs.

use hstore_core::auth::{Login, Principal};
use hstore_core::command::{Command, Proposal};
use hstore_core::version::ClusterVersion;

use crate::common::*;

fn end(login: u64) -> Command {
    Command::EndLogin {
        user: "both".into(),
        login,
    }
}

#[test]
fn sign_out_has_a_stable_encoding() {
    assert_eq!(end(1).since(), ClusterVersion(7));
    assert_eq!(
        Proposal::new(Principal::Anonymous, end(1)).encode()[..],
        *b"\x01\x12\x82\x05\x0f\x0a\x04both\x11\x01\0\0\0\0\0\0\0"
    );
}

#[test]
fn ended_login_stays_ended_after_it_is_forgotten() {
    let mut store = Store::default();
    store.machine.raise_cluster_version(ClusterVersion(7));
    store.enable_users();
    let has_ended = |store: &Store, id, checked| {
        let auth = store.machine.auth();
        auth.user("both").unwrap().has_ended(Login { id, checked })
    };
    let other = store.user("read");
    store.run_as(&other, end(1)).unwrap_err();
    for id in 1..=40 {
        store.run_as(&Principal::Node, end(id)).unwrap();
        store.restart();
        assert!(has_ended(&store, 1, 0) && has_ended(&store, id, id - 1));
        assert!(
            !has_ended(&store, 99, id - 1),
            "a renewed login is unaffected"
        );
        assert_eq!(has_ended(&store, 99, 0), id > 32);
    }
}
