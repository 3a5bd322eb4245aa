//! The shortest `export` and `get` write what their readers expect.

use std::fs;

use hstore_harness::world::{World, assert_contains, wait_for};

#[test]
fn name_of_the_file_selects_the_format() {
    let world = World::new();
    let node = world.start("n1", "");
    node.put("app/GREETING", "=$(touch ran)");
    let export = |args: &str| {
        node.cli(format!("export app/ --strip-prefix --file {args}"))
            .ok();
        fs::read_to_string(world.path(args.split(' ').next().unwrap())).unwrap()
    };
    assert_contains(&export("app.env"), "\nGREETING='=$(touch ran)'\n");
    for name in [".env", ".env.local"] {
        assert_contains(&export(name), "\nGREETING=");
    }
    assert_contains(&export("app.YML"), "\n\"GREETING\": ");
    assert!(!export("app.csv").contains("=$("));
    for json_lines in ["app.json", "app.txt", "app.env --format jsonl"] {
        assert!(export(json_lines).starts_with("{\"key\""), "{json_lines}");
    }
}

#[test]
fn folder_keys_are_no_error() {
    let world = World::new();
    let node = world.start("n1", "");
    for (key, value) in [("app/", ""), ("app/conf/", ""), ("app/HOST", "db1")] {
        node.put(key, value);
    }
    let env = node.cli("export app/ --strip-prefix --format env").ok();
    assert!(env.ends_with("\nHOST='db1'\n"), "{env}");
    assert_eq!(node.cli("export app/").ok().lines().count(), 3);
    node.cli("export app/ --dir out").ok();
    assert_eq!(fs::read(world.path("out/HOST")).unwrap(), b"db1");

    // A value would be lost.
    node.put("app/conf/", "data");
    node.cli("export app/ --dir out").failed(8, "app/conf/");
}

#[test]
fn copy_of_a_held_lock_is_free() {
    let world = World::new();
    let node = world.start("n1", "");
    node.put("app/pool", "10");
    let _holder = node.spawn_cli("holder", "lock app/lock -- sleep 600");
    wait_for("the lock is held", || {
        node.cli("keys").ok().contains("app/lock/")
    });
    node.cli("export app/ --strip-prefix --file app.jsonl").ok();
    node.cli("import app.jsonl --prefix copy/").ok();
    assert_eq!(node.cli("get copy/pool").ok(), "10\n");
    node.cli("lock copy/lock --no-wait -- true").ok();
    node.cli("export app/ --dir out").ok();
    assert!(!world.path("out/lock").exists());
}

#[test]
fn get_writes_the_stored_bytes_to_a_pipe() {
    let world = World::new();
    let node = world.start("n1", "");
    world.file("value", b"\xff\x00\x1b");
    node.cli("set k --file value").ok();
    let output = node.cli("get k");
    assert_eq!(output.stdout_bytes, b"\xff\x00\x1b\n");
    assert_eq!(output.stderr, "");
}

#[test]
#[cfg(all(target_os = "linux", not(hstore_portable)))]
fn replaced_file_keeps_its_acl() {
    use std::os::unix::fs::PermissionsExt as _;

    use rustix::fs::{XattrFlags, getxattr, setxattr};

    const ACL: &str = "system.posix_acl_access";
    const UNDEFINED: u32 = u32::MAX;
    // The owner and user 6001 may read, but the group may not.
    let entries: [(u16, u16, u32); 5] = [
        (1, 6, UNDEFINED),
        (2, 4, 6001),
        (4, 0, UNDEFINED),
        (0x10, 4, UNDEFINED),
        (0x20, 0, UNDEFINED),
    ];
    let mut acl = 2_u32.to_le_bytes().to_vec();
    for (tag, permissions, id) in entries {
        acl.extend([tag, permissions].map(u16::to_le_bytes).concat());
        acl.extend(id.to_le_bytes());
    }
    let world = World::new();
    let node = world.start("n1", "");
    node.put("app/PASSWORD", "secret");
    fs::create_dir(world.path("out")).unwrap();
    for (name, args) in [
        ("app.jsonl", "--file app.jsonl"),
        ("out/PASSWORD", "--dir out --mode 640"),
        ("out/PASSWORD", "--dir out"),
    ] {
        let file = world.file(name, b"old");
        let set = setxattr(&file, ACL, &acl, XattrFlags::empty());
        hstore_harness::require!(set.map_err(|error| anyhow::anyhow!("no ACLs: {error}")));
        node.cli(format!("export app/ {args}")).ok();
        assert_contains(&fs::read_to_string(&file).unwrap(), "secret");
        let mut kept = vec![0; acl.len()];
        getxattr(&file, ACL, &mut kept[..]).unwrap();
        assert_eq!(kept, acl, "{name}");
    }

    // Nor does the file gain the readers of its directory's default ACL.
    let default = "system.posix_acl_default";
    let file = world.file("out/plain.jsonl", b"old");
    fs::set_permissions(&file, fs::Permissions::from_mode(0o640)).unwrap();
    setxattr(world.path("out"), default, &acl, XattrFlags::empty()).unwrap();
    node.cli("export app/ --file out/plain.jsonl").ok();
    getxattr(&file, ACL, &mut [0; 64][..]).unwrap_err();
}
