//! Real handshakes between configurations, over in-memory connections.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use hstore_core::auth::Auth;
use hstore_core::id::{ClusterId, NodeId};
use hstore_net::tls::{NODE_NAME, Tls};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DnType, IsCa, Issuer,
    KeyIdMethod, KeyPair, RevokedCertParams, date_time_ymd,
};
use tokio::io::{AsyncWriteExt as _, duplex};
use tokio_rustls::TlsConnector;

use super::*;

const CLUSTER: ClusterId = ClusterId(7);
const DAY: Duration = Duration::from_hours(24);
const SECRET: &str = "0123456789abcdef0123456789abcdef";

fn names(id: u64) -> NodeNames {
    NodeNames {
        member: Some((CLUSTER, NodeId(id))),
        hosts: vec!["host.example".to_owned()],
        lifetime: DAY,
    }
}

fn member(trust: &Trust, id: u64) -> Security {
    let security = Security::default();
    update(&security, trust, id);
    security
}

fn update(security: &Security, trust: &Trust, id: u64) {
    let trust = Arc::new(trust.clone());
    security.set_managed(1, trust, &names(id)).unwrap();
}

fn required() -> Trust {
    Trust::new(TlsMode::Required).unwrap()
}

/// Connects a client that verifies `name`. Fails if either end rejects the other.
async fn dial(tls: &Tls, name: &str, server: &Security, port: Port) -> io::Result<Caller> {
    let (near, far) = duplex(1 << 16);
    let connector = TlsConnector::from(Arc::clone(tls.config()));
    let connect = connector.connect(name.to_owned().try_into().unwrap(), near);
    let accept = server.accept(port, far, ([127, 0, 0, 1], 1).into());
    let ((_stream, caller), _near) = tokio::try_join!(accept, connect)?;
    Ok(caller)
}

async fn dial_peer(from: &Security, to: u64, server: &Security) -> io::Result<Caller> {
    let (near, far) = duplex(1 << 16);
    let connect = async {
        let mut stream = from
            .connect_peer(near, "localhost:1", CLUSTER, NodeId(to))
            .await?;
        stream.write_all(b"hello").await.map(|()| stream)
    };
    let accept = server.accept(Port::Peer, far, ([127, 0, 0, 1], 1).into());
    let ((_stream, caller), _near) = tokio::try_join!(accept, connect)?;
    Ok(caller)
}

fn client(trusted: &Trust, issued: Option<&Issued>) -> Tls {
    let identity = issued.map(|own| (own.certificate_pem.as_bytes(), own.key_pem.as_bytes()));
    Tls::from_pem(Some(trusted.ca_pem().as_bytes()), identity).unwrap()
}

fn is_revoked(security: &Security, port: Port, caller: &Caller) -> bool {
    security.revoked(port, caller).now_or_never().is_some()
}

#[tokio::test]
async fn node_certificate_is_bound_to_its_member_in_both_directions() {
    let trust = required();
    let one = member(&trust, 1);
    let two = member(&trust, 2);
    let caller = dial_peer(&one, 2, &two).await.unwrap();
    assert!(caller.may_be(CLUSTER, NodeId(1)));
    assert!(!caller.may_be(CLUSTER, NodeId(3)) && !caller.may_be(ClusterId(8), NodeId(1)));
    assert!(dial_peer(&one, 3, &two).await.is_err(), "wrong server");
    assert!(dial_peer(&member(&required(), 1), 2, &two).await.is_err());
}

#[tokio::test]
async fn access_follows_the_certificate_and_the_port() {
    let trust = required();
    let node = member(&trust, 1);
    // The common name of a node grants nothing without a node's host names.
    let user = trust.issue_client(NODE_NAME, DAY).unwrap();
    let enrolling = Access::Enrolling { has_secret: false };
    for (issued, port, expected) in [
        (Some(&user), Port::Client, Access::User(NODE_NAME.into())),
        (Some(&user), Port::Peer, enrolling.clone()),
        (None, Port::Client, Access::Anonymous),
        (None, Port::Peer, enrolling),
    ] {
        let caller = dial(&client(&trust, issued), "host.example", &node, port).await;
        assert_eq!(caller.unwrap().access, expected);
    }
    let foreign = required().issue_client("root", DAY).unwrap();
    let foreign = client(&trust, Some(&foreign));
    assert!(
        dial(&foreign, NODE_NAME, &node, Port::Client)
            .await
            .is_err()
    );
}

