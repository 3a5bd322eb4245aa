//! Full, failing and corrupted disks, and loss of quorum.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bytes::Bytes;
use hstore_harness::world::{
    Disk, Journal, Kv, Node, STRACE, World, Writers, assert_code, await_leader, code_of,
    files_under, noise, probe, require, until, wait_for,
};
use tonic::Code;

/// Size of a WAL segment's preamble; see docs/formats.md.
const PREAMBLE_BYTES: usize = 16;
/// Size of a record header. The payload follows, padded to eight bytes.
const HEADER_BYTES: usize = 56;

/// A description, a path substring that selects files, and a function that damages each of them.
type Corruption<'a> = (&'a str, &'a str, &'a dyn Fn(&Path));

/// Writes `count` keys named `k/<n>` and returns the pairs.
fn fill(node: &Node, count: usize) -> BTreeMap<Bytes, Bytes> {
    let mut kv = node.kv();
    (0..count)
        .map(|n| {
            let key = Bytes::from(format!("k/{n:05}"));
            let value = Bytes::from(format!("value {n}"));
            kv.put(key.clone(), value.clone()).unwrap();
            (key, value)
        })
        .collect()
}

/// Asserts that the node fails without a panic, and names `error` in its last lines.
#[track_caller]
fn assert_stops_with(node: &mut Node, error: &str) {
    let (code, output) = node.wait_exit();
    assert!(code != 0 && !output.contains("panicked"), "{output}");
    let mut last = output.trim_end().lines().rev().take(4);
    assert!(last.any(|line| line.contains(error)), "{output}");
}

pub(crate) fn last_segment(data: &Path) -> PathBuf {
    let mut files = files_under(&data.join("wal")).into_iter();
    let last = files.rfind(|path| path.extension().is_some_and(|end| end == "wal"));
    last.expect("a log has a segment")
}

/// Returns the start offset of each record in a segment, followed by the end of the last one.
fn record_offsets(bytes: &[u8]) -> Vec<usize> {
    let number =
        |offset: usize| u32::from_le_bytes(bytes[offset..offset + 4].try_into().unwrap()) as usize;
    let mut offset = PREAMBLE_BYTES;
    let mut starts = vec![offset];
    // Each record stores its own offset. A mismatch marks the end of the log.
    while offset + HEADER_BYTES <= bytes.len() && number(offset + 16) == offset {
        offset += HEADER_BYTES + number(offset + 4).next_multiple_of(8);
        starts.push(offset);
    }
    assert!(
        starts.len() > 2,
        "the test must match the current WAL format"
    );
    starts
}

#[test]
fn full_disk_stops_the_node_without_data_loss() {
    let world = World::new();
    let mount = require!(Disk::tmpfs(world.dir(), "mount", "size=200m"));
    let mut node = world
        .launch_in("n1", &mount.path().join("data"), "start")
        .ready();
    let mut kv = node.kv();
    let pair = |n: u64| (format!("big/{n:04}"), noise(n, 1 << 20));
    let mut put = |(key, value)| kv.put(key, value).is_ok();
    assert!((0..5).map(pair).all(&mut put));
    // Another program takes the node's reserve. Even rejected writes then need a snapshot.
    let filler = fs::File::create(mount.path().join("filler")).unwrap();
    let mut acknowledged = 5;
    wait_for("the node stops", || {
        std::io::copy(&mut std::io::repeat(0), &mut &filler).unwrap_err();
        acknowledged += u64::from(put(pair(acknowledged)));
        node.process.has_exited()
    });
    assert_stops_with(&mut node, "disk_full");

    mount.remount("size=1200m").unwrap();
    node.restart();
    let mut kv = node.kv();
    for (key, value) in (0..acknowledged).map(pair) {
        assert!(kv.get(&key).unwrap() == Some(value), "{key}");
    }
    until("the alarm is cleared", || kv.put("after", "1").ok());
}

#[test]
fn full_disk_at_first_start_is_reported() {
    let world = World::new();
    let _mount = require!(Disk::tmpfs(world.dir(), "mount", "size=256k"));
    let output = world.server("start --data mount/data");
    output.failed(1, "disk_full");
}

