//! Fixtures for unit tests.

use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use hstore_core::auth::Principal;
use hstore_core::codec::Batch;
use hstore_core::command::{Command, Delete, Proposal, Put};
use hstore_core::id::{ClusterId, Incarnation, LeaseTime, LogId, LogIndex, NodeId, Term};
use hstore_core::key::KeyRange;
use hstore_core::membership::{Member, Membership};
use hstore_storage::disk::Disk as _;
use hstore_storage::disk::memory::MemoryDisk;
use hstore_storage::engine::memory::MemorySource;
use hstore_storage::store::{ApplyItem, LogRange, Store, StoreConfig, StoreLimits};

use crate::env::{
    Duplex, Executor, ExecutorClosed, Executors, Hello, InlineExecutors, Job, PeerAddress,
    Transport, TransportError,
};
use crate::identity::Identity;
use crate::sync::Mutex;

/// Holds reads and apply jobs until the test runs them. Other jobs run inline.
#[derive(Clone, Default)]
pub(crate) struct ManualExecutors(pub(crate) Arc<Mutex<Vec<Job>>>);

impl ManualExecutors {
    /// Runs the held jobs and returns their number.
    pub(crate) fn run_all(&self) -> usize {
        let jobs = std::mem::take(&mut *self.0.lock());
        let count = jobs.len();
        for job in jobs {
            job();
        }
        count
    }
}

impl Executors for ManualExecutors {
    fn executor(&self, name: &'static str) -> Executor {
        let this = self.clone();
        match name {
            "apply" => Executor::new(move |job| this.read(job)),
            _ => InlineExecutors.executor(name),
        }
    }

    fn read(&self, job: Job) -> Result<(), ExecutorClosed> {
        self.0.lock().push(job);
        Ok(())
    }
}

type Dialed = Result<Duplex, TransportError>;

/// A transport that calls a function for each connection attempt.
pub(crate) struct DialFn<F>(pub(crate) F);

impl<F: Fn() -> Dialed + Send + Sync> Transport for DialFn<F> {
    fn connect(&self, _to: PeerAddress, _hello: Hello) -> BoxFuture<'static, Dialed> {
        Box::pin(std::future::ready(self.0()))
    }
}

/// Returns the identity of node 1 in cluster 1.
pub(crate) fn first_node() -> Identity {
    Identity::bootstrap(ClusterId(1), "test".to_owned(), Incarnation(100))
}

pub(crate) fn log_id(index: u64) -> LogId {
    LogId {
        term: Term(1),
        leader: NodeId(1),
        index: LogIndex(index),
    }
}

/// Returns a membership of voters. Node 2 has the name `n2` and the incarnation 200.
pub(crate) fn voters(index: u64, nodes: &[u64]) -> Membership {
    let member = |node: u64| Member {
        name: format!("n{node}"),
        started_as: Some(format!("started{node}")),
        peer_address: format!("n{node}:1"),
        client_address: format!("n{node}:2"),
        incarnation: Incarnation(node * 100),
    };
    let ids = || nodes.iter().copied().map(NodeId);
    Membership {
        log_id: Some(log_id(index)),
        voters: vec![ids().collect()],
        members: ids().map(|node| (node, member(node.0))).collect(),
    }
}

pub(crate) fn encode_command(command: Command) -> Bytes {
    Proposal::new(Principal::Anonymous, command).encode()
}

pub(crate) fn open_store(disk: Arc<MemoryDisk>) -> Arc<Store> {
    let snapshots = PathBuf::from("/snapshots");
    disk.create_dir_all(&snapshots).unwrap();
    let setup = StoreConfig {
        limits: StoreLimits {
            cache_bytes: 64 << 20,
            write_buffer_bytes_max: 16 << 20,
            block_bytes: 1000,
            segment_bytes: 125_000,
            index_bytes_max: usize::MAX,
        },
        cluster_id: ClusterId(1),
        engines: Arc::new(MemorySource::new()),
        disk,
        snapshots,
        log: LogRange::default(),
    };
    Arc::new(Store::open(setup).unwrap().0)
}

pub(crate) fn batch(commands: impl IntoIterator<Item = Command>) -> ApplyItem {
    let batch = Batch {
        time: LeaseTime::default(),
        proposals: commands.into_iter().map(encode_command).collect(),
    };
    ApplyItem::Batch(batch.encode())
}

pub(crate) fn delete(keys: KeyRange) -> Command {
    Command::Delete(Delete {
        keys,
        prev_kv: false,
    })
}

pub(crate) fn put(key: &str, value: &str) -> Command {
    Command::Put(Put {
        key: Bytes::copy_from_slice(key.as_bytes()),
        value: Bytes::copy_from_slice(value.as_bytes()),
        lease: 0,
        prev_kv: false,
        ignore_value: false,
        ignore_lease: false,
    })
}
