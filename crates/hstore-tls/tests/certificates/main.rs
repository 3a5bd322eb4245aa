//! Handshakes with supplied certificates of every kind, over in-memory connections.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod pki;

use std::error::Error;
use std::path::Path;
use std::sync::Arc;
use std::{fs, io};

use hstore_net::pem;
use hstore_net::tls::{Tls, describe_tls_error};
use hstore_net::x509::{Verifier, certified_key, has_name};
use hstore_tls::{Access, Port, PortFiles, Protocol, Security, Supplied};
use tokio::io::{AsyncReadExt as _, duplex};
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::sign::SingleCertAndKey;

use crate::pki::{Chain, Pki};

const HOST: &str = "e0.etcd";

type Outcome<T> = Result<T, Box<dyn Error>>;

fn files(own: &Chain, trusted: &Chain) -> PortFiles {
    PortFiles {
        identity: (own.certificates.clone(), own.key.clone()),
        trusted_ca: Some(trusted.root.clone()),
        names_user: true,
        ..PortFiles::default()
    }
}

/// To cover both versions, a client port uses TLS 1.2 and a peer port TLS 1.3.
fn node(port: Port, files: PortFiles) -> Outcome<Security> {
    let mut protocol = Protocol::default();
    let mut supplied = Supplied::default();
    if port == Port::Peer {
        supplied.peer = Some(files);
    } else {
        supplied.client = Some(files);
        protocol.without_tls13 = true;
    }
    let security = Security::new(protocol, None);
    security.set_supplied(&supplied)?;
    Ok(security)
}

/// Returns the configuration of another node for a peer port, and otherwise that of a tool.
fn dialer(port: Port, own: &Chain, trusted: &Chain) -> Outcome<Tls> {
    Ok(match port {
        Port::Peer => node(port, files(own, trusted))?.dialer(port).unwrap(),
        _ => Tls::from_files(Some(&trusted.root), Some((&own.certificates, &own.key)))?,
    })
}

/// Fails with the error of the end that refused the other.
async fn handshake(tls: &Tls, server: &Security, port: Port) -> Outcome<Access> {
    let (near, far) = duplex(1 << 16);
    let connector = TlsConnector::from(Arc::clone(tls.config()));
    let connect = async {
        connector
            .connect(HOST.try_into().unwrap(), near)
            .await?
            .read_u8()
            .await
    };
    let accept = async {
        io::Result::Ok(
            server
                .accept(port, far, ([127, 0, 0, 1], 1).into())
                .await?
                .1,
        )
    };
    let error = match tokio::join!(accept, connect) {
        (Ok(caller), _) => return Ok(caller.access),
        (Err(alert), Err(error)) if alert.to_string().contains("alert") => error,
        (Err(error), _) => error,
    };
    Err(describe_tls_error(&error)
        .unwrap_or(error.to_string())
        .into())
}

async fn connect(port: Port, client: &Chain, server: &Chain) -> Outcome<Access> {
    let tls = dialer(port, client, server)?;
    handshake(&tls, &node(port, files(server, client))?, port).await
}

fn certificates(path: &Path) -> Vec<CertificateDer<'static>> {
    pem::certificates(&fs::read(path).unwrap()).unwrap()
}

