//! Tests of the client that a request counts against, on a node whose proposal queue is full.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use hstore_core::error::ErrorCode;
use hstore_node::{Executor, ExecutorClosed, Executors, InlineExecutors, Job};
use hstore_proto::authpb::permission::Type;
use hstore_proto::etcdserverpb::kv_client::KvClient;
use hstore_proto::hstore::v1::GetLoadRequest;
use hstore_proto::hstore::v1::load_client::LoadClient;
use tonic::Status;
use tonic::transport::Channel;

use crate::testing::*;

/// The proposals that each client may add to a full queue.
const SPARE_SLOTS: usize = 8;

/// Runs jobs inline, but holds those of the state machine while it has a list for them.
#[derive(Clone, Default)]
struct Gate(Arc<Mutex<Option<Vec<Job>>>>);

impl Executors for Gate {
    fn executor(&self, name: &'static str) -> Executor {
        if name != "apply" {
            return InlineExecutors.executor(name);
        }
        let gate = self.clone();
        Executor::new(move |job| {
            match &mut *gate.0.lock().unwrap() {
                Some(held) => held.push(job),
                None => job(),
            }
            Ok(())
        })
    }

    fn read(&self, job: Job) -> Result<(), ExecutorClosed> {
        InlineExecutors.read(job)
    }
}

impl Gate {
    async fn world(&self) -> World {
        world_on(Arc::new(self.clone()), |config| config.proposals_max = 1).await
    }

    /// Stops the state machine at a command that occupies the queue.
    async fn close(&self, world: &World, token: &str) {
        *self.0.lock().unwrap() = Some(Vec::new());
        tokio::spawn(write(world.kv(), token.to_owned(), true));
        eventually(|| !self.0.lock().unwrap().as_ref().unwrap().is_empty()).await;
    }

    /// Asserts that each token, over all its connections, has the spare slots of one client.
    async fn assert_clients(&self, clients: [(&str, &[KvClient<Channel>]); 2]) {
        let mut accepted = Vec::new();
        for (token, connections) in clients {
            let writes = (0..=SPARE_SLOTS).zip(connections.iter().cycle());
            let writes = writes.map(|(n, kv)| write(kv.clone(), token.to_owned(), n < 4));
            let mut writes: FuturesUnordered<_> = writes.collect();
            let first = within(writes.next()).await.unwrap();
            assert_eq!(error_code(first), ErrorCode::Overloaded);
            accepted.push(writes);
        }
        let held = self.0.lock().unwrap().take();
        held.unwrap().into_iter().for_each(|job| job());
        let results = futures::stream::iter(accepted).flatten();
        within(results.map(Result::unwrap).count()).await;
    }
}

/// Deletes a range, which runs in a task of its own, or one key, which may take the fast path.
async fn write(mut kv: KvClient<Channel>, token: String, is_range: bool) -> Result<(), Status> {
    let delete = delete_request("w", if is_range { "x" } else { "" });
    let request = with_token(&token, delete).with(|it| it.set_timeout(HOUR));
    kv.delete_range(request).await.map(drop)
}

async fn connect_twice(world: &World) -> [KvClient<Channel>; 2] {
    let connect = || KvClient::connect(format!("http://{}", world.address));
    [connect().await.unwrap(), connect().await.unwrap()]
}

#[tokio::test]
async fn each_anonymous_connection_is_a_client() {
    let gate = Gate::default();
    let world = gate.world().await;
    let [first, second] = connect_twice(&world).await;
    gate.close(&world, "").await;
    gate.assert_clients([("", &[first]), ("", &[second])]).await;
}

#[tokio::test]
async fn each_user_is_one_client_on_shared_connections() {
    let gate = Gate::default();
    let (world, root) = with_auth(gate.world().await).await;
    world.permit(&root, "writes", Type::Write, ("w", "x")).await;
    let writer = world.authenticate("writer", "w").await.unwrap();
    let both = connect_twice(&world).await;
    gate.close(&world, &root).await;
    gate.assert_clients([(&root, &both), (&writer, &both)])
        .await;
}

#[tokio::test]
async fn slow_scan_is_charged_before_it_ends() {
    let gate = Gate::default();
    let world = gate.world().await;
    world.put("k", "").await;
    gate.close(&world, "").await;
    let mut kv = world.kv();
    let mut load = LoadClient::new(world.channel.clone());
    within(async {
        loop {
            let scan = kv.range(all_keys().with(|it| it.min_mod_revision = 999));
            let result = tokio::time::timeout(Duration::from_millis(200), scan).await;
            assert!(!matches!(result, Ok(Ok(_))));
            let report = ok(load.get_load(GetLoadRequest::default()).await);
            if report.clients.iter().any(|client| client.keys > 0.0) {
                break;
            }
        }
    })
    .await;
}