#[tokio::test]
async fn each_mode_talks_to_the_next_and_ends_plaintext() {
    let mut trust = Trust::new(TlsMode::Accept).unwrap();
    assert!(trust.raise_mode(TlsMode::Peers).is_err());
    let ahead = member(&trust, 1);
    let behind = Security::default();
    let plain = dial_peer(&behind, 1, &ahead).await.unwrap();
    for mode in [TlsMode::Prefer, TlsMode::Peers, TlsMode::Required] {
        update(&behind, &trust, 2);
        trust.raise_mode(mode).unwrap();
        update(&ahead, &trust, 1);
        for (from, to, server) in [(&ahead, 2, &behind), (&behind, 1, &ahead)] {
            assert_eq!(
                dial_peer(from, to, server).await.unwrap().access,
                Access::Peer
            );
        }
        assert_eq!(
            is_revoked(&ahead, Port::Peer, &plain),
            mode >= TlsMode::Peers
        );
        let anonymous = is_revoked(&ahead, Port::Client, &Caller::default());
        assert_eq!(anonymous, mode == TlsMode::Required);
    }
    let refused = dial_peer(&Security::default(), 1, &ahead).await.unwrap();
    assert!(refused.access == Access::Plaintext && !refused.may_be(CLUSTER, NodeId(2)));
}

#[tokio::test]
async fn rotation_accepts_the_previous_ca_until_it_finishes() {
    let mut old = required();
    let (token, _) = old.create_token(DAY, Vec::new()).unwrap();
    let mut new = old.clone();
    new.begin_rotation().unwrap();
    let rotated = member(&new, 1);
    let lagging = member(&old, 2);
    dial_peer(&rotated, 2, &lagging).await.unwrap();
    let old_peer = dial_peer(&lagging, 1, &rotated).await.unwrap();
    let new_peer = dial_peer(&member(&new, 3), 1, &rotated).await.unwrap();
    let old_user = client(&old, Some(&old.issue_client("u", DAY).unwrap()));
    for tls in [&old_user, &token.dialer(&Protocol::default()).unwrap()] {
        dial(tls, NODE_NAME, &rotated, Port::Client).await.unwrap();
    }
    assert!(!is_revoked(&rotated, Port::Peer, &old_peer));

    new.finish_rotation();
    update(&rotated, &new, 1);
    assert!(is_revoked(&rotated, Port::Peer, &old_peer));
    assert!(!is_revoked(&rotated, Port::Peer, &new_peer));
    assert!(
        dial(&old_user, NODE_NAME, &rotated, Port::Client)
            .await
            .is_err()
    );
    assert!(new.check_token(&token.secret(), &Auth::default()).is_err());
}

#[tokio::test]
async fn token_connects_only_to_nodes_of_the_pinned_ca() {
    let mut trust = required();
    let (token, _) = trust.create_token(DAY, Vec::new()).unwrap();
    let pinned = token.dialer(&Protocol::default()).unwrap();
    dial(&pinned, NODE_NAME, &member(&trust, 1), Port::Peer)
        .await
        .unwrap();

    // The CA certificate is public, so an impostor can append it to any chain.
    let dir = tempfile::tempdir().unwrap();
    let foreign = required().issue_node("x", vec![NODE_NAME.to_owned()], DAY);
    for issued in [
        foreign.unwrap(),
        trust.issue_client(NODE_NAME, DAY).unwrap(),
    ] {
        let path = dir.path().join("impostor.pem");
        let text = [issued.certificate_pem, trust.ca_pem(), issued.key_pem].concat();
        std::fs::write(&path, text).unwrap();
        let impostor = supplied(PortFiles {
            identity: (path.clone(), path),
            ..PortFiles::default()
        });
        assert!(
            dial(&pinned, NODE_NAME, &impostor, Port::Peer)
                .await
                .is_err()
        );
    }
}

#[test]
fn tokens_round_trip_expire_and_can_be_revoked() {
    let mut trust = required();
    let (token, info) = trust.create_token(DAY, vec!["a:1".to_owned()]).unwrap();
    let text = token.encode();
    let parsed: JoinToken = format!("\u{feff} {text}\r\n").parse().unwrap();
    assert_eq!(parsed, token);
    for length in 0..text.len() {
        assert!(text[..length].parse::<JoinToken>().is_err(), "{length}");
    }
    trust
        .check_token(&token.secret(), &Auth::default())
        .unwrap();
    let json = String::from_utf8(trust.encode().into()).unwrap();
    let expired = json.replace(&info.expires_s.to_string(), "1");
    let expired = Trust::decode(expired.as_bytes())
        .unwrap()
        .check_token(&token.secret(), &Auth::default());
    assert!(matches!(expired, Err(TrustError::TokenExpired)));
    let newer = Trust::decode(json.replace("\"format\":1", "\"format\":2").as_bytes());
    assert!(matches!(newer, Err(TrustError::TooNew(2))));
    trust.revoke_token(&info.id).unwrap();
    assert!(matches!(
        trust.check_token(&token.secret(), &Auth::default()),
        Err(TrustError::TokenUnknown)
    ));
    assert!(matches!(
        trust.check_token(b"", &Auth::default()),
        Err(TrustError::TokenMissing)
    ));
}

