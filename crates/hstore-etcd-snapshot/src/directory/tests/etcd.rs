//! Compares the conversion with what etcd itself recovers from the same directory.

use std::fs;
use std::net::{Ipv4Addr, TcpListener};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::Duration;

use hstore_core::record::Record;
use hstore_proto::etcdserverpb as pb;
use hstore_proto::etcdserverpb::auth_client::AuthClient;
use hstore_proto::etcdserverpb::cluster_client::ClusterClient;
use hstore_proto::etcdserverpb::kv_client::KvClient;
use hstore_proto::etcdserverpb::lease_client::LeaseClient;
use hstore_storage::os::OsDisk;
use prost::Message as _;
use tempfile::TempDir;
use tonic::transport::{Channel, Endpoint};

use super::workload::{Workload, put};
use super::{Dir, Segment, keys, records};
use crate::directory::wire::{self, Operation};
use crate::{EtcdSnapshot, password};

const DEADLINE: Duration = Duration::from_mins(1);

/// Returns the restore programs of etcd 3.5 and of the system's etcd. Each is next to its server.
fn installations() -> impl Iterator<Item = PathBuf> {
    let target = std::env::var_os("CARGO_TARGET_DIR").unwrap_or("target".into());
    let target = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../..")
        .join(target);
    let tools = [
        target.join("tools/etcd/bin/etcdutl"),
        "/usr/bin/etcdctl".into(),
    ];
    tools.into_iter().filter(|tool| {
        let exists = tool.is_file() && tool.with_file_name("etcd").is_file();
        if !exists {
            skip(&format!("{} is missing", tool.display()));
        }
        exists
    })
}

/// Like `hstore_harness::tools::skip`, on which this crate cannot depend.
#[allow(clippy::print_stderr, reason = "reports a skipped case")]
fn skip(reason: &str) {
    eprintln!("not run: {reason}");
    assert!(std::env::var_os("CI").is_none(), "run .ci/install-tools");
    if let Some(path) = std::env::var_os("HSTORE_NOT_RUN") {
        let test = std::thread::current();
        let line = format!("etcd-snapshot\t{}\t{reason}\n", test.name().unwrap());
        let mut notes = std::fs::File::options().append(true).open(path).unwrap();
        std::io::Write::write_all(&mut notes, line.as_bytes()).unwrap();
    }
}

fn free_urls<const N: usize>() -> [String; N] {
    let ports = [(); N].map(|()| hstore_links::take_port(&[Ipv4Addr::LOCALHOST]).unwrap());
    ports.map(|port| format!("http://127.0.0.1:{port}"))
}

/// A process that is killed on drop.
struct Etcd(Child);

