//! Clients that keep revisions across restores get the right result or an error.
//!
//! Every write has a unique value, so a client's memory is right exactly if the value is equal.

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use bytes::Bytes;
use hstore_client::txn::{self, Relation, Target};
use hstore_client::{Client, Error, ErrorCode, Fence, KeyRange, KeyValue, Read, Revision};
use hstore_harness::world::{
    Node, TIMEOUT, World, await_archived, concurrently, enable_backup, http_with, runtime, until,
};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

const KEYS: [&str; 2] = ["app/a", "app/b"];

/// What the clients remember, from all clusters so far.
#[derive(Default)]
struct Memory {
    /// A value that was read, with its revision.
    reads: Vec<KeyValue>,
    /// A copy of the keys, and the revision up to which a watch has updated it.
    mirrors: Vec<(BTreeMap<Bytes, Bytes>, Revision)>,
    /// The locks that were granted and released.
    fences: Vec<Fence>,
    wrong: BTreeMap<&'static str, usize>,
}

/// One cluster's lifetime. Like an etcd client, a new client does not know the cluster's ID.
struct Run<'a> {
    address: String,
    client: Client,
    memory: &'a mut Memory,
    rng: &'a mut StdRng,
}

impl Run<'_> {
    async fn state(&self) -> (BTreeMap<Bytes, Bytes>, Revision) {
        let revision = self.client.put("marker", "").await.unwrap();
        let mut state = BTreeMap::new();
        for key in KEYS {
            let found = self.client.get(key, Read::default()).await.unwrap().value;
            state.extend(found.map(|pair| (pair.key, pair.value)));
        }
        (state, revision)
    }

    fn expect(&mut self, what: &'static str, is_right: bool) {
        if !is_right {
            *self.memory.wrong.entry(what).or_default() += 1;
        }
    }

    /// Makes random writes. After each one, the clients use what they remember.
    async fn work(&mut self, steps: usize) {
        for _ in 0..steps {
            let key = KEYS[self.rng.random_range(0..KEYS.len())];
            let value = self.rng.random::<u64>().to_string();
            self.client.put(key, value).await.unwrap();
            let read = self.client.get(key, Read::default()).await.unwrap();
            let current = read.value.unwrap();
            assert_eq!(self.conditional_get(&current), 304);
            // A reused revision is the likeliest to mislead, so it is always among those tried.
            for old in self.memory.reads.clone() {
                let is_reused = old.mod_revision == current.mod_revision;
                if old.key == current.key && (is_reused || self.rng.random_ratio(1, 8)) {
                    self.use_revision(&old, &current).await;
                }
            }
            self.memory.reads.push(current);
            match self.rng.random_range(0..4) {
                0 => self.lock().await,
                1 => {
                    let mirror = self.state().await;
                    self.memory.mirrors.push(mirror);
                }
                _ => {}
            }
        }
        for (mirror, revision) in self.memory.mirrors.clone() {
            self.resume(mirror, revision).await;
        }
    }

    fn conditional_get(&self, pair: &KeyValue) -> u16 {
        let request = format!("GET /read/{}", pair.key.escape_ascii());
        let condition = format!("if-none-match: \"{}\"", pair.mod_revision);
        http_with(&self.address, &request, &[&condition], "").0
    }

    /// Uses the revision of `old`, whose value has been replaced by that of `current` or was lost.
    async fn use_revision(&mut self, old: &KeyValue, current: &KeyValue) {
        self.expect("If-None-Match", self.conditional_get(old) == 200);
        // A write that wrongly succeeds would hide the same fault from the next one.
        if self.rng.random() {
            let request = format!("PUT /write/{}", old.key.escape_ascii());
            let condition = format!("if-match: \"{}\"", old.mod_revision);
            let body = str::from_utf8(&current.value).unwrap();
            let (status, _) = http_with(&self.address, &request, &[&condition], body);
            self.expect("If-Match", status == 412);
        } else {
            let guard = Target::ModRevision(old.mod_revision.0);
            let guarded = self.client.transaction();
            let guarded = guarded.when(old.key.clone(), Relation::Equal, guard);
            let write = guarded.then(txn::put(old.key.clone(), current.value.clone()));
            let is_applied = write.commit().await.unwrap().succeeded;
            self.expect("compare-and-swap", !is_applied);
        }

        let read = Read {
            revision: old.mod_revision,
            ..Read::default()
        };
        let is_right = match self.client.get(old.key.clone(), read).await {
            Ok(found) => found.value.is_some_and(|it| it.value == old.value),
            Err(error) => error.code() == ErrorCode::Compacted,
        };
        self.expect("read at a revision", is_right);
    }

    async fn lock(&mut self) {
        let session = self.client.session(Duration::from_mins(1)).await.unwrap();
        let lock = session.lock("lock").await.unwrap();
        for fence in self.memory.fences.clone() {
            self.expect("fencing token", fence.token() < lock.token());
            let fenced = self.client.fenced(&fence, vec![txn::put("fenced", "")]);
            let is_refused = fenced.await.is_err();
            self.expect("fenced write", is_refused);
        }
        self.memory.fences.push(lock.fence().clone());
        lock.unlock().await.unwrap();
        session.close().await.unwrap();
    }

    /// Resumes a watch, which must fail or bring the mirror up to date with every change.
    async fn resume(&mut self, mut mirror: BTreeMap<Bytes, Bytes>, revision: Revision) {
        let (state, last) = self.state().await;
        let watch = self.client.watch(KeyRange::all());
        let mut watch = watch.from(revision.next()).begin();
        while watch.ready().await.unwrap() <= last {
            let batch = match tokio::time::timeout(TIMEOUT, watch.next()).await.unwrap() {
                Err(Error::Compacted { .. }) => return,
                batch => batch.unwrap(),
            };
            for change in batch.changes {
                if !change.pair.key.starts_with(b"app/") {
                    continue;
                }
                // The mirror must have had what this change replaces.
                let before = Read {
                    revision: Revision(change.pair.mod_revision.0 - 1),
                    ..Read::default()
                };
                let replaced = self.client.get(change.pair.key.clone(), before).await;
                let had = mirror.insert(change.pair.key, change.pair.value);
                self.expect("watch", had == replaced.unwrap().value.map(|it| it.value));
            }
        }
        self.expect("watch", mirror == state);
    }
}