#[tokio::test]
async fn only_holders_of_the_secret_can_enroll_with_it() {
    assert!(SharedSecret::new(&SECRET[1..], &Protocol::default()).is_err());
    let secret = |text: &str| SharedSecret::new(text, &Protocol::default()).unwrap();
    let node = Security::new(Protocol::default(), Some(secret(SECRET)));
    let name = crate::secret::SERVER_NAME;
    let same = secret(&format!("{SECRET}\n")).dialer();
    let caller = dial(&same, name, &node, Port::Peer).await.unwrap();
    assert_eq!(caller.access, Access::Enrolling { has_secret: true });
    let other = secret(&format!("{SECRET}x")).dialer();
    assert!(dial(&other, name, &node, Port::Peer).await.is_err());

    // A client that accepts the server, but has no certificate from the secret.
    let mut anonymous = (**same.config()).clone();
    let none = client(&required(), None);
    anonymous.client_auth_cert_resolver = Arc::clone(&none.config().client_auth_cert_resolver);
    let anonymous = Tls::from_config(Arc::new(anonymous));
    assert!(dial(&anonymous, name, &node, Port::Peer).await.is_err());
}

fn supplied(peer: PortFiles) -> Security {
    let security = Security::default();
    security.set_supplied(&peer_only(peer)).unwrap();
    security
}

fn peer_only(peer: PortFiles) -> Supplied {
    Supplied {
        peer: Some(peer),
        ..Supplied::default()
    }
}

/// Writes `ca.pem`, `crl.pem` and a certificate with its key for each `(name, address)`. The list
/// revokes the last one.
fn write_files(dir: &Path, peers: &[(&str, &str)]) {
    let key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    std::fs::write(dir.join("ca.pem"), params.self_signed(&key).unwrap().pem()).unwrap();
    let issuer = Issuer::new(params, key);
    for (serial, (name, address)) in (1_u64..).zip(peers) {
        let mut params = CertificateParams::new([(*address).to_owned()]).unwrap();
        params.distinguished_name.push(DnType::CommonName, *name);
        params.serial_number = Some(serial.into());
        let key = KeyPair::generate().unwrap();
        let text = params.signed_by(&key, &issuer).unwrap().pem() + &key.serialize_pem();
        std::fs::write(dir.join(name), text).unwrap();
    }
    let list = CertificateRevocationListParams {
        this_update: date_time_ymd(2020, 1, 1),
        next_update: date_time_ymd(2999, 1, 1),
        crl_number: 1.into(),
        issuing_distribution_point: None,
        revoked_certs: vec![RevokedCertParams {
            serial_number: (peers.len() as u64).into(),
            revocation_time: date_time_ymd(2020, 1, 1),
            reason_code: None,
            invalidity_date: None,
        }],
        key_identifier_method: KeyIdMethod::Sha256,
    };
    let list = list.signed_by(&issuer).unwrap().pem().unwrap();
    std::fs::write(dir.join("crl.pem"), list).unwrap();
}