impl Etcd {
    /// Returns once etcd serves clients, which is after it has replayed its log.
    async fn start(tool: &Path, dir: &Dir, flag: &str) -> (Etcd, Channel) {
        let [client, peer] = free_urls();
        let log = dir.0.path().join("log");
        let flags = format!(
            "--name=m --data-dir=. --initial-cluster=m={peer} --listen-peer-urls={peer} \
             --initial-advertise-peer-urls={peer} --listen-client-urls={client} \
             --advertise-client-urls={client} --heartbeat-interval=10 --election-timeout=100 \
             --unsafe-no-fsync --bcrypt-cost=4 --logger=zap --log-level=panic {flag}"
        );
        let mut command = Command::new(tool.with_file_name("etcd"));
        command.args(flags.split(' ')).current_dir(&dir.0);
        let mut etcd = Etcd(
            command
                .stderr(fs::File::create(&log).unwrap())
                .spawn()
                .unwrap(),
        );
        let channel = Endpoint::from_shared(client)
            .unwrap()
            .timeout(DEADLINE)
            .connect_lazy();
        let mut kv = KvClient::new(channel.clone());
        let ready = async {
            while kv.put(put("", "")).await.unwrap_err().code() != tonic::Code::InvalidArgument {
                assert!(
                    etcd.0.try_wait().unwrap().is_none(),
                    "{}",
                    fs::read_to_string(&log).unwrap()
                );
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        tokio::time::timeout(DEADLINE, ready).await.unwrap();
        (etcd, channel)
    }
}

impl Drop for Etcd {
    fn drop(&mut self) {
        let _exited = self.0.kill().and_then(|()| self.0.wait());
    }
}

/// Sends requests, which etcd may reject.
async fn send(channel: &Channel, workload: &mut Workload, count: usize) {
    let mut kv = KvClient::new(channel.clone());
    let mut lease = LeaseClient::new(channel.clone());
    for _ in 0..count {
        match workload.operation(true) {
            Operation::Put(request) => drop(kv.put(request).await),
            Operation::DeleteRange(request) => drop(kv.delete_range(request).await),
            Operation::Txn(request) => drop(kv.txn(request).await),
            Operation::Compaction(request) => drop(kv.compact(request).await),
            Operation::LeaseGrant(request) => drop(lease.lease_grant(request).await),
            Operation::LeaseRevoke(request) => drop(lease.lease_revoke(request).await),
            _ => unreachable!(),
        }
    }
}

/// Appends an entry to etcd's WAL, overwrites it with `requests`, and ends with a torn record.
fn append(dir: &Dir, requests: &[wire::Request]) {
    let path = dir.path("wal/0000000000000000-0000000000000000.wal");
    let file = fs::File::options()
        .read(true)
        .write(true)
        .open(path)
        .unwrap();
    let mut segment = Segment::default();
    let mut offset = 0;
    let mut len = [0; 4];
    while file.read_exact_at(&mut len, offset).is_ok() && len != [0; 4] {
        let mut record = vec![0; u32::from_le_bytes(len) as usize];
        file.read_exact_at(&mut record, offset + 8).unwrap();
        segment.crc = wire::Record::decode(&record[..]).unwrap().crc;
        offset += 8 + record.len().next_multiple_of(8) as u64;
    }
    let log = dir.open().unwrap().log;
    let wire::LogId { index, term } = log.last();
    segment = segment
        .after(index, term)
        .put("lost")
        .after(index, term + 1)
        .commit(index);
    for request in requests {
        segment = segment.entry(wire::ENTRY_NORMAL, request);
    }
    let bytes = segment.put(&"torn".repeat(500)).bytes;
    file.write_all_at(&bytes[..bytes.len() - 1500], offset)
        .unwrap();
    // etcd copies the whole file when it repairs it.
    file.set_len(offset + bytes.len() as u64).unwrap();
}

/// Describes the state line by line, without the history that a compaction removes eventually.
fn describe(mut snapshot: EtcdSnapshot) -> Vec<String> {
    let records = records(&snapshot);
    let compacted = snapshot.contents.compacted;
    let (old, new) =
        records.split_at(records.partition_point(|r| r.meta.mod_revision <= compacted));
    let is_kept = |r: &&Record| {
        !r.meta.is_tombstone() && old.iter().rfind(|last| last.key == r.key) == Some(r)
    };
    let mut lines: Vec<_> = old
        .iter()
        .filter(is_kept)
        .chain(new)
        .map(|r| format!("{r:?}"))
        .collect();
    // Each replay of etcd 3.4's log chooses a new salt.
    let alice = snapshot.accounts.users.remove(0).password;
    assert_eq!(
        password::verify("secret", str::from_utf8(&alice).unwrap()),
        Some(true)
    );
    let EtcdSnapshot {
        accounts,
        leases,
        mut contents,
        ..
    } = snapshot;
    contents.len_bytes = 0;
    contents.records = 0;
    lines.push(format!(
        "{contents:?} {leases:?} {} {:?} {:?}",
        accounts.revision, accounts.users, accounts.roles
    ));
    lines
}

#[tokio::test]
async fn replay_matches_etcd() {
    let seed = std::env::var("SEED").map_or(1, |seed| seed.parse().unwrap());
    for tool in installations() {
        let dir = Dir(TempDir::new().unwrap());
        let is_old = tool.ends_with("etcdctl");
        let mut workload = Workload { seed, is_old };
        let (etcd, channel) = Etcd::start(&tool, &dir, "--backend-batch-interval=1h").await;
        send(&channel, &mut workload, 200).await;
        let alice = pb::AuthUserAddRequest {
            name: "alice".into(),
            password: "secret".into(),
            ..Default::default()
        };
        AuthClient::new(channel.clone())
            .user_add(alice)
            .await
            .unwrap();
        KvClient::new(channel).put(put("last", "")).await.unwrap();
        dir.assert_refused("stop etcd first");
        drop(etcd);
        // The second round starts from a database with users, roles and an auth revision.
        for _ in 0..2 {
            append(&dir, &workload.requests(2000));
            // The workload has entries that other patch releases decide differently.
            let replay =
                crate::directory::replay::run(dir.open().unwrap(), 0, &mut |_| (), &mut |_| Ok(()));
            let replayed = replay.unwrap().state;
            assert!(replayed.replayed.len() > 100);
            let replayed = describe(replayed);
            drop(Etcd::start(&tool, &dir, "--backend-batch-limit=1").await);
            let recovered = EtcdSnapshot::open(&OsDisk::new(), &dir.path("snap/db"), &mut |_| ());
            for (ours, theirs) in replayed.iter().zip(&describe(recovered.unwrap())) {
                assert_eq!(ours, theirs, "{}", tool.display());
            }
        }
    }
}

#[tokio::test]
async fn checksums_reproduce_the_hashes_of_etcd() {
    for tool in installations() {
        let dir = Dir(TempDir::new().unwrap());
        let is_old = tool.ends_with("etcdctl");
        let (etcd, channel) = Etcd::start(&tool, &dir, "--backend-batch-interval=1h").await;
        let mut kv = KvClient::new(channel.clone());
        send(&channel, &mut Workload { seed: 2, is_old }, 200).await;
        let mut hashes = Vec::new();
        for key in ["a", "b", "a"] {
            kv.put(put(key, &"v".repeat(5000))).await.unwrap();
            let mut client = pb::maintenance_client::MaintenanceClient::new(channel.clone());
            hashes.push(
                client
                    .hash_kv(pb::HashKvRequest::default())
                    .await
                    .unwrap()
                    .into_inner(),
            );
        }
        // etcd stores its commit index with the next entry.
        kv.put(put("last", "")).await.unwrap();
        drop(etcd);
        let checksums = dir.checksums();
        for response in hashes {
            let revision = response.header.unwrap().revision;
            let matches = |hash| checksums.matches_etcd(response.compact_revision, revision, hash);
            assert!(response.compact_revision > 0);
            assert_eq!(
                [response.hash, !response.hash].map(matches),
                [Some(true), Some(false)]
            );
        }
    }
}

#[tokio::test]
async fn members_are_recovered_after_a_snapshot_and_after_a_restore() {
    for tool in installations() {
        let dir = Dir(TempDir::new().unwrap());
        let (etcd, channel) = Etcd::start(&tool, &dir, "--snapshot-count=3").await;
        let mut cluster = ClusterClient::new(channel.clone());
        let mut kv = KvClient::new(channel);
        // etcd dials the learner, so its port stays reserved.
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let urls = vec![format!("http://{}", listener.local_addr().unwrap())];
        let add = pb::MemberAddRequest {
            peer_ur_ls: urls.clone(),
            is_learner: true,
        };
        let added = cluster.member_add(add).await.unwrap().into_inner();
        let header = added.header.unwrap();
        let id = added.member.unwrap().id;
        // etcd may drop a membership change that directly follows another.
        kv.put(put("k", "")).await.unwrap();
        cluster
            .member_update(pb::MemberUpdateRequest {
                id,
                peer_ur_ls: urls.clone(),
            })
            .await
            .unwrap();
        let mut written = "k".to_owned();
        while fs::read_dir(dir.path("snap")).unwrap().count() < 6 {
            assert!(written.len() < 10_000, "etcd takes no snapshots");
            kv.put(put("k", "")).await.unwrap();
            written.push('k');
        }
        drop(etcd);
        let mut s = dir.open().unwrap().summary;
        s.members.sort_by_key(|member| member.is_learner);
        assert_eq!(
            (s.cluster_id, s.member_id),
            (header.cluster_id, header.member_id)
        );
        let members = s.members.iter().map(|m| (m.id, &*m.name, m.is_learner));
        assert!(
            members.eq([(s.member_id, "m", false), (id, "", true)]),
            "{s:?}"
        );
        assert_eq!((&s.members[1].peer_urls, dir.keys()), (&urls, written));

        let [a, b] = free_urls();
        let arguments = format!(
            "snapshot restore snap/db --skip-hash-check --data-dir=new --wal-dir=new-wal --name=a \
             --initial-cluster=a={a},b={b} --initial-advertise-peer-urls={a}"
        );
        let output = Command::new(&tool)
            .args(arguments.split(' '))
            .current_dir(dir.path(""))
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
        let open =
            |wal| crate::EtcdDirectory::open(&dir.path("new"), Some(&dir.path(wal)), &mut |_| ());
        assert!(open("wal").is_err());
        let restored = open("new-wal").unwrap();
        let mut s = restored.summary().clone();
        s.members.sort_by_key(|member| member.id != s.member_id);
        assert!(
            s.members.iter().map(|m| &m.peer_urls).eq(&[[a], [b]]),
            "{s:?}"
        );
        assert_eq!((s.last_term, s.last_index, s.commit_index), (1, 2, 2));
        let original = EtcdSnapshot::open(&OsDisk::new(), &dir.path("snap/db"), &mut |_| ());
        assert_eq!(
            keys(&restored.replay(0, None, &mut |_| ()).unwrap().0),
            keys(&original.unwrap())
        );
    }
}
