//! Tests for what cluster version 3 adds, and that earlier versions still replay as they did.

use hstore_core::auth::AuthRefusal::{OldRevision, PermissionDenied};
use hstore_core::auth::{Credential, CredentialsCommand, Identity, Principal, Proof, TokenKey};
use hstore_core::command::{Command, Proposal};
use hstore_core::outcome::{Refusal, Reply};
use hstore_core::range::Range;
use hstore_core::version::ClusterVersion;

use crate::common::*;

const DENIED: Result<Reply, Refusal> = Err(Refusal::Auth(PermissionDenied));

fn store_at(version: u32) -> Store {
    let mut store = Store::default();
    store.machine.raise_cluster_version(ClusterVersion(version));
    store.enable_users();
    store
}

impl Store {
    /// Applies a command that must succeed, and returns its encoding.
    fn credentials(&mut self, command: CredentialsCommand) -> bytes::Bytes {
        let proposal = Proposal::new(Principal::Node, Command::Credentials(Box::new(command)));
        self.apply_at(self.index + 1, &proposal).result.unwrap();
        proposal.encode()
    }

    fn put_with(&mut self, proof: Proof) -> Result<Reply, Refusal> {
        let principal = Principal::User(Identity::new("both".into(), proof));
        self.run_as(&principal, Command::Put(put("k", "v")))
    }
}

#[test]
fn request_id_belongs_to_its_user() {
    for version in [2, 3] {
        let mut store = store_at(version);
        let submit = |store: &mut Store, user: &str, command: Command| {
            let principal = store.user(user);
            store.propose(with_id(request(7, 1), command).with(|it| it.principal = principal))
        };
        let overwrite = || Command::Put(put("k", "v").with(|put| put.prev_kv = true));
        // Another user takes the ID first, with a command that it may run.
        submit(&mut store, "read", grant_lease(1, 60))
            .result
            .unwrap();
        let first = submit(&mut store, "both", overwrite());
        store.restart();
        assert_eq!(submit(&mut store, "both", overwrite()), first);
        assert_eq!(
            store.revision() == 2,
            version == 3,
            "the write is applied once"
        );
        assert_ne!(
            submit(&mut store, "write", overwrite()).result == DENIED,
            version == 2
        );
    }
}

#[test]
fn renewal_needs_write_permission_on_the_keys_of_the_lease() {
    for version in [2, 3] {
        let mut store = store_at(version);
        let owner = store.user("both");
        let reader = store.user("read");
        store.run_as(&owner, grant_lease(1, 60)).unwrap();
        store
            .run_as(&owner, Command::Put(leased_put("k", 1)))
            .unwrap();
        let renew = || Command::RenewLease { lease: 1 };
        store.run_as(&owner, renew()).unwrap();
        assert_eq!(store.run_as(&reader, renew()) == DENIED, version == 3);
    }
}

#[test]
fn only_listed_credentials_are_accepted() {
    let mut store = store_at(3);
    for id in [1, 2] {
        let user = "both".into();
        let credential = Credential::new(id, 0, 100, id);
        store.credentials(CredentialsCommand::Add { user, credential });
    }
    store.restart();
    store.put_with(Proof::CredentialCertificate(1)).unwrap();
    store.put_with(Proof::OtherCertificate).unwrap();
    assert_eq!(store.put_with(Proof::UnlistedCertificate), DENIED);
    store.credentials(CredentialsCommand::Revoke { id: 1 });
    assert_eq!(store.put_with(Proof::CredentialCertificate(1)), DENIED);
    store.put_with(Proof::CredentialCertificate(2)).unwrap();
    store.credentials(CredentialsCommand::RevokeOtherAuthorities { authority: 3 });
    assert_eq!(store.put_with(Proof::CredentialCertificate(2)), DENIED);
}

#[test]
fn certificate_from_before_the_upgrade_works_until_it_is_revoked() {
    let mut store = store_at(2);
    store.machine.raise_cluster_version(ClusterVersion(3));
    store.put_with(Proof::UnlistedCertificate).unwrap();
    store.credentials(CredentialsCommand::RevokeUser {
        user: "both".into(),
    });
    store.restart();
    assert_eq!(store.put_with(Proof::UnlistedCertificate), DENIED);
}

