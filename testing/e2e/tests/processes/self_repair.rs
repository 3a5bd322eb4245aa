//! Damage to the files of running nodes, spare learners, and disk use after a compaction.

use std::fs;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use hstore_harness::world::{
    Node, World, assert_contains, files_under, http, noise, until, wait_for,
};
use serde_json::Value;

/// Waits for a file with this extension that is long enough, and flips a bit in the newest one.
fn flip(dir: &Path, extension: &str, offset: u64) -> PathBuf {
    let is_match = |path: &PathBuf| {
        path.extension().is_some_and(|it| it == extension)
            && fs::metadata(path).is_ok_and(|it| it.len() > offset)
    };
    let path = until("the file exists", || {
        files_under(dir).into_iter().rfind(is_match)
    });
    let file = fs::File::options()
        .read(true)
        .write(true)
        .open(&path)
        .unwrap();
    let mut byte = [0];
    file.read_exact_at(&mut byte, offset).unwrap();
    file.write_all_at(&[byte[0] ^ 1], offset).unwrap();
    path
}

/// Scrubs the cluster, which must succeed, and returns each member's findings.
fn scrub(node: &Node) -> Vec<Vec<Value>> {
    let report = node.cli("scrub --json").json();
    let mut members = report["members"].as_array().unwrap().clone();
    members.sort_by_key(|member| member["name"].to_string());
    let damage = |member: &Value| member["damage"].as_array().unwrap().clone();
    members.iter().map(damage).collect()
}

#[test]
fn scrub_repairs_flipped_bits_in_every_kind_of_file() {
    let world = World::new();
    let mut nodes = world.cluster(3, "");
    for key in 0..10 {
        nodes[0].put(format!("k{key}"), noise(key, 20_000));
    }
    let [n1, n2, n3] = ["n1", "n2", "n3"].map(|name| world.data(name));
    // A restart flushes the store, which must not be written while it is damaged.
    for node in &mut nodes[1..] {
        node.stop();
        node.restart();
        node.get("k9");
    }
    let wal = flip(&n1.join("wal"), "wal", 50_000);
    let values = flip(&n2.join("store"), "values", 50_000);
    fs::write(n3.join("identity"), "x").unwrap();
    let damage = scrub(&nodes[0]);
    for (damage, path) in damage.iter().zip([&wal, &values, &n3.join("identity")]) {
        assert_eq!(damage.len(), 1, "{damage:?}");
        assert_contains(
            damage[0]["description"].as_str().unwrap(),
            path.to_str().unwrap(),
        );
    }
    assert!(!wal.exists() && !values.exists());
    assert_eq!(
        [&n1, &n2, &n3].map(|data| files_under(&data.join("damaged")).len()),
        [1; 3]
    );
    assert_contains(&nodes[0].cli("doctor").stdout, "damage_repaired");
    let (_status, metrics) = http(&nodes[1].address(), "GET /metrics", "");
    assert_contains(&metrics, "hstore_scrub_repairs_total 1\n");

    // n3 has no intact copy left, so it needs its peers.
    let old_id = nodes[2].status().unwrap().member.unwrap().node_id;
    flip(&n1.join("snapshots"), "snap", 100);
    flip(&n3.join("wal"), "wal", 50_000);
    flip(&n3.join("store"), "values", 50_000);
    let counts: Vec<usize> = scrub(&nodes[0]).iter().map(Vec::len).collect();
    assert_eq!(counts, [1, 0, 2]);
    assert!(n3.join(format!("replaced-{old_id}/wal")).is_dir());

    let id = || nodes[0].status().unwrap().member.unwrap().node_id;
    let old_id = id();
    let segment = flip(&n1.join("snapshots"), "seg", 50_000);
    assert_contains(
        &scrub(&nodes[0])[0][0].to_string(),
        "replaced by a new segment",
    );
    wait_for("the segment is removed", || !segment.exists());
    assert_eq!(id(), old_id);

    // The repaired snapshot, segment and WAL are all that n1 has after a power loss.
    nodes[0].kill();
    fs::remove_dir_all(n1.join("store")).unwrap();
    nodes[0].restart();
    for node in &nodes {
        let is_served =
            |key| node.kv().get(&format!("k{key}")).ok() == Some(Some(noise(key, 20_000)));
        wait_for("every value is served", || (0..10).all(is_served));
    }
}

#[test]
fn compaction_frees_disk_space_without_defragmentation() {
    let world = World::new();
    let mut node = world.start("n1", "");
    let value = noise(1, 1 << 20);
    let mut kv = node.kv();
    let revisions = [0; 70].map(|_| kv.put("k", value.clone()).unwrap());
    let disk_bytes = || {
        let files = files_under(&world.data("n1")).into_iter();
        files
            .filter_map(|path| Some(512 * fs::metadata(path).ok()?.blocks()))
            .sum::<u64>()
    };
    let bytes_max = 2 * value.len() as u64 + (64 << 20);
    assert!(disk_bytes() > bytes_max);
    kv.compact(revisions[69]).unwrap();
    node.process.await_output("reclaimed disk space");
    wait_for("the files shrink", || disk_bytes() <= bytes_max);
    node.kill();
    node.restart();
    assert_eq!(node.get("k"), value);
}
