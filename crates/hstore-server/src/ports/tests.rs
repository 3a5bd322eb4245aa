//! Tests for binding and advertising.

use super::*;
use crate::settings::tests::flags;

fn settings(pairs: &[(&str, &str)]) -> Settings {
    flags(pairs).settings().unwrap()
}

fn bind(
    settings: &Settings,
    previous: Option<(SocketAddr, SocketAddr)>,
    local_nodes: &[RunningNode],
) -> Result<Ports, CommandError> {
    super::bind(
        settings,
        &ListenHosts::resolve(settings, None)?,
        previous,
        local_nodes,
    )
}

#[test]
fn default_settings_bind_distinct_port_pairs() {
    let defaults = settings(&[]);
    let one = bind(&defaults, None, &[]).unwrap();
    let two = bind(&defaults, None, &[]).unwrap();
    let ports = [&one.client, &one.peer, &two.client, &two.peer];
    assert_eq!(BTreeSet::from(ports.map(|port| port.bound)).len(), 4);
    assert_eq!(one.client.advertised, one.client.bound.to_string());
    assert_eq!(one.client.bound.port() + 1, one.peer.bound.port());
}

#[test]
#[cfg_attr(
    any(not(target_os = "linux"), hstore_portable),
    ignore = "needs Linux's loopback"
)]
fn previous_ports_are_reused_if_free() {
    // No other test uses this host, so the released ports stay free.
    let zero = settings(&[("listen", "127.9.9.1:0"), ("peer-listen", "127.9.9.1:0")]);
    for unspecified in [&settings(&[("listen", "127.9.9.1")]), &zero] {
        let one = bind(&zero, None, &[]).unwrap();
        let previous = (one.client.bound, one.peer.bound);
        let moved = bind(unspecified, Some(previous), &[]).unwrap();
        assert_ne!(moved.client.bound, previous.0);
        drop(one);
        let reused = bind(unspecified, Some(previous), &[]).unwrap();
        assert_eq!((reused.client.bound, reused.peer.bound), previous);
    }
}

#[test]
#[cfg_attr(
    any(not(target_os = "linux"), hstore_portable),
    ignore = "needs Linux's loopback"
)]
fn ports_of_stopped_node_are_reserved() {
    // No other test uses this host, so the released ports stay free.
    let defaults = settings(&[("listen", "127.9.9.2")]);
    let one = bind(&defaults, None, &[]).unwrap();
    let stopped = RunningNode {
        client_address: one.client.advertised.clone(),
        peer_address: one.peer.advertised.clone(),
        pid: u32::MAX,
        ..RunningNode::default()
    };
    let previous = (one.client.bound, one.peer.bound);
    drop(one);
    let two = bind(&defaults, None, std::slice::from_ref(&stopped)).unwrap();
    assert_ne!(two.client.bound, previous.0);
    let back = bind(&defaults, Some(previous), &[stopped]).unwrap();
    assert_eq!(back.client.bound, previous.0);
}

#[test]
fn port_in_use_error_names_owner() {
    let zero = settings(&[("listen", "127.0.0.1:0")]);
    let one = bind(&zero, None, &[]).unwrap();
    let explicit = settings(&[("listen", &one.client.advertised)]);
    let error = bind(&explicit, None, &[]).unwrap_err();
    assert_eq!(error.code, ErrorCode::PortInUse);
    assert!(error.message().contains("another program"), "{error}");
    let holder = RunningNode {
        name: "n9".to_owned(),
        pid: std::process::id(),
        client_address: one.client.advertised.clone(),
        ..RunningNode::default()
    };
    let error = bind(&explicit, None, &[holder]).unwrap_err();
    assert!(error.message().contains("hstore node n9"), "{error}");
}

#[test]
#[cfg_attr(
    any(not(target_os = "linux"), hstore_portable),
    ignore = "needs Linux's loopback"
)]
fn url_lists_add_listeners_and_the_first_is_advertised() {
    let urls = settings(&[
        (
            "listen-client-urls",
            "http://127.0.0.2:0,http://127.0.0.1:0",
        ),
        ("listen-metrics-urls", "http://127.0.0.1:0"),
        ("advertise-peer", "proxy:7"),
    ]);
    let ports = bind(&urls, None, &[]).unwrap();
    assert!(ports.client.advertised.starts_with("127.0.0.2:"));
    assert_eq!(ports.peer.advertised, "proxy:7");
    let sockets = ports.sockets(&urls).unwrap().into_iter();
    let client = Purpose::Client { is_plain: true };
    let metrics = Purpose::Metrics { is_plain: true };
    let purposes: Vec<Purpose> = sockets.map(|(purpose, _)| purpose).collect();
    assert_eq!(purposes, [client, Purpose::Peer, client, metrics]);
}

#[test]
fn advertised_host_replaces_the_wildcard() {
    let open = settings(&[
        ("listen", "0.0.0.0:0"),
        ("insecure", "true"),
        ("advertise", "node1"),
    ]);
    let ports = bind(&open, None, &[]).unwrap();
    let client = format!("node1:{}", ports.client.bound.port());
    assert_eq!(ports.client.advertised, client);
    let peer = format!("node1:{}", ports.peer.bound.port());
    assert_eq!(ports.peer.advertised, peer);
}

#[test]
fn non_local_address_is_rejected() {
    let foreign = settings(&[("listen", "192.0.2.77:0"), ("insecure", "true")]);
    let error = bind(&foreign, None, &[]).unwrap_err();
    assert_eq!(error.code, ErrorCode::InvalidConfig);
    // The resolver rejects a label of more than 63 bytes without sending a query.
    let unresolvable = format!("{}.invalid:0", "x".repeat(64));
    let unknown = settings(&[("listen", &unresolvable)]);
    assert_eq!(
        bind(&unknown, None, &[]).unwrap_err().code,
        ErrorCode::InvalidConfig
    );
}
