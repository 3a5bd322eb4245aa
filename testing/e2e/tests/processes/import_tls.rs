//! Imports from etcd over TLS and mutual TLS. Each misconfiguration fails immediately with a
//! specific message.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

use hstore_harness::world::{
    ETCD, ETCDCTL, Etcd, World, closed_address, probe, require, until, wait_for,
};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    date_time_ymd,
};
use serde_json::Value;

use crate::import::import_once;

/// A certificate authority.
pub(crate) struct Authority {
    issuer: Issuer<'static, KeyPair>,
}

/// Writes `NAME.pem` and `NAME.key`.
fn save(world: &World, name: &str, cert: &rcgen::Certificate, key: &KeyPair) {
    world.file(&format!("{name}.pem"), cert.pem().as_bytes());
    world.file(&format!("{name}.key"), key.serialize_pem().as_bytes());
}

fn serial_number(common_name: &str) -> rcgen::SerialNumber {
    let hasher = BuildHasherDefault::<DefaultHasher>::default();
    hasher.hash_one(common_name).into()
}

impl Authority {
    pub(crate) fn new(world: &World, name: &str) -> Authority {
        let mut params = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params
            .distinguished_name
            .push(DnType::CommonName, format!("authority {name}"));
        let key = KeyPair::generate().unwrap();
        let cert = params.self_signed(&key).unwrap();
        save(world, name, &cert, &key);
        Authority {
            issuer: Issuer::new(params, key),
        }
    }

    /// Returns a list that revokes the certificates with these common names.
    pub(crate) fn revocation_list(&self, common_names: &[&str]) -> String {
        let revoked = common_names.iter().map(|name| rcgen::RevokedCertParams {
            serial_number: serial_number(name),
            revocation_time: date_time_ymd(2020, 1, 1),
            reason_code: None,
            invalidity_date: None,
        });
        let list = rcgen::CertificateRevocationListParams {
            this_update: date_time_ymd(2020, 1, 1),
            next_update: date_time_ymd(2999, 1, 1),
            crl_number: 1.into(),
            issuing_distribution_point: None,
            revoked_certs: revoked.collect(),
            key_identifier_method: rcgen::KeyIdMethod::Sha256,
        };
        list.signed_by(&self.issuer).unwrap().pem().unwrap()
    }

    /// Issues a certificate that is valid for a server with `names` or a client with `common_name`.
    pub(crate) fn sign(&self, world: &World, common_name: &str, names: &[&str], expired: bool) {
        let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
        let mut params = CertificateParams::new(names).unwrap();
        params
            .distinguished_name
            .push(DnType::CommonName, common_name);
        params.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        params.serial_number = Some(serial_number(common_name));
        if expired {
            params.not_before = date_time_ymd(2020, 1, 1);
            params.not_after = date_time_ymd(2021, 1, 1);
        }
        let key = KeyPair::generate().unwrap();
        let cert = params.signed_by(&key, &self.issuer).unwrap();
        save(world, common_name, &cert, &key);
    }
}

/// Returns all keys with their revisions and versions.
fn keys(world: &World, endpoint: &str, tls: &str) -> Value {
    let mut command = world.etcdctl_command(endpoint, tls);
    command.args(["get", "", "--prefix", "-w", "json"]);
    world.run(&mut command).json()["kvs"].take()
}

fn await_ready(world: &World, endpoint: &str, tls: &str) {
    wait_for("etcd serves", || {
        let output = world.etcdctl(endpoint, format!("{tls} put here x"));
        output.code == 0
    });
}