#[tokio::test]
async fn supplied_peer_certificates_are_checked_by_name_address_and_revocation() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    write_files(
        dir,
        &[("a", "localhost"), ("far", "127.0.0.9"), ("b", "127.0.0.1")],
    );
    let files = |name: &str| PortFiles {
        identity: (dir.join(name), dir.join(name)),
        trusted_ca: Some(dir.join("ca.pem")),
        ..PortFiles::default()
    };
    let far = supplied(files("far"));
    let b = supplied(files("b"));
    let with = |change: fn(&mut PortFiles)| {
        let mut files = files("a");
        change(&mut files);
        supplied(files)
    };
    for strict in [
        with(|files| files.checks_address = true),
        with(|files| files.allowed_common_names = vec!["b".to_owned()]),
        with(|files| files.allowed_hosts = vec!["127.0.0.1".to_owned()]),
    ] {
        dial_peer(&b, 1, &strict).await.unwrap();
        assert!(dial_peer(&far, 1, &strict).await.is_err());
    }
    let server = supplied(files("a"));
    dial_peer(&far, 1, &server).await.unwrap();
    let caller = dial_peer(&b, 1, &server).await.unwrap();

    let mut mismatched = files("a");
    mismatched.identity.1 = dir.join("b");
    let error = server.set_supplied(&peer_only(mismatched)).unwrap_err();
    assert!(error.to_string().contains("is not the key of"), "{error}");
    assert!(!is_revoked(&server, Port::Peer, &caller));
    let mut revoking = files("a");
    revoking.crl = Some(dir.join("crl.pem"));
    server.set_supplied(&peer_only(revoking)).unwrap();
    assert!(is_revoked(&server, Port::Peer, &caller));
    assert!(dial_peer(&b, 1, &server).await.is_err());
}

#[tokio::test]
async fn revocation_lists_fail_closed() {
    let own = tempfile::tempdir().unwrap();
    let foreign = tempfile::tempdir().unwrap();
    let dir = own.path();
    for dir in [dir, foreign.path()] {
        write_files(dir, &[("a", "localhost"), ("b", "localhost")]);
    }
    let files = |name: &str| PortFiles {
        identity: (dir.join(name), dir.join(name)),
        trusted_ca: Some(dir.join("ca.pem")),
        ..PortFiles::default()
    };
    let a = supplied(files("a"));
    let b = supplied(files("b"));
    let list = foreign.path().join("crl.pem");
    // As in etcd, the serial numbers of any issuer's list count.
    let listing = PortFiles {
        crl: Some(list.clone()),
        ..files("a")
    };
    let server = supplied(listing.clone());
    let caller = dial_peer(&a, 1, &server).await.unwrap();
    assert!(dial_peer(&b, 1, &server).await.is_err());

    let valid = std::fs::read(&list).unwrap();
    std::fs::write(&list, "not a list").unwrap();
    server.reload_supplied(&peer_only(listing.clone())).unwrap();
    assert_eq!(server.revocation_errors().len(), 1);
    assert!(dial_peer(&server, 1, &a).await.is_err(), "outgoing");
    assert!(dial_peer(&a, 1, &server).await.is_err());
    assert!(
        !is_revoked(&server, Port::Peer, &caller),
        "an open connection keeps the quorum"
    );
    std::fs::write(&list, valid).unwrap();
    server.reload_supplied(&peer_only(listing)).unwrap();
    assert!(server.revocation_errors().is_empty() && dial_peer(&a, 1, &server).await.is_ok());
}

#[tokio::test]
async fn peer_names_are_checked_in_both_directions_and_wildcards_match_no_address() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    write_files(
        dir,
        &[
            ("a", "localhost"),
            ("b", "localhost"),
            ("wild", "*.invalid"),
        ],
    );
    let files = |name: &str| PortFiles {
        identity: (dir.join(name), dir.join(name)),
        trusted_ca: Some(dir.join("ca.pem")),
        ..PortFiles::default()
    };
    let allowed_common_names = vec!["a".to_owned()];
    let strict = supplied(PortFiles {
        allowed_common_names,
        ..files("a")
    });
    dial_peer(&strict, 1, &supplied(files("a"))).await.unwrap();
    assert!(dial_peer(&strict, 1, &supplied(files("b"))).await.is_err());
    let checking = supplied(PortFiles {
        checks_address: true,
        ..files("a")
    });
    assert!(
        dial_peer(&supplied(files("wild")), 1, &checking)
            .await
            .is_err()
    );
}

#[test]
fn last_common_name_identifies_a_certificate() {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, "root");
    // The same attribute again, which the builder would otherwise replace.
    params
        .distinguished_name
        .push(DnType::CustomDnType(vec![2, 5, 4, 3]), "alice");
    let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
    let fields = certificate::Fields::parse(certificate.der()).unwrap();
    assert_eq!(fields.common_name.as_deref(), Some("alice"));
}

#[test]
fn token_is_attributed_to_its_cluster_after_a_rotation() {
    let mut trust = required();
    let lifetime = std::time::Duration::from_secs(1);
    let (token, _info) = trust.create_token(lifetime, Vec::new()).unwrap();
    let token = token.encode().parse().unwrap();
    trust.begin_rotation().unwrap();
    trust.finish_rotation();
    assert!(Trust::decode(&trust.encode()).unwrap().issued(&token));
    assert!(!required().issued(&token));
}
