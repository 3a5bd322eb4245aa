//! Imports the host's word list and documentation through a follower while the leader is killed,
//! then adds an empty node.

use std::collections::BTreeMap;
use std::fs;
use std::io::Write as _;
use std::path::Path;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use hstore_harness::world::{TIMEOUT, World, await_leader, poll, require};

const WORDS: &str = "/usr/share/dict/american-english";
const DOCUMENTS: &str = "/usr/share/doc";
/// Larger files are skipped to stay within the request size limit.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// `HSTORE_TEST_DOCUMENTS_MB` limits the total size of the documents; `cargo xtask soak` uses 80.
#[test]
fn real_words_and_documents_survive_a_dead_leader_and_reach_a_new_node() {
    let words = require!(fs::read(WORDS).or(Err("no word list found (package wamerican)")));
    let mut expected = BTreeMap::new();
    for (number, word) in words.split(|byte| *byte == b'\n').enumerate() {
        if !word.is_empty() {
            let value = Bytes::from((number + 1).to_string());
            expected.insert(Bytes::copy_from_slice(word), value);
        }
    }
    load_documents(Path::new(DOCUMENTS), &mut expected);
    let world = World::with_default_failover();
    let mut nodes = world.cluster(3, "");
    let follower = (await_leader(&nodes) + 1) % 3;
    let input = world.path("input.jsonl");
    write_lines(&input, &expected);

    let mut import = world.spawn(
        "import",
        &mut nodes[follower].cli_command("import input.jsonl"),
    );
    let half = expected.len() as u64 / 2;
    // Counting the keys with a range request would scan the store on every poll.
    poll("half of the keys are imported", TIMEOUT * 5, || {
        (nodes[follower].status()?.store?.keys >= half).then_some(())
    })
    .unwrap();
    let leader = await_leader(&nodes);
    assert_ne!(
        leader, follower,
        "the import does not go through the leader"
    );
    let mut dead = nodes.remove(leader);
    dead.kill();
    let status = poll("the import ends", TIMEOUT * 5, || import.exit_status()).unwrap();
    assert!(status.success(), "the import survives the failover");

    dead.restart();
    nodes.push(dead);
    let fourth = world.join("n4", &nodes[0], "");
    nodes.push(fourth);
    nodes[0].await_voters(4);

    let mut exports = Vec::new();
    for node in &nodes {
        let actual = node.scan(b"");
        assert_eq!(actual.len(), expected.len(), "{}", node.name);
        for (key, value) in &expected {
            assert_eq!(actual.get(key), Some(value), "{} at {key:?}", node.name);
        }
        let output = node.cli("export");
        assert_eq!(output.code, 0, "{}", output.stderr);
        exports.push((node.name.clone(), output.stdout_bytes));
    }
    for (name, export) in &exports[1..] {
        assert!(
            *export == exports[0].1,
            "the export of {name} differs from that of {}",
            exports[0].0
        );
    }
}

/// Adds the files under `dir` that fit the size limits to `pairs`, keyed by path.
fn load_documents(dir: &Path, pairs: &mut BTreeMap<Bytes, Bytes>) {
    let mut pending = vec![dir.to_path_buf()];
    let megabytes: usize =
        std::env::var("HSTORE_TEST_DOCUMENTS_MB").map_or(8, |it| it.parse().unwrap());
    let mut total = 0;
    while let Some(dir) = pending.pop() {
        let mut entries: Vec<_> = fs::read_dir(&dir).into_iter().flatten().flatten().collect();
        entries.sort_by_key(fs::DirEntry::file_name);
        for entry in entries {
            let path = entry.path();
            let Ok(metadata) = fs::symlink_metadata(&path) else {
                continue;
            };
            if metadata.is_dir() {
                pending.push(path);
            } else if metadata.is_file()
                && metadata.len() <= FILE_BYTES_MAX
                && total + metadata.len() as usize <= megabytes << 20
                && let Ok(content) = fs::read(&path)
            {
                total += content.len();
                let key = path.into_os_string().into_encoded_bytes();
                pairs.insert(key.into(), content.into());
            }
        }
    }
}

/// Writes `pairs` in the JSON Lines format that `import` reads.
fn write_lines(path: &Path, pairs: &BTreeMap<Bytes, Bytes>) {
    let mut file = std::io::BufWriter::new(fs::File::create(path).unwrap());
    for (key, value) in pairs {
        let mut line = serde_json::Map::new();
        for (name, bytes) in [("key", key), ("value", value)] {
            match std::str::from_utf8(bytes) {
                Ok(text) => line.insert(name.to_owned(), text.into()),
                Err(_) => line.insert(format!("{name}_b64"), BASE64_STANDARD.encode(bytes).into()),
            };
        }
        serde_json::to_writer(&mut file, &line).unwrap();
        file.write_all(b"\n").unwrap();
    }
    file.flush().unwrap();
}