#[tokio::test]
async fn chains_get_the_listed_verdicts_on_both_ports_and_in_both_directions() {
    let pki = Pki::new();
    let plain = pki.chain("ca > leaf");
    let mut verdicts = ("", "");
    let mut failures = Vec::new();
    let lines = include_str!("chains.txt").lines();
    for line in lines.filter(|line| !line.is_empty() && !line.starts_with('#')) {
        if line.starts_with('[') {
            let heading = line.trim_matches(['[', ']']);
            verdicts = heading.split_once(" | ").unwrap_or((heading, heading));
            continue;
        }
        let chain = pki.chain(line.trim_start_matches("! "));
        for (client, server, verdict) in
            [(&chain, &plain, verdicts.0), (&plain, &chain, verdicts.1)]
        {
            for port in [Port::Client, Port::Peer] {
                match connect(port, client, server).await {
                    Ok(_) if verdict == "ok" => {}
                    Err(error) if verdict != "ok" && error.to_string().contains(verdict) => {}
                    outcome => failures.push(format!("{line}: {port:?}: {outcome:?}")),
                }
            }
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[tokio::test]
async fn certificate_is_useless_with_another_key() {
    let pki = Pki::new();
    let server = pki.chain("ca > leaf");
    for kind in ["ca > leaf v1", "ca > leaf no-public", "ca > leaf P-521"] {
        let own = pki.chain(kind);
        let other = pki.chain(&format!("{kind} /CN=other"));
        let key = pem::private_key(&fs::read(&own.key).unwrap()).unwrap();
        let mismatch = certified_key(certificates(&other.certificates), &key);
        assert!(
            matches!(mismatch, Err(pem::TlsError::KeyMismatch)),
            "{kind}"
        );

        let mut forged = certified_key(certificates(&own.certificates), &key).unwrap();
        forged.cert = certificates(&other.certificates);
        let mut config = (**dialer(Port::Client, &server, &server).unwrap().config()).clone();
        config.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(forged));
        let tls = Tls::from_config(Arc::new(config));
        for port in [Port::Client, Port::Peer] {
            let node = node(port, files(&server, &server)).unwrap();
            assert!(
                handshake(&tls, &node, port).await.is_err(),
                "{kind}, {port:?}"
            );
        }
    }
}

#[test]
fn unsupported_key_is_reported_with_its_file_and_a_remedy() {
    let pki = Pki::new();
    let mut own = pki.chain("leaf ed25519");
    own.key = pki.chain("leaf secp256k1").key;
    for port in [Port::Client, Port::Peer] {
        let error = dialer(port, &own, &own).unwrap_err().to_string();
        let expected = ".key: the private key is malformed or unsupported. Use P-256";
        assert!(error.contains(expected), "{error}");
    }
}

#[tokio::test]
async fn version_1_list_revokes_a_version_1_certificate() {
    let pki = Pki::new();
    let [ca, server, alice, revoked] =
        ["ca", "ca > leaf", "ca > leaf v1 /CN=alice", "ca > leaf v1"].map(|text| pki.chain(text));
    fs::write(pki.path("index", "txt"), "").unwrap();
    fs::write(pki.path("ca", "cnf"), "[ca]\ndatabase=index.txt").unwrap();
    let command = format!(
        "ca -config ca.cnf -name ca -md sha256 -cert {0}.crt -keyfile {0}.key",
        ca.name
    );
    pki.openssl(&format!("{command} -revoke {}.crt", revoked.name));
    pki.openssl(&format!("{command} -gencrl -crldays 1 -out list.pem"));
    let port = Port::Client;
    let mut files = files(&server, &ca);
    files.crl = Some(pki.path("list", "pem"));
    let node = node(port, files).unwrap();
    let access = async |own| handshake(&dialer(port, own, &ca)?, &node, port).await;
    assert_eq!(access(&alice).await.unwrap(), Access::User("alice".into()));
    let error = access(&revoked).await.unwrap_err().to_string();
    assert_eq!(error, "the remote end's certificate is revoked. Replace it");
}

#[test]
fn each_certificate_of_a_bundle_is_judged_on_its_own() {
    let pki = Pki::new();
    let read = |text: &str| certificates(&pki.chain(text).certificates).remove(0);
    let bundle = ["ca /CN=a expired", "ca secp256k1", "ca /CN=a"].map(read);
    let (verifier, skipped) = Verifier::new(&bundle).unwrap();
    assert!(matches!(skipped[..], [(1, _)]));
    for (text, is_valid) in [
        ("ca /CN=a > leaf", true),
        ("ca /CN=a > leaf v1", true),
        ("ca /CN=a expired > leaf", false),
        ("ca /CN=a -sha256", false),
    ] {
        let verified =
            verifier.verify_client(&read(text), &[], hstore_net::clock::certificate_time());
        assert_eq!(verified.is_ok(), is_valid, "{text}");
    }
}

#[test]
fn search_for_issuers_is_bounded() {
    let pki = Pki::new();
    let long = format!("{}leaf v1", "ca > ".repeat(17));
    let ambiguous = format!("ca /CN=b > {}leaf v1", "ca /CN=a > ".repeat(5));
    let (verifier, _) = Verifier::new(&certificates(&pki.chain("ca").root)).unwrap();
    for text in [long, ambiguous] {
        let chain = certificates(&pki.chain(&text).certificates);
        let defect = verifier
            .find_defect(&chain, hstore_net::clock::certificate_time())
            .expect(&text);
        assert!(defect.to_string().contains("too many possible issuers"));
    }
}

#[test]
fn wildcard_covers_one_label_and_no_address() {
    let names = ["*.etcd", "*.0.0.1", "::ffff:10.0.0.1", "10.0.0.2"].map(str::to_owned);
    let certificate = rcgen::generate_simple_self_signed(names).unwrap().cert;
    for host in ["e0.etcd", "E0.etcd.", "10.0.0.2"] {
        assert!(has_name(certificate.der(), host), "{host}");
    }
    for host in ["etcd", ".etcd", "a.e0.etcd", "e0.etcd.a", "10.0.0.1"] {
        assert!(!has_name(certificate.der(), host), "{host}");
    }
}
