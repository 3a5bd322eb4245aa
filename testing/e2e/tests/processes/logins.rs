//! The renewable logins of the dashboard.

use hstore_harness::world::*;

/// Sends a request with a token, and returns the status and the JSON of its response.
pub(crate) fn call(
    node: &Node,
    token: &str,
    request: &str,
    body: &str,
) -> (u16, serde_json::Value) {
    let header = format!("authorization: Bearer {token}");
    let (status, body) = http_with(&node.address(), request, &[&header], body);
    (status, parse_json(&body))
}

/// Signs in as a user whose password is its name.
pub(crate) fn sign_in(node: &Node, user: &str) -> String {
    let body = format!(r#"{{"name":"{user}","password":"{user}"}}"#);
    let (status, body) = http(&node.address(), "POST /login", &body);
    assert_eq!(status, 200, "{body}");
    parse_json(&body)["token"].as_str().unwrap().to_owned()
}

fn renew(node: &Node, token: &str) -> Option<String> {
    let (_, issued) = call(node, token, "POST /login/renew", "");
    issued["token"].as_str().map(str::to_owned)
}

/// Checks a token without a quorum.
fn accepts(node: &Node, token: &str) -> bool {
    call(node, token, "GET /cluster/whoami", "").1["user"] == "app"
}

fn sign_out(node: &Node, token: &str) -> serde_json::Value {
    call(node, token, "DELETE /login", "").1["ended_on"].take()
}

#[test]
fn sign_out_ends_every_token_of_one_login_on_all_members_for_good() {
    let world = World::new();
    let mut nodes = world.cluster(3, "");
    nodes[0].enable_auth();
    let [first, other] = [(); 2].map(|()| sign_in(&nodes[0], "app"));
    let renewed = renew(&nodes[0], &first).unwrap();
    wait_for("a member accepts the login", || accepts(&nodes[1], &first));
    assert_eq!(sign_out(&nodes[0], &renewed), "cluster");
    nodes[0].kill();
    nodes[0].restart();
    for node in &nodes {
        wait_for("only the other login is accepted", || {
            accepts(node, &other) && !accepts(node, &first) && !accepts(node, &renewed)
        });
        assert_eq!(renew(node, &first), None);
        node.kv().get_as(&first, "app/k").unwrap_err();
    }
}

#[test]
fn login_is_renewed_without_a_quorum_and_its_end_is_committed_later() {
    let world = World::new();
    let mut nodes = world.cluster(3, "");
    nodes[0].enable_auth();
    let token = sign_in(&nodes[0], "app");
    nodes[1..].iter_mut().for_each(Node::kill);
    let renewed = renew(&nodes[0], &token).unwrap();
    assert_eq!(sign_out(&nodes[0], &renewed), "node");
    assert!(!accepts(&nodes[0], &token));
    assert_eq!(renew(&nodes[0], &renewed), None);

    nodes[1].restart();
    let other = until("the quorum is back", || {
        authenticate(&nodes[1].address(), "app", "app").ok()
    });
    wait_for("another member refuses the login", || {
        accepts(&nodes[1], &other) && !accepts(&nodes[1], &token)
    });
}

#[test]
fn login_is_short_and_ends_with_its_password() {
    let world = World::new();
    world.file("key", b"the shared key of JSON web tokens");
    for (name, flags) in [
        ("n1", ""),
        ("n2", "--jwt-sign-method HS256 --jwt-private-key-file key"),
    ] {
        let node = world.start(name, flags);
        node.enable_auth();
        let token = sign_in(&node, "app");
        assert_eq!(
            call(&node, &token, "POST /login/renew", "").1["expires_in_s"],
            900
        );
        let ordinary = authenticate(&node.address(), "app", "app").unwrap();
        assert_eq!(
            renew(&node, &ordinary),
            None,
            "a renewal would extend any token"
        );
        node.cli_with_input("--user root:root user password app", "new")
            .ok();
        assert_eq!(renew(&node, &token), None);
    }
}

#[test]
fn login_lasts_only_while_it_is_renewed() {
    let world = World::new();
    let node = world.start("n1", "--auth-token-lifetime 4s");
    node.enable_auth();
    let first = sign_in(&node, "app");
    let mut token = first.clone();
    wait_for("the first token expires", || {
        token = renew(&node, &token).unwrap();
        !accepts(&node, &first)
    });
    assert!(accepts(&node, &token));
    assert_eq!(renew(&node, &first), None);
}

#[test]
fn login_does_not_outlast_its_credential() {
    let world = World::new();
    let node = world.start("n1", "--tls");
    world.server("credentials app --dir app --ttl 5m").ok();
    let password = std::fs::read_to_string(world.path("app/password")).unwrap();
    let body = serde_json::json!({"name": "app", "password": password.trim()}).to_string();
    let post = |path: &str, token: &str, body: &str| {
        let url = format!("https://{}{path}", world.addresses("n1").client);
        let mut curl = world.command("curl", "--silent --cacert app/ca.pem");
        let header = format!("authorization:{token}");
        world
            .run(curl.args(["-H", &header, "-d", body, &url]))
            .json()
    };
    let token = post("/login", "", &body)["token"]
        .as_str()
        .unwrap()
        .to_owned();
    let lifetime = post("/login/renew", &token, "")["expires_in_s"].as_u64();
    assert!((1..=301).contains(&lifetime.unwrap()), "{lifetime:?}");
    world.server("certificate revoke --all-of app").ok();
    assert_eq!(post("/login/renew", &token, "")["status"], 401);
    drop(node);
}
