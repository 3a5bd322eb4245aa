//! Tests of the per-user limits over HTTP, and of the load report.

use hstore_proto::authpb::permission::Type;
use hstore_proto::etcdserverpb::Compare;
use hstore_proto::etcdserverpb::watch_client::WatchClient;
use hstore_proto::etcdserverpb::watch_request::RequestUnion;

use crate::testing::*;

const LOAD: &str = "/cluster/nodes/1/load";

#[tokio::test]
async fn http_request_counts_once_and_a_refusal_has_retry_after() {
    let (world, root) = world_with_auth().await;
    world
        .permit(&root, "writes", Type::Readwrite, ("a", "z"))
        .await;
    world.put_as(&root, "a/b/c").await.unwrap();
    world.set_option("user-request-rate", "1").await;
    let token = format!(
        "authorization: {}",
        world.authenticate("writer", "w").await.unwrap()
    );
    let request = async |method, path, login: &str| {
        let body = if method == "GET" {
            ""
        } else {
            r#"{"key":"aw=="}"#
        };
        send(world.address, method, path, &[login], body.as_bytes()).await
    };
    assert_eq!(request("GET", "/keys?prefix=a/", &token).await.status, 200);
    for (method, path, login) in [
        ("GET", "/read/k", &*token),
        ("POST", "/v3/kv/put", &token),
        ("PUT", "/write/k", "authorization: Basic d3JpdGVyOnc="),
    ] {
        let refused = within(async {
            loop {
                // Two at once exceed the rate even if a login takes long.
                let (reply, _) =
                    tokio::join!(request(method, path, login), request(method, path, login));
                if reply.status == 429 {
                    break reply;
                }
            }
        });
        assert_eq!(refused.await.header("retry-after"), "1");
    }
    request("GET", "/read/health", &token)
        .await
        .assert_problem(404, "key_not_found");
    request("GET", LOAD, &token)
        .await
        .assert_problem(403, "permission_denied");
    let metrics = request("GET", "/metrics", &token).await.body;
    let (_, count) = metrics
        .split_once("{limit=\"user-request-rate\"} ")
        .unwrap();
    assert!(!count.starts_with('0'));
}

#[tokio::test]
async fn small_requests_are_charged_for_the_keys_that_they_touch() {
    let world = world().await;
    // Repeats if the machine is so slow that the window passes.
    within(async {
        loop {
            for key in ["compared/1", "deleted/1", "sorted/1"] {
                world.put(key, "").await;
            }
            let compare = Compare::default()
                .with(|it| (it.key, it.range_end) = (text("compared/"), text("d")));
            let txn = txn_request([Op::RequestPut(put_request("light/1", ""))]);
            ok(world
                .kv()
                .txn(txn.with(|it| it.compare = vec![compare]))
                .await);
            world.delete("deleted/", "e").await;
            ok(world
                .kv()
                .range(range_request("sorted/", "t").with(|it| it.min_mod_revision = 999))
                .await);
            let mut watch = watch_request("watched/1");
            if let Some(RequestUnion::CreateRequest(create)) = &mut watch.request_union {
                create.start_revision = 1;
                create.filters = vec![0];
            }
            let mut watches = WatchClient::new(world.channel.clone());
            next_message(&mut ok(watches.watch(tokio_stream::iter([watch])).await)).await;
            let report = get(world.address, LOAD).await.json();
            let prefixes = report["prefixes"].as_array().unwrap();
            let has_keys = |name: &&str| {
                prefixes
                    .iter()
                    .any(|it| it["name"] == *name && it["keys"].as_f64() > Some(0.0))
            };
            if ["compared/", "deleted/", "sorted/", "watched/"]
                .iter()
                .all(has_keys)
            {
                break;
            }
        }
    })
    .await;
}

#[tokio::test]
async fn connections_with_one_request_add_up_by_host() {
    let world = world().await;
    // Each comparison is recorded separately.
    let compare = [r#"{"key":"YQ==","range_end":"eg=="}"#; 8].join(",");
    let txn = format!(r#"{{"compare":[{compare}]}}"#);
    let clients = within(async {
        loop {
            let reply = send(world.address, "POST", "/v3/kv/txn", &[], txn.as_bytes()).await;
            assert_eq!(reply.status, 200);
            let clients = get(world.address, LOAD).await.json()["clients"].take();
            if !clients[0].is_null() {
                break clients;
            }
        }
    })
    .await;
    assert!(
        clients[0]["name"] == "127.0.0.1" && clients[1].is_null(),
        "{clients}"
    );
}