fn work(node: &Node, steps: usize, memory: &mut Memory, rng: &mut StdRng) -> Revision {
    runtime().block_on(async {
        let address = node.address();
        let client = Client::connect(&[&address]).unwrap().with_timeout(TIMEOUT);
        let mut run = Run {
            address,
            client,
            memory,
            rng,
        };
        run.work(steps).await;
        run.state().await.1
    })
}

/// With `is_reversed`, both restores come first, and the directory of the second starts first.
fn check(seed: u64, is_archive: bool, is_reversed: bool) {
    let world = World::new();
    let mut memory = Memory::default();
    let mut rng = StdRng::seed_from_u64(seed);
    let mut node = world.start("n1", "");
    enable_backup(&world, &node);
    let mut sources = Vec::new();
    for file in ["first.snap", "second.snap"] {
        let revision = work(&node, 4, &mut memory, &mut rng);
        node.cli(format!("snapshot save {file}")).ok();
        sources.push(if is_archive {
            await_archived(&world, revision.0);
            format!("archive --to-revision {revision}")
        } else {
            file.to_owned()
        });
    }
    work(&node, 8, &mut memory, &mut rng);
    let restore = |data: &str, rng: &mut StdRng| {
        let source = &sources[rng.random_range(0..sources.len())];
        let command = format!("restore {source} --name n1 --data {data}");
        world.server(command).ok();
    };
    if is_reversed {
        restore("earlier", &mut rng);
    }
    for (steps, takes_earlier) in [(12, false), (16, is_reversed)] {
        node.kill();
        fs::remove_dir_all(&node.data).unwrap();
        if takes_earlier {
            fs::rename(world.path("earlier"), &node.data).unwrap();
        } else {
            restore("data-n1", &mut rng);
        }
        node.restart();
        until("the node serves", || node.kv().get("marker").ok());
        work(&node, steps, &mut memory, &mut rng);
    }
    assert!(memory.fences.len() > 2 && memory.mirrors.len() > 2);
    assert_eq!(memory.wrong, BTreeMap::new(), "seed {seed}");
}

#[test]
fn no_client_gets_a_wrong_result_across_two_restores_of_a_file() {
    concurrently(&[1, 2], |seed| check(*seed, false, false));
}

#[test]
fn no_client_gets_a_wrong_result_across_two_restores_of_an_archive() {
    concurrently(&[3, 4], |seed| check(*seed, true, false));
}

#[test]
fn no_client_gets_a_wrong_result_if_an_earlier_restore_starts_later() {
    concurrently(&[5, 6], |seed| check(*seed, *seed == 6, true));
}