#[test]
fn rotation_refuses_proposals_of_earlier_logins() {
    let mut store = store_at(3);
    let before = store.user("both");
    let key = TokenKey([9; 32]);
    store.credentials(CredentialsCommand::RotateKey { key });
    store.restart();
    assert_eq!(store.machine.auth().token_key(), Some(key));
    let write = || Command::Put(put("k", "v"));
    assert_eq!(
        store.run_as(&before, write()),
        Err(Refusal::Auth(OldRevision))
    );
    store.run_as(&store.user("both"), write()).unwrap();
}

#[test]
fn one_entry_loads_a_bounded_size_of_records() {
    for version in [2, 3] {
        let mut store = Store::default();
        store.machine.raise_cluster_version(ClusterVersion(version));
        store.put("k", &"v".repeat(1 << 20));
        let read = || {
            proposal(Command::Txn(then([
                hstore_core::command::Operation::Range(Range::new(one("k"))),
            ])))
        };
        let served = (0..20)
            .filter(|_| store.apply_at(2, &read()).result.is_ok())
            .count();
        assert_eq!(served, if version == 3 { 8 } else { 20 });
        store.apply_at(3, &read()).result.unwrap();
    }
}

#[test]
fn commands_and_state_match_golden_file() {
    let mut store = store_at(3);
    let mut credential = Credential::new(1, 2, 3, 4);
    credential.password = Some(hstore_core::auth::PasswordDigest::new([5; 32]));
    let mut lines = Vec::new();
    for command in [
        CredentialsCommand::Add {
            user: "read".into(),
            credential: Credential::new(7, 2, 3, 4),
        },
        CredentialsCommand::Revoke { id: 7 },
        CredentialsCommand::Add {
            user: "both".into(),
            credential,
        },
        CredentialsCommand::RevokeUser {
            user: "read".into(),
        },
        CredentialsCommand::RevokeOtherAuthorities { authority: 4 },
        CredentialsCommand::RotateKey {
            key: TokenKey([6; 32]),
        },
    ] {
        lines.push(crate::golden::line("command", &store.credentials(command)));
    }
    let principal = store.user("both");
    store.propose(with_id(request(7, 1), grant_lease(1, 60)).with(|it| it.principal = principal));
    lines.push(crate::golden::line("state", &store.restart()));
    crate::golden::check("credentials.txt", lines);
}

#[test]
fn retry_across_the_upgrade_or_by_a_recreated_user_gets_no_result_and_does_not_run() {
    let mut store = store_at(2);
    let grant = |store: &mut Store, client: u8| {
        let principal = store.user("both");
        let grant = with_id(request(client.into(), 1), grant_lease(client.into(), 60));
        store
            .propose(grant.with(|it| it.principal = principal))
            .result
    };
    grant(&mut store, 1).unwrap();
    store.machine.raise_cluster_version(ClusterVersion(3));
    assert_eq!(grant(&mut store, 1), Err(Refusal::OutcomeForgotten));
    grant(&mut store, 2).unwrap();
    for command in [user_delete("both"), user_add("both", None)] {
        store
            .run_as(&Principal::Node, Command::Auth(command))
            .unwrap();
    }
    assert_eq!(grant(&mut store, 2), Err(Refusal::OutcomeForgotten));
}

#[test]
fn new_password_ends_generated_ones_and_a_restore_ends_certificates() {
    let mut store = store_at(3);
    let user = "both".into();
    let mut credential = Credential::new(1, 0, 100, 1);
    credential.password = Some(hstore_core::auth::PasswordDigest::new([5; 32]));
    store.credentials(CredentialsCommand::Add { user, credential });
    store.put_with(Proof::CredentialPassword(1)).unwrap();
    store
        .run_as(
            &Principal::Node,
            Command::Auth(user_password("both", "new")),
        )
        .unwrap();
    assert_eq!(store.put_with(Proof::CredentialPassword(1)), DENIED);
    store.put_with(Proof::CredentialCertificate(1)).unwrap();
    store.machine = store.machine.into_new_cluster(0, false).unwrap();
    assert_eq!(store.put_with(Proof::CredentialCertificate(1)), DENIED);
}