#[test]
fn import_over_tls_verifies_the_server_certificate() {
    require!(probe(ETCD).and(probe(ETCDCTL)));
    let world = World::new();
    let ca = Authority::new(&world, "ours");
    Authority::new(&world, "other");
    ca.sign(&world, "server", &["localhost"], false);
    let flags = "--cert-file server.pem --key-file server.key";
    let etcd = Etcd::spawn(&world, "source", "https", flags);
    let (_host, port) = etcd.address.split_once(':').unwrap();
    let by_name = format!("localhost:{port}");
    let dns_url = format!("https://{by_name}");
    let ip_url = format!("https://{}", etcd.address);
    let trust = "--cacert ours.pem";
    await_ready(&world, &dns_url, trust);
    for n in 0..20 {
        world
            .etcdctl(&dns_url, format!("{trust} put k{} v", n % 7))
            .ok();
    }
    let data = world.data("n1");
    let import = |endpoint: &str, tls: &str| import_once(&world, endpoint, tls);
    import(&dns_url, "--cacert other.pem")
        .failed(1, "tls_failed")
        .stderr_has("not signed by a CA in")
        .stderr_has("--cacert FILE");
    import(&dns_url, "")
        .failed(1, "tls_failed")
        .stderr_has("a CA trusted by this machine");
    import(&ip_url, trust)
        .failed(1, "tls_failed")
        .stderr_has("its certificate is not for 127.0.0.1, but for localhost");
    import(&format!("http://{by_name}"), "")
        .failed(1, "tls_failed")
        .stderr_has("requires TLS")
        .stderr_has(&dns_url);
    import(&dns_url, "--cacert server.key")
        .failed(1, "file_unusable")
        .stderr_has("no certificate found");
    import(&format!("http://{by_name}"), trust)
        .failed(2, "invalid_argument")
        .stderr_has("https://");
    let plain = Etcd::start(&world, "plain");
    import(&format!("https://{}", plain.address), trust)
        .failed(1, "tls_failed")
        .stderr_has("does not use TLS")
        .stderr_has(&format!("http://{}", plain.address));
    assert!(!data.exists(), "a failed import leaves no files");

    // An unreachable member is tolerated. Without a URL scheme, `--cacert` implies TLS.
    let closed_url = closed_address().replace("127.0.0.1", "https://localhost");
    import(&format!("{closed_url},{by_name}"), trust).ok();
    let node = world.start("n1", "");
    let source = keys(&world, &dns_url, trust);
    let imported = keys(&world, &node.address(), "");
    assert_eq!(imported, source);
    assert_eq!(imported.as_array().unwrap().len(), 8);
}

#[test]
fn import_authenticates_with_a_client_certificate() {
    require!(probe(ETCD).and(probe(ETCDCTL)));
    let world = World::new();
    let ca = Authority::new(&world, "ours");
    let other_ca = Authority::new(&world, "other");
    ca.sign(&world, "server", &["127.0.0.1"], false);
    ca.sign(&world, "root", &[], false);
    ca.sign(&world, "expired", &[], true);
    other_ca.sign(&world, "untrusted", &[], false);
    let flags = "--cert-file server.pem --key-file server.key --trusted-ca-file ours.pem \
                 --client-cert-auth";
    let etcd = Etcd::spawn(&world, "source", "https", flags);
    let endpoint = format!("https://{}", etcd.address);
    let tls_flags = |name: &str| format!("--cacert ours.pem --cert {name}.pem --key {name}.key");
    let as_root = tls_flags("root");
    await_ready(&world, &endpoint, &as_root);
    for line in [
        "put a 1",
        "put a 2",
        "user add root --no-password",
        "user grant-role root root",
        "auth enable",
    ] {
        world.etcdctl(&endpoint, format!("{as_root} {line}")).ok();
    }
    let data = world.data("n1");
    let import = |tls: &str| import_once(&world, &endpoint, tls);
    import("--cacert ours.pem")
        .failed(1, "tls_failed")
        .stderr_has("requires a client certificate")
        .stderr_has("--cert FILE --key FILE");
    for wrong in ["untrusted", "expired"] {
        import(&tls_flags(wrong))
            .failed(1, "tls_failed")
            .stderr_has("does not accept the client certificate");
    }
    let mismatched = "--cacert ours.pem --cert root.pem --key expired.key";
    import(mismatched)
        .failed(1, "file_unusable")
        .stderr_has("certificate and key do not match");
    import(&as_root).failed(2, "--disable-auth");
    assert!(!data.exists(), "a failed import leaves no files");

    import(&format!("{as_root} --disable-auth")).ok();
    let node = world.start("n1", "");
    let source = keys(&world, &endpoint, &as_root);
    let imported = keys(&world, &node.address(), "");
    assert_eq!(imported, source);
}

#[test]
fn server_certificate_may_be_the_ca_but_not_expired() {
    require!(probe(ETCD).and(probe(ETCDCTL)));
    let world = World::new();
    let ca = Authority::new(&world, "ours");
    ca.sign(&world, "server", &["127.0.0.1"], true);
    let import = |name: &str| {
        let tls = format!("--cert-file {name}.pem --key-file {name}.key");
        let etcd = Etcd::spawn(&world, name, "https", &tls);
        let endpoint = format!("https://{}", etcd.address);
        until("etcd serves", || {
            std::net::TcpStream::connect(&etcd.address).ok()?;
            Some(import_once(&world, &endpoint, "--cacert ours.pem"))
        })
    };
    import("server")
        .failed(1, "tls_failed")
        .stderr_has("has expired");
    import("ours").ok();
}