#[test]
fn failed_sync_stops_the_node_without_data_loss() {
    require!(probe(STRACE));
    for call in [3, 40] {
        let world = World::new();
        let first = world.start("n1", "");
        let mut expected = fill(&first, 20);
        let address = first.address();
        drop(first);
        let command = world.strace("fdatasync,fsync", &format!("error=EIO:when={call}+"));
        let mut node = world.launch_with("n1", command, "start");
        let mut kv = Kv::connect(&address);
        let mut n = 0;
        while !node.process.has_exited() {
            let key = Bytes::from(format!("e/{n}"));
            let value = Bytes::from(format!("{n}"));
            match kv.put_within(key.clone(), value.clone(), Duration::from_secs(2)) {
                Ok(_) => drop(expected.insert(key, value)),
                Err(_) => std::thread::sleep(Duration::from_millis(20)),
            }
            n += 1;
            assert!(n < 4_000, "the failed sync must stop the node");
        }
        assert_stops_with(&mut node, "disk_failed");

        let node = world.start("n1", "");
        let actual = node.scan(b"");
        for (key, value) in &expected {
            assert_eq!(actual.get(key), Some(value), "lost {key:?}");
        }
    }
}

#[test]
fn torn_wal_tail_is_truncated_without_data_loss() {
    let world = World::new();
    let mut node = world.start("n1", "");
    let expected = fill(&node, 100);
    node.kill();
    let path = last_segment(&node.data);
    let original = fs::read(&path).unwrap();
    let starts = record_offsets(&original);
    let end = *starts.last().unwrap();
    // A partially written record, as left by a crash.
    let torn = {
        let from = starts[starts.len() - 2];
        let to = end;
        let mut half = original[from..from + (to - from) / 2].to_vec();
        half[16..20].copy_from_slice(&(end as u32).to_le_bytes());
        half
    };
    for tail in [torn, vec![0xa5; 300]] {
        let mut bytes = original.clone();
        bytes.resize(bytes.len().max(end + tail.len()), 0);
        bytes[end..end + tail.len()].copy_from_slice(&tail);
        fs::write(&path, &bytes).unwrap();
        let mut node = world.start("n1", "");
        assert_eq!(node.scan(b"k/"), expected);
        node.kv().put("after", "1").expect("the WAL accepts writes");
        node.kill();
        let mut node = world.start("n1", "");
        assert_eq!(node.get("after"), "1");
        node.kill();
        fs::write(&path, &original).unwrap();
    }
}

#[test]
fn bit_flip_in_the_only_copy_of_an_entry_is_reported_as_corruption() {
    let world = World::new();
    let mut node = world.start("n1", "");
    let expected = fill(&node, 100);
    node.stop();
    fs::remove_dir_all(node.data.join("store")).unwrap();
    let path = last_segment(&node.data);
    let original = fs::read(&path).unwrap();
    let starts = record_offsets(&original);
    let middle = starts[starts.len() / 2];
    for offset in [middle + 1, middle + 20, middle + HEADER_BYTES + 3] {
        let mut bytes = original.clone();
        bytes[offset] ^= 0x10;
        fs::write(&path, &bytes).unwrap();
        let output = world.server("start --name n1 --data data-n1");
        output.failed(1, "data_corrupt");
        assert_eq!(
            fs::read(&path).unwrap(),
            bytes,
            "a failed start changes nothing"
        );
    }
    fs::write(&path, &original).unwrap();
    let node = world.start("n1", "");
    assert_eq!(node.scan(b"k/"), expected);
}

