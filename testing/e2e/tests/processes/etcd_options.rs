//! The listeners, certificates, tokens, limits, logs and metrics that etcd's flags select.

use std::fs;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use hstore_harness::world::{
    ETCD, ETCDCTL, Etcd, Kv, Process, Signal, TIMEOUT, World, assert_contains, http, http_with,
    parse_json, probe, require, until, wait_for,
};
use serde_json::{Value, json};

use crate::etcd_mode::{as_user, certificates, client, etcd, launch_member_with};

const READY: &str = "ready to serve client requests";
const OPENSSL: &str = "openssl version";
const KEY: &str = r#"{"key":"aw=="}"#;

/// Starts node a alone. `flags` override its URLs.
fn start(world: &World, flags: &str) -> (Process, String) {
    let mut command = etcd(world, "a", "http", "");
    let mut node = world.spawn("a", command.args(flags.split_whitespace()));
    node.await_output(READY);
    (node, client(world, "a"))
}

fn post(address: &str, path: &str, token: &str, body: &str) -> (u16, Value) {
    let header = format!("authorization: {token}");
    let headers = Vec::from_iter((!token.is_empty()).then_some(&*header));
    let (status, body) = http_with(address, &format!("POST /v3/{path}"), &headers, body);
    (status, parse_json(&body))
}

