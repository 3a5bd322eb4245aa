//! Tests of the encodings of keys in `/v0/kv` paths, and of JSON bodies on every route.

use hstore_proto::authpb::permission::Type;

use crate::testing::*;

#[tokio::test]
async fn read_tries_literal_key_then_base64_and_delete_never_guesses() {
    let world = world().await;
    for key in ["hello", "a", "YQ==", "a?>", "???"] {
        world.put(key, "v").await;
    }
    for (method, path, status, key) in [
        ("GET", "aGVsbG8=", 200, "aGVsbG8="),
        ("GET", "aGVsbG8%3D", 200, "aGVsbG8="),
        ("GET", "aGVsbG8", 200, "aGVsbG8="),
        ("GET", "hello", 200, "aGVsbG8="),
        ("GET", "YT8+", 200, "YT8+"),
        ("GET", "YT8-", 200, "YT8+"),
        ("GET", "Pz8/", 200, "Pz8/"),
        ("GET", "Pz8_", 200, "Pz8/"),
        ("GET", "YQ==", 200, "WVE9PQ=="),
        ("GET", "YQ==?rev=3", 200, "YQ=="),
        ("GET", "YQ==?key_encoding=base64", 200, "YQ=="),
        ("GET", "aGVsbG8=?key_encoding=literal", 404, ""),
        ("GET", "hello?key_encoding=base64", 400, ""),
        ("DELETE", "YQ==", 200, ""),
        ("DELETE", "YQ==", 404, ""),
        ("GET", "YQ==", 200, "YQ=="),
        ("DELETE", "YQ==?key_encoding=base64", 200, ""),
        ("GET", "a", 404, ""),
    ] {
        let reply = send(
            world.address,
            method,
            &format!("/v0/kv/key/{path}"),
            &[],
            b"",
        )
        .await;
        assert_eq!(reply.status, status, "{method} {path}: {reply:?}");
        assert_eq!(reply.json()["key"].as_str().unwrap_or_default(), key);
        let has_hint = reply.body.contains("?key_encoding=base64");
        assert_eq!(has_hint, (method, status) == ("DELETE", 404));
    }
}

#[tokio::test]
async fn base64_key_needs_permission_for_the_decoded_key_only() {
    let (world, root) = world_with_auth().await;
    for (key, is_readable, exists) in [
        ("a", true, true),
        ("b", false, true),
        ("c", false, true),
        ("Yw==", true, false),
        ("d", true, false),
    ] {
        if is_readable {
            world.permit(&root, "writes", Type::Read, (key, "")).await;
        }
        if exists {
            world.put_as(&root, key).await.unwrap();
        }
    }
    let token = world.authenticate("writer", "w").await.unwrap();
    let token = format!("authorization: Bearer {token}");
    for (key, status) in [
        ("YQ==", 200),
        ("Yg==", 403),
        ("Yw==", 404),
        ("ZA==", 404),
        ("ZQ==", 403),
    ] {
        let path = format!("/v0/kv/key/{key}");
        let reply = send(world.address, "GET", &path, &[&token], b"").await;
        assert_eq!(reply.status, status, "{key}: {reply:?}");
    }
}

#[tokio::test]
async fn json_bodies_may_have_a_byte_order_mark_or_be_utf16() {
    let world = world().await;
    let stored = async || {
        ok(world.kv().range(get_request("k")).await).kvs[0]
            .value
            .clone()
    };
    let encodings: [fn(&str) -> Vec<u8>; 3] = [
        |text| format!("\u{feff}{text}\r\n").into(),
        |text| {
            format!("\u{feff}{text}")
                .encode_utf16()
                .flat_map(u16::to_le_bytes)
                .collect()
        },
        |text| {
            format!("\u{feff}{text}")
                .encode_utf16()
                .flat_map(u16::to_be_bytes)
                .collect()
        },
    ];
    for encode in encodings {
        for (method, path, body, value) in [
            ("POST", "/write", r#"{"key":"k","value":"é"}"#, "é"),
            ("POST", "/update", r#"{"key":"k","value_b64":"YQ=="}"#, "a"),
            ("POST", "/v0/kv", r#"{"key":"aw==\n","value":"Yg=="}"#, "b"),
            (
                "POST",
                "/v3/kv/put",
                r#"{"key":"aw==","value":"Yw=="}"#,
                "c",
            ),
            ("PUT", "/api/k", r#"[ "é" ]"#, r#"[ "é" ]"#),
            (
                "PATCH",
                "/cluster/config",
                r#"{"cluster":{"log-level":null}}"#,
                r#"[ "é" ]"#,
            ),
        ] {
            let reply = send(world.address, method, path, &[], &encode(body)).await;
            assert_eq!(reply.status, 200, "{path}: {reply:?}");
            assert_eq!(stored().await.trim_ascii_end(), value.as_bytes(), "{path}");
        }
        send(world.address, "PUT", "/write/k", &[], &encode("raw")).await;
        assert_eq!(stored().await, encode("raw"));
    }
    let reply = send(
        world.address,
        "POST",
        "/write",
        &[],
        b"{\n\"key\":\"\xe9\"}",
    )
    .await;
    assert!(
        reply.body.contains("line 2: the text is not valid UTF-8"),
        "{reply:?}"
    );
}
