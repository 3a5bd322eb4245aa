//! `import` changes nothing for an input that it knows to be wrong, and keeps the TTLs of an export.

use hstore_harness::world::World;

#[test]
fn file_is_checked_first_and_pipe_stops_at_the_record() {
    let world = World::new();
    let node = world.start("n1", "");
    let text = "key,value\na,1\nb,1\na,2\nc,1\n";
    world.file("f.csv", text.as_bytes());
    node.cli("import f.csv --batch 1")
        .failed(2, "--accept repeated-keys");
    assert!(node.scan(b"a").is_empty());
    let mut pipe = world.command("sh", "-c");
    pipe.arg(format!("cat f.csv | \"$0\" -h {} import -", node.address()));
    world
        .run(pipe.arg(hstore_harness::world::cli_binary()))
        .failed(8, "--from-line 4");
    assert_eq!(node.cli("keys").ok(), "a\nb\n");
    assert_eq!(node.get("a"), "1");
}

#[test]
fn sync_deletes_nothing_for_a_doubtful_input() {
    let world = World::new();
    let node = world.start("n1", "");
    for (key, value) in [("app/", ""), ("app/a", "1"), ("app/b", "1")] {
        node.put(key, value);
    }
    let sync = |input: &str, options: &str| {
        world.file("input", input.as_bytes());
        let mut pipe = world.command("sh", "-c");
        pipe.arg(format!(
            "cat input | \"$0\" -h {} import - --prefix app/ --sync {options}",
            node.address()
        ));
        world.run(pipe.arg(hstore_harness::world::cli_binary()))
    };
    let dump = node.cli("export app/").ok();
    for (input, option) in [
        (
            r#"{"entries":[{"key":"a","value":"2"}],"more":true}"#,
            "--accept partial",
        ),
        ("a=2\n", "--accept pipe"),
        (r#"{"key":"a","value":"2"}"#, "--accept pipe"),
        ("{\n\"key\":\"a\",\n\"value\":\"2\"\n}", "--accept pipe"),
        (&dump, "--strip-prefix app/"),
    ] {
        sync(input, "").failed(2, option);
        assert_eq!(node.cli("export app/").ok(), dump);
    }
    assert!(
        sync(&dump, "--strip-prefix app/")
            .ok()
            .contains("no changes")
    );
    // Without a deletion, a pipe that was cut off does no harm.
    sync("a=2\nb=2\n", "").ok();
    sync("a=3\n", "--accept pipe").ok();
    assert_eq!(node.cli("keys").ok(), "app/\napp/a\n");
}

#[test]
fn ttl_applies_only_to_keys_that_the_import_creates() {
    let world = World::new();
    let node = world.start("n1", "");
    for key in ["leased", "new", "permanent"] {
        node.cli(format!("set from/{key} copied --ttl 1h")).ok();
    }
    node.cli("export from/ --format csv").failed(2, "--no-ttl");
    node.cli("export from/ --strip-prefix --file f.jsonl").ok();
    let ttl = |key: String| {
        node.cli(format!("ttl {key}"))
            .ok()
            .trim()
            .parse::<i64>()
            .unwrap()
    };
    for (to, option) in [("plain", ""), ("sync", "--sync"), ("absent", "--if-absent")] {
        node.put(format!("{to}/permanent"), "old");
        node.cli(format!("set {to}/leased old --ttl 9h")).ok();
        node.cli(format!("import f.jsonl --prefix {to}/ {option}"))
            .ok();
        assert!((3000..=3600).contains(&ttl(format!("{to}/new"))), "{to}");
        assert!(ttl(format!("{to}/leased")) > 3600, "{to}");
        assert_eq!(ttl(format!("{to}/permanent")), -1, "{to}");
        let expected = if to == "absent" { "old" } else { "copied" };
        assert_eq!(node.get(&format!("{to}/leased")), expected);
    }
}

#[test]
fn input_that_would_be_misread_is_refused() {
    let world = World::new();
    let node = world.start("n1", "");
    node.cli_with_input("txn", "\nput k \"a\\012b\"\n")
        .failed(2, "octal");
    node.cli_with_input("user add bob:secret", "secret\n")
        .failed(2, "colon");
    node.cli_with_input("user add bob", "secret \n")
        .failed(2, "space");
    assert_eq!(node.cli("user list").ok(), "");
    node.put("doc", "{}");
    let edit = |args| {
        world.run(
            node.cli_command(args)
                .env("EDITOR", "sed -i s/}/,/")
                .env("TMPDIR", world.dir()),
        )
    };
    edit("edit doc").failed(2, "--yes");
    assert_eq!(node.get("doc"), "{}");
    edit("edit doc --yes").ok();
}