#[test]
fn damaged_or_missing_store_is_rebuilt() {
    let world = World::new();
    let mut node = world.start("n1", "--snapshot-log-bytes 1MiB");
    let expected = fill(&node, 500);
    let garbage = |file: &Path| {
        let len = fs::metadata(file).unwrap().len() as usize;
        let garbage: Vec<u8> = (0..len).map(|n| (n * 131 % 251) as u8).collect();
        fs::write(file, garbage).unwrap();
    };
    let halve = |file: &Path| {
        let len = fs::metadata(file).unwrap().len();
        let file = fs::File::options().write(true).open(file).unwrap();
        file.set_len(len / 2).unwrap();
    };
    let remove = |file: &Path| fs::remove_file(file).unwrap();
    let corruptions: [Corruption<'_>; 6] = [
        ("sled's files are garbage", "/engine-", &garbage),
        ("sled's files are truncated", "/engine-", &halve),
        ("sled's files are missing", "/engine-", &remove),
        ("the pointer is garbage", "/CURRENT", &garbage),
        ("the markers are garbage", ".marker", &garbage),
        ("everything is missing", "", &remove),
    ];
    for (description, pattern, corrupt) in corruptions {
        node.stop();
        let files = files_under(&node.data.join("store"));
        let selected: Vec<_> = files
            .iter()
            .filter(|file| file.to_string_lossy().contains(pattern))
            .collect();
        assert!(
            !selected.is_empty(),
            "a stopped node has a working store: {files:?}"
        );
        for file in selected {
            corrupt(file);
        }
        node = world.start("n1", "");
        assert_eq!(node.scan(b"k/"), expected, "{description}");
    }
}

#[test]
fn minority_reports_no_quorum_within_the_deadline_and_recovers() {
    let world = World::new();
    let mut nodes = world.cluster(3, "");
    nodes[0].put("before", "1");
    until("the write is replicated", || {
        let mut kv = nodes[2].kv();
        kv.get_serializable("before").ok()?
    });
    let mut lost: Vec<Node> = nodes.drain(..2).collect();
    lost.iter_mut().for_each(Node::kill);
    let survivor = &nodes[0];
    let mut kv = survivor.kv();
    // A write that is in flight when the leader dies fails with an unknown outcome instead.
    until("the survivor reports no_quorum", || {
        let status = kv.put_within("x", "1", Duration::from_secs(2)).err()?;
        (code_of(&status).1 == "no_quorum").then_some(())
    });
    let deadline = Duration::from_secs(3);
    // Each request waits for its whole deadline, so they wait together.
    std::thread::scope(|scope| {
        scope.spawn(|| {
            survivor.cli("set x 1").failed(5, "no_quorum");
        });
        // On a busy host the node's error may arrive late, but the read never returns a value.
        scope.spawn(|| {
            wait_for("a linearizable read reports no_quorum", || {
                let read = survivor.kv().get_within("before", deadline);
                code_of(&read.expect_err("a read needs a majority")).1 == "no_quorum"
            });
        });
        let started_at = Instant::now();
        let write = kv.put_within("x", "1", deadline);
        let elapsed = started_at.elapsed();
        let status = write.expect_err("there is no majority");
        assert_code(&status, Code::Unavailable, "no_quorum");
        assert!(elapsed <= deadline, "the response took {elapsed:?}");
    });
    let stale = kv
        .get_serializable("before")
        .expect("a serializable read needs no majority");
    assert_eq!(stale, Some(Bytes::from_static(b"1")));
    let rows = survivor.members().expect("the node lists the members");
    assert_eq!(rows.len(), 3, "unreachable members are listed");
    assert_eq!(rows.iter().filter(|row| row.reachable).count(), 1);

    lost[0].restart();
    until("writes resume with a majority", || kv.put("x", "2").ok());
}

#[test]
fn corrupt_follower_heals_without_affecting_other_nodes() {
    let world = World::new();
    let mut nodes = world.cluster(3, "");
    let journal = Journal::default();
    let follower = (await_leader(&nodes) + 1) % 3;
    nodes[follower].stop();
    let path = last_segment(&nodes[follower].data);
    let original = fs::read(&path).unwrap();
    let starts = record_offsets(&original);
    let mut bytes = original;
    bytes[starts[starts.len() / 2] + 1] ^= 1;
    fs::write(&path, &bytes).unwrap();
    let _restarted = world.launch(&nodes[follower].name, "start");
    let others: Vec<_> = (0..3)
        .filter(|n| *n != follower)
        .map(|n| nodes[n].address())
        .collect();
    let writers = Writers::start(&journal, &others, 2);
    writers.await_writes(100);
    writers.stop();
    for node in &nodes {
        let keys = until("the node serves", || node.kv().scan(b"").ok());
        journal.check(&keys, &node.name);
    }
}
