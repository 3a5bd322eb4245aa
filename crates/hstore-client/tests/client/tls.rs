//! TLS connections, and the errors of failed handshakes.

use std::fs;
use std::time::Duration;

use hstore_client::ErrorCode::{AuthFailed, TlsFailed};
use hstore_client::local::{Details, Registry, RunningNode};
use hstore_client::{Address, AdminClient, Client, NODE_NAME, Read, Tls};
use hstore_fake_node::{Ca, FakeNode};
use tokio::time::{sleep, timeout};

use crate::LONG;

const HOST: &str = "127.0.0.1";

fn tls(ca: &Ca, identity: Option<&str>) -> Tls {
    let identity = identity.map(|pem| (pem.as_bytes(), pem.as_bytes()));
    Tls::from_pem(Some(ca.pem().as_bytes()), identity).unwrap()
}

fn node(identity: &str, ca: &Ca) -> FakeNode {
    FakeNode::start(&[]).with_tls(identity, ca)
}

/// Returns a client that would retry any other connection error for an hour.
fn client(hosts: &str, tls: Tls) -> Client {
    let client = Client::with_tls(Address::parse_list(hosts).unwrap(), tls).unwrap();
    client
        .with_timeout(Duration::from_hours(1))
        .wait_for_ready()
}

#[tokio::test]
async fn failed_handshake_names_its_cause_without_retries() {
    let ca = Ca::new("a");
    let other = Ca::new("b");
    let namesake = Ca::new("a");
    let valid = ca.issue(HOST);
    let expired = ca.issue_until(HOST, 2001);
    let foreign = other.issue(HOST);
    let forged = namesake.issue(HOST);
    let misnamed = ca.issue("db");
    for (server, identity, code, expected) in [
        (Some(&foreign), Some(&valid), AuthFailed, "unknown CA"),
        (Some(&forged), Some(&valid), AuthFailed, "unknown CA"),
        (
            Some(&expired),
            Some(&valid),
            AuthFailed,
            "server's certificate has expired",
        ),
        (
            Some(&misnamed),
            Some(&valid),
            AuthFailed,
            "not for 127.0.0.1, but for db",
        ),
        (
            Some(&valid),
            None,
            AuthFailed,
            "requires a client certificate",
        ),
        (
            Some(&valid),
            Some(&expired),
            AuthFailed,
            "client certificate has expired",
        ),
        (
            Some(&valid),
            Some(&foreign),
            AuthFailed,
            "server does not trust",
        ),
        (
            Some(&valid),
            Some(&forged),
            AuthFailed,
            "server does not trust",
        ),
        (None, Some(&valid), TlsFailed, "does not use TLS"),
    ] {
        let node = server.map_or_else(|| FakeNode::start(&[]), |server| node(server, &ca));
        let host = &node.address;
        let tls = tls(&ca, identity.map(String::as_str));
        let client = client(host, tls.clone());
        let error = timeout(LONG, client.put("k", "v"))
            .await
            .unwrap()
            .unwrap_err();
        let message = error.to_string();
        assert_eq!(error.code(), code, "{message}");
        assert!(
            message.contains(expected) && message.starts_with(host),
            "{message}"
        );

        let address = host.parse().unwrap();
        let eager = AdminClient::connect(address, host, Some(&tls), None).await;
        let lazy = AdminClient::lazy(address, host, Some(&tls), LONG).unwrap();
        for error in [eager.unwrap_err(), lazy.status().await.unwrap_err()] {
            assert_eq!(error.code, code, "{error}");
            assert!(
                error.message.contains(expected) && error.hint.is_some(),
                "{error}"
            );
        }
    }
}

#[tokio::test]
async fn plaintext_client_is_told_that_the_server_requires_tls() {
    let ca = Ca::new("a");
    let node = node(&ca.issue(HOST), &ca);
    let error = crate::client(&[&node], LONG)
        .put("k", "v")
        .await
        .unwrap_err();
    assert_eq!(error.code(), TlsFailed, "{error}");
    assert!(error.to_string().contains("https://"), "{error}");
}

#[tokio::test]
async fn https_address_is_never_dialed_in_plaintext() {
    let node = FakeNode::start(&[]);
    let host = format!("https://{}", node.address);
    let by_scheme = async { Client::connect(&[&host])?.put("k", "v").await };
    assert_eq!(by_scheme.await.unwrap_err().code(), TlsFailed);
    let pinned = crate::client(&[&node], LONG).only(host.parse().unwrap());
    pinned.put("k", "v").await.unwrap_err();
    assert_eq!(node.state().sessions, 0);
}

#[tokio::test]
async fn client_skips_a_bad_certificate_and_fails_over_to_a_discovered_member() {
    let ca = Ca::new("a");
    let valid = ca.issue(HOST);
    let expired = node(&ca.issue_until(HOST, 2001), &ca);
    let first = node(&valid, &ca);
    let second = node(&valid, &ca);
    first.state().members = vec![first.address.clone(), second.address.clone()];
    let hosts = format!("{},https://{}", expired.address, first.address);
    let client = client(&hosts, tls(&ca, Some(&valid)));
    let discovery = async {
        while client.addresses().len() < 3 {
            client.put("k", vec![0; 100_000]).await.unwrap();
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(LONG, discovery).await.unwrap();
    assert_eq!(client.addresses().len(), 3);
    drop(first);
    timeout(LONG, client.put("k", "v")).await.unwrap().unwrap();
    assert_eq!(second.state().written.len(), 1);
}

#[tokio::test]
async fn admin_client_verifies_the_host_as_written() {
    let ca = Ca::new("a");
    let node = node(&ca.issue("db"), &ca);
    let tls = tls(&ca, Some(&ca.issue("root")));
    let connect =
        |host| AdminClient::connect(node.address.parse().unwrap(), host, Some(&tls), None);
    connect("db:7").await.unwrap().status().await.unwrap();
    assert_eq!(connect("other").await.unwrap_err().code, AuthFailed);
}

#[tokio::test]
async fn local_credentials_are_found_by_address_and_reread_after_renewal() {
    let ca = Ca::new("a");
    let dir = tempfile::tempdir().unwrap();
    let node = node(&ca.issue(NODE_NAME), &ca);
    let port = node.address.rsplit(':').next().unwrap();
    let registry = Registry::at(dir.path().join("run"));
    let record = RunningNode {
        pid: std::process::id(),
        client_address: format!("db:{port}"),
        data: dir.path().to_owned(),
        ..RunningNode::default()
    };
    registry.publish(&record, Details::default()).unwrap();
    assert!(registry.any_tls().is_empty());

    let write = |name, pem| fs::write(dir.path().join("tls").join(name), pem).unwrap();
    fs::create_dir(dir.path().join("tls")).unwrap();
    write("ca.pem", ca.pem());
    write("admin.pem", ca.issue_until("root", 2001));
    assert_eq!(registry.any_tls().len(), 1);
    assert!(registry.tls_for(&record.client_address).is_some() && registry.tls_for(port).is_some());
    assert!(registry.tls_for(&format!("other:{port}")).is_none());
    assert!(registry.tls_for("localhost:1").is_none());

    let client = client(&node.address, registry.tls_for(&node.address).unwrap());
    let error = client.get("k", Read::default()).await.unwrap_err();
    assert_eq!(error.code(), AuthFailed);
    write("admin.pem", ca.issue("root"));
    client.get("k", Read::default()).await.unwrap();
}