/// Creates root and the user u, who has no permissions.
fn enable_auth(address: &str) {
    for (path, body) in [
        ("auth/user/add", r#"{"name":"root","password":"p"}"#),
        ("auth/user/add", r#"{"name":"u","password":"p"}"#),
        ("auth/role/add", r#"{"name":"root"}"#),
        ("auth/user/grant", r#"{"user":"root","role":"root"}"#),
        ("auth/enable", "{}"),
    ] {
        assert_eq!(post(address, path, "", body).0, 200, "{path}");
    }
}

fn log_in(address: &str, name: &str) -> Option<String> {
    let body = json!({"name": name, "password": "p"}).to_string();
    let (_, response) = post(address, "auth/authenticate", "", &body);
    response["token"].as_str().map(str::to_owned)
}

/// Requests a watch of `KEY`.
fn watch(address: &str, token: &str) -> BufReader<TcpStream> {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    let body = format!(r#"{{"create_request":{KEY}}}"#);
    let head = format!("authorization: {token}\r\ncontent-length: {}", body.len());
    write!(stream, "POST /v3/watch HTTP/1.0\r\n{head}\r\n\r\n{body}").unwrap();
    BufReader::new(stream)
}

fn next_message(stream: &mut BufReader<TcpStream>) -> String {
    let mut lines = stream.lines().map(Result::unwrap);
    lines.find(|line| line.starts_with('{')).unwrap()
}

/// Returns the sum of a metric's series.
fn metric(address: &str, name: &str) -> u64 {
    let (_, text) = http(address, "GET /metrics", "");
    let lines = text.lines().filter(|line| line.starts_with(name));
    let values = lines.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap());
    values.reduce(|a, b| a + b).expect(name)
}

fn openssl(world: &World, line: &str) {
    world.run(&mut world.command("openssl", line)).ok();
}

#[track_caller]
fn assert_json_log(log: &str) {
    for line in log.lines().map(parse_json) {
        let keys = ["level", "ts", "caller", "msg"];
        assert!(keys.iter().all(|key| line[key].is_string()), "{line}");
    }
}

#[test]
fn automatic_certificates_are_created_or_taken_from_etcd_and_the_log_is_json() {
    require!(probe(ETCD));
    let world = World::new();
    let auto = "--auto-tls --peer-auto-tls";
    let old = Etcd::spawn(&world, "old", "https", auto);
    wait_for("etcd has its files", || {
        world.data("old").join("member").exists()
    });
    drop(old);
    let fixtures = world.data("a").join("fixtures");
    fs::create_dir(world.data("a")).unwrap();
    fs::rename(world.data("old").join("fixtures"), &fixtures).unwrap();
    let read =
        || ["client", "peer"].map(|port| fs::read(fixtures.join(port).join("cert.pem")).unwrap());
    let before = read();

    let long = "b".repeat(253);
    let peer = |node| world.addresses(node).peer;
    let cluster = format!("a=https://{},{long}=https://{}", peer("a"), peer("b"));
    let mut nodes = [("a", "a"), ("b", &*long)].map(|(node, name)| {
        let flags = format!("{auto} --name {name} --initial-cluster {cluster} --pre-vote");
        world.spawn(node, &mut etcd(&world, node, "https", &flags))
    });
    for (node, name) in nodes.iter_mut().zip(["a", "b"]) {
        node.await_output(READY);
        let list = format!("--cacert data-{name}/fixtures/client/cert.pem member list");
        let url = format!("https://{}", client(&world, name));
        assert_contains(&world.etcdctl(&url, list).ok(), &long);
    }
    assert_eq!(read(), before);
    let key = fs::metadata(world.data("b").join("fixtures/peer/key.pem"));
    assert_eq!(key.unwrap().permissions().mode() & 0o777, 0o600);
    for node in &mut nodes {
        node.signal(Signal::TERM).unwrap();
        node.await_exit();
        assert_contains(&node.output(), r#""msg":"--pre-vote is ignored"#);
        assert_json_log(&node.output());
    }
    for flags in [
        "--cors a",
        "--bcrypt-cost 15",
        "--max-txn-ops many",
        "--auth-token jwt,sign-method=none",
    ] {
        let output = world.run(&mut etcd(&world, "c", "http", flags));
        assert_json_log(&output.failed(2, "invalid_config").stderr);
    }
}

#[test]
fn wildcard_serves_both_families_and_plaintext_only_with_an_http_url() {
    require!(probe(ETCDCTL));
    let world = World::new();
    require!(std::net::TcpListener::bind("[::]:0").map_err(anyhow::Error::from));
    let port = hstore_links::take_port(&[std::net::Ipv4Addr::UNSPECIFIED]).unwrap();
    let any = format!("0.0.0.0:{port}");
    let tls_only = client(&world, "b");
    let flags = format!(
        "--auto-tls --listen-client-urls https://{any},http://{any},https://{tls_only} \
         --advertise-client-urls https://127.0.0.1:0"
    );
    let _node = start(&world, &flags);
    for host in [
        "http://127.0.0.1",
        "http://[::1]",
        "https://127.0.0.1",
        "https://[::1]",
    ] {
        let list = world.etcdctl(
            &format!("{host}:{port}"),
            "--insecure-transport=false --insecure-skip-tls-verify member list",
        );
        assert_contains(&list.ok(), &format!("https://127.0.0.1:{port}"));
    }
    assert_eq!(http(&tls_only, "GET /health", "").0, 400);
    let bypass = "start --cert-file a --key-file b --trusted-ca-file c --skip-server-verification";
    world.server(bypass).stderr_has("would bypass");
    let twice = format!("--listen-metrics-urls http://{}", client(&world, "c"));
    world
        .run(&mut etcd(&world, "c", "http", &twice))
        .stderr_has("overlaps --listen-client-urls");
}

#[test]
fn json_web_tokens_are_interchangeable_with_those_of_etcd() {
    require!(probe(OPENSSL));
    let reference = require!(hstore_harness::tools::find("etcd", "etcd"));
    let world = World::new();
    openssl(
        &world,
        "req -x509 -newkey rsa:2048 -nodes -subj /CN=a -keyout rsa -out rsa.pub",
    );
    openssl(
        &world,
        "genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out p256",
    );
    openssl(&world, "ecparam -genkey -noout -name secp521r1 -out p521");
    openssl(&world, "pkey -in p256 -pubout -out p256.pub");
    let methods = [
        "RS256,priv-key=rsa,pub-key=rsa.pub",
        "PS384,priv-key=rsa",
        "ES256,priv-key=p256,pub-key=p256.pub",
        "ES512,priv-key=p521",
        "HS512,priv-key=rsa",
    ];
    let mut previous = None::<String>;
    for method in methods {
        let flag = format!("--auth-token jwt,sign-method={method}");
        let mut command = world.command(
            &reference,
            format!("{flag} --bcrypt-cost 4 --heartbeat-interval 10 --election-timeout 50"),
        );
        hstore_harness::launch::etcd(
            &mut command,
            &world.data("e"),
            &[world.addresses("e")],
            0,
            "http",
        );
        let mut oracle = world.spawn(&method[..5], &mut command);
        let (_node, ours) = start(&world, &flag);
        let theirs = client(&world, "e");
        oracle.await_output(READY);
        if let Some(token) = &previous {
            assert_eq!(post(&ours, "kv/put", token, KEY).0, 401, "{method}");
        } else {
            enable_auth(&ours);
            enable_auth(&theirs);
        }
        for (issuer, verifier) in [(&ours, &theirs), (&theirs, &ours)] {
            let token = log_in(issuer, "root").unwrap();
            assert_eq!(post(verifier, "kv/put", &token, KEY).0, 200, "{token}");
            previous = Some(token);
        }
    }
    openssl(&world, "ecparam -genkey -noout -name prime256v1 -out other");
    for (method, expected) in [
        ("ES256,priv-key=other,pub-key=p256.pub", "does not belong"),
        ("ES512,priv-key=p256", "p256 has no key for ES512"),
        ("RS256,pub-key=p256.pub", "p256.pub has no key for RS256"),
        ("HS256,priv-key=/dev/null", "has no key for HS256"),
        ("HS256,pub-key=rsa.pub", "there is no key"),
    ] {
        let flag = format!("--auth-token jwt,sign-method={method}");
        world
            .run(&mut etcd(&world, "c", "http", &flag))
            .stderr_has(expected);
    }
}

#[test]
fn certificate_user_reaches_other_members_only_through_one_that_signs_tokens() {
    require!(probe("curl --version"));
    require!(probe(OPENSSL));
    let world = World::new();
    world.file("secret", &[b's'; 32]);
    openssl(&world, "genpkey -algorithm ed25519 -out key");
    openssl(&world, "pkey -in key -pubout -out pub");
    let flags = "--tls --secret-file secret --jwt-sign-method EdDSA --jwt-public-key-file pub";
    let signer = world.start("n1", &format!("{flags} --jwt-private-key-file key"));
    let verifier = world.join("n2", &signer, flags);
    for (via, target, expected) in [
        (&signer, &verifier, "ready"),
        (&verifier, &verifier, "ready"),
        (&verifier, &signer, "only the public key"),
    ] {
        let line = format!(
            "-sS --cacert data-n1/tls/ca.pem --cert data-n1/tls/admin.pem \
             https://{}/cluster/nodes/{}/logs",
            via.address(),
            target.record().node_id
        );
        assert_contains(&world.run(&mut world.command("curl", line)).ok(), expected);
    }
}

#[test]
fn json_web_token_is_checked_and_its_watch_ends_only_by_revocation() {
    require!(probe(OPENSSL));
    let world = World::new();
    openssl(&world, "genpkey -algorithm ed25519 -out key");
    openssl(&world, "pkey -in key -pubout -out pub");
    let sign = |claims: Value| {
        let parts = [json!({"alg": "EdDSA"}), claims];
        let message = parts
            .map(|part| URL_SAFE_NO_PAD.encode(part.to_string()))
            .join(".");
        world.file("message", message.as_bytes());
        openssl(
            &world,
            "pkeyutl -sign -rawin -inkey key -in message -out signature",
        );
        let signature = fs::read(world.path("signature")).unwrap();
        format!("{message}.{}", URL_SAFE_NO_PAD.encode(signature))
    };
    let (node, address) = start(&world, "");
    let put = |token: &str| post(&address, "kv/put", token, KEY).0;
    enable_auth(&address);
    let simple = log_in(&address, "root").unwrap();
    let status = post(&address, "auth/status", &simple, "{}").1;
    let revision: u64 = status["authRevision"].as_str().unwrap().parse().unwrap();
    let lasting = sign(json!({"username": "root", "revision": revision}));
    let future = sign(json!({"username": "root", "revision": u64::MAX}));
    drop(node);

    let node = start(
        &world,
        "--auth-token jwt,sign-method=EdDSA,priv-key=key,ttl=2s",
    );
    let short = log_in(&address, "root").unwrap();
    let mut stream = watch(&address, &short);
    assert_contains(&next_message(&mut stream), "created");
    wait_for("the token expires", || {
        post(&address, "kv/range", &short, KEY).0 == 401
    });
    // Any change of the roles makes the node check its streams again.
    post(&address, "auth/role/add", &lasting, r#"{"name":"r"}"#);
    assert_eq!(put(&lasting), 200);
    assert_contains(&next_message(&mut stream), "events");
    for (claim, value, status) in [
        ("nbf", json!(1e11), 401),
        ("iat", json!(1e11), 401),
        ("exp", Value::Null, 401),
        ("iat", json!(1.5), 200),
    ] {
        let token = sign(json!({"username": "root", "revision": revision, claim: value}));
        assert_eq!(post(&address, "kv/range", &token, KEY).0, status, "{claim}");
    }
    let (message, _) = lasting.rsplit_once('.').unwrap();
    let mixed = format!("{message}.{}", short.rsplit_once('.').unwrap().1);
    for token in [&simple, &future, &mixed, &format!("{message}.")] {
        assert_eq!(put(token), 401, "{token}");
    }
    post(
        &address,
        "auth/user/changepw",
        &lasting,
        r#"{"name":"root","password":"q"}"#,
    );
    assert_eq!(put(&lasting), 401);
    assert_contains(&next_message(&mut stream), "canceled");
    drop(node);

    let _node = start(&world, "--auth-token jwt,sign-method=EdDSA,pub-key=pub");
    assert_eq!((put(&future), log_in(&address, "u")), (200, None));
}

#[test]
fn common_name_is_the_user_in_any_encoding_but_not_for_any_origin() {
    require!(probe(OPENSSL));
    require!(probe("curl --version"));
    let world = World::new();
    certificates(&world);
    let masks = ["nombstr", "pkix"];
    let trusted = masks.map(|mask| {
        let config = format!("[req]\ndistinguished_name=dn\nstring_mask={mask}\n[dn]\n");
        world.file("req.cnf", config.as_bytes());
        openssl(
            &world,
            &format!(
                "req -config req.cnf -x509 -newkey ed25519 -nodes -utf8 -subj /CN=é_1 \
             -addext keyUsage=digitalSignature -keyout {mask}.key -out {mask}.pem"
            ),
        );
        fs::read(world.path(&format!("{mask}.pem"))).unwrap()
    });
    world.file("trusted.pem", &trusted.concat());
    let plain = client(&world, "a");
    let tls = client(&world, "b");
    let _node = start(
        &world,
        &format!(
            "--listen-client-urls http://{plain},https://{tls} --cert-file server.pem --cors * \
         --key-file server.key --trusted-ca-file trusted.pem --client-cert-auth --bcrypt-cost 5"
        ),
    );
    post(
        &plain,
        "auth/user/add",
        "",
        r#"{"name":"é_1","password":"p"}"#,
    );
    enable_auth(&plain);
    let root = log_in(&plain, "root").unwrap();
    post(
        &plain,
        "auth/user/grant",
        &root,
        r#"{"user":"é_1","role":"root"}"#,
    );
    world
        .run(&mut world.command("grep", "-rqF $2a$05$ data-a"))
        .ok();
    for mask in masks {
        for (origin, expected) in [("", "revision"), ("-H origin:https://a", "cross-origin")] {
            let line = format!(
                "-sS {} {origin} -d {KEY} https://{tls}/v3/kv/put",
                as_user(mask)
            );
            assert_contains(&world.run(&mut world.command("curl", line)).ok(), expected);
        }
    }
}

#[test]
fn gateway_limits_its_calls_and_refuses_streams_as_etcd_does() {
    let world = World::new();
    let (_node, address) = start(&world, "--max-concurrent-streams 1");
    assert_eq!(
        post(&address, "maintenance/hashkv", "", "{}").1["hash"],
        1_084_519_789
    );
    let (status, text) = http(&address, "PUT /v2/keys/a", "");
    assert!(status == 404 && text.contains("v2 API") && !text.contains('{'));

    let mut http2 = TcpStream::connect(&address).unwrap();
    http2
        .write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0")
        .unwrap();
    let mut frame = [0; 256];
    let len = http2.read(&mut frame).unwrap();
    assert!(
        frame[9..len]
            .chunks(6)
            .any(|setting| setting == [0, 3, 0, 0, 0, 1])
    );

    let mut first = watch(&address, "");
    next_message(&mut first);
    let mut second = watch(&address, "");
    let briefly = Some(Duration::from_millis(300));
    second.get_ref().set_read_timeout(briefly).unwrap();
    assert!(second.fill_buf().is_err());
    drop(first);
    second.get_ref().set_read_timeout(Some(TIMEOUT)).unwrap();
    next_message(&mut second);
    drop(second);

    post(&address, "lease/grant", "", r#"{"ID":5,"TTL":500}"#);
    post(&address, "kv/put", "", r#"{"key":"aw==","lease":5}"#);
    enable_auth(&address);
    let user = log_in(&address, "u").unwrap();
    for (path, token, status, code) in [
        ("watch", "", 400, 3),
        ("election/observe", "x", 401, 16),
        ("lease/keepalive", "", 400, 3),
        ("lease/keepalive", &*user, 403, 7),
        ("maintenance/snapshot", &*user, 403, 7),
    ] {
        let (actual, body) = post(&address, path, token, r#"{"ID":5}"#);
        assert!(
            actual == status && body["error"]["code"] == code,
            "{path}: {actual} {body}"
        );
    }
    assert_eq!(post(&address, "election/observe", &user, "{x").1["code"], 3);
}

#[test]
fn small_quota_counts_uncompressed_data_and_its_alarm_must_be_disarmed() {
    require!(probe(ETCDCTL));
    let world = World::new();
    let (_node, address) = start(&world, "--quota-backend-bytes 53248");
    let mut kv = Kv::connect(&address);
    let puts = (0..14).filter_map(|_| kv.put("k", "b".repeat(4096)).ok());
    let revision = puts.max().unwrap();
    wait_for("the alarm is raised", || {
        http(&address, "GET /health", "").0 == 503
    });
    assert_eq!(metric(&address, "etcd_server_health_failures"), 1);
    world
        .etcdctl(&address, format!("compact --physical {revision}"))
        .ok();
    // The node checks its quota once a second.
    std::thread::sleep(Duration::from_millis(1500));
    assert_contains(&world.etcdctl(&address, "alarm disarm").ok(), "NOSPACE");
    kv.put("k", "v").unwrap();
}

#[test]
fn metrics_show_lost_peers() {
    let world = World::new();
    let mut nodes =
        ["a", "b", "c"].map(|name| (launch_member_with(&world, name, ""), client(&world, name)));
    for (node, address) in &mut nodes {
        node.await_output(READY);
        wait_for("both peers are active", || {
            metric(address, "etcd_network_active_peers") == 2
        });
        wait_for("the node is healthy", || {
            http(address, "GET /health", "").0 == 200
        });
        assert_eq!(metric(address, "etcd_server_health_success"), 1);
    }
    let leader = until("there is a leader", || {
        let mut addresses = nodes.iter().map(|(_, address)| address.clone());
        addresses.find(|address| metric(address, "etcd_server_is_leader") == 1)
    });
    let names = [
        "etcd_server_heartbeat_send_failures_total",
        "etcd_server_read_indexes_failed_total",
    ];
    let before = names.map(|name| metric(&leader, name));
    for (node, _) in nodes.iter().filter(|(_, address)| *address != leader) {
        node.signal(Signal::STOP).unwrap();
    }
    wait_for("no peer is active", || {
        metric(&leader, "etcd_network_active_peers") == 0
    });
    http_with(&leader, "POST /v3/kv/range", &["grpc-timeout: 200m"], KEY);
    for (name, before) in names.into_iter().zip(before) {
        wait_for(name, || metric(&leader, name) > before);
    }
}
