//! Tests of changes, user functions and named options. The first node is the leader.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use hstore_core::auth::{AuthCommand, Principal, TokenKey};
use hstore_core::change::{Change, Function, Query};
use hstore_core::command::{Command, Proposal, Put, RequestId};
use hstore_core::error::ErrorCode;
use hstore_core::functions::FUNCTIONS_MAX;
use hstore_core::id::{Incarnation, LogId, LogIndex, NodeId, Term};
use hstore_core::limits::Limits;
use hstore_core::machine::Machine;
use hstore_core::membership::{Member, Membership};
use hstore_core::outcome::Refusal;
use hstore_core::write_options::WriteOptions;
use hstore_node::{Identity, Node};
use hstore_storage::disk::Disk as _;
use hstore_storage::store::{InitialSnapshotWriter, NewCluster};
use tokio::time::{Instant, sleep, timeout};

use super::{CLUSTER, DATA, Host, PausableExecutors, cluster, deadline, until};

const COUNTER: &str = include_str!("../../../../examples/functions/counter.wat");
const LOOP: &str = include_str!("../../../../examples/functions/loop.wat");
const TRAP: &str = r#"(module (func (export "change") unreachable))"#;

/// The names of the leader's executors.
const FAST: &str = "functions";
const SLOW: &str = "slow functions";

#[derive(Clone)]
struct Request {
    principal: Principal,
    change: Change,
    id: Option<RequestId>,
    deadline: Instant,
}

fn builtin(function: Function) -> Request {
    Request {
        principal: Principal::Node,
        change: Change::new("k".into(), function, Query::NewValue),
        id: None,
        deadline: deadline(),
    }
}

fn increment() -> Request {
    let delta = 1;
    let min = None;
    let max = None;
    builtin(Function::Increment { delta, min, max })
}

fn call(name: &str) -> Request {
    let name = name.to_owned();
    let argument = Bytes::new();
    builtin(Function::User { name, argument })
}

impl Request {
    fn on(mut self, key: &str) -> Request {
        self.change.key = key.to_owned().into();
        self
    }

    fn with_id(mut self, client: u64) -> Request {
        self.id = Some(RequestId {
            client,
            sequence: 1,
            acknowledged_below: 0,
            start_index: LogIndex(0),
        });
        self
    }

    /// Returns the result of the query, or the name of the failure or error.
    async fn send(self, node: &Node) -> String {
        let limits = Limits::default();
        let changing = node.change(
            &self.principal,
            self.change,
            self.id,
            WriteOptions::default(),
            &limits,
            self.deadline,
        );
        match changing.await {
            Ok(Ok((_, Ok(changed)))) => String::from_utf8(changed.result.unwrap().into()).unwrap(),
            Ok(Ok((_, Err(failure)))) => failure.reason().to_owned(),
            Ok(Err(refusal)) => refusal.code().to_string(),
            Err(error) => error.code().to_string(),
        }
    }
}

/// Starts a cluster with the function `counter`.
async fn setup() -> (Vec<Host>, Vec<Node>, PausableExecutors) {
    let (hosts, nodes) = cluster().await;
    add(&nodes[1], "counter", COUNTER).await;
    let executors = hosts[0].network.executors.clone();
    (hosts, nodes, executors)
}

async fn add(node: &Node, name: &str, text: &str) {
    let module = wat::parse_str(text).unwrap().into();
    let adding = node.add_function(&Principal::Node, name, module, deadline());
    adding.await.unwrap().unwrap();
}

async fn run(node: &Node, command: Command) {
    let proposal = Proposal::new(Principal::Node, command);
    let (_header, outcome) = node.submit(proposal, deadline()).await.unwrap();
    outcome.result.unwrap();
}

fn put(key: &'static str, value: impl Into<Bytes>) -> Command {
    Command::Put(Put {
        key: key.into(),
        value: value.into(),
        lease: 0,
        prev_kv: false,
        ignore_value: false,
        ignore_lease: false,
    })
}

async fn send_all(node: &Node, requests: impl IntoIterator<Item = Request>) -> Vec<String> {
    join_all(requests.into_iter().map(|request| request.send(node))).await
}

fn sorted(results: &[String]) -> Vec<u64> {
    let mut numbers: Vec<u64> = results.iter().map(|it| it.parse().expect(it)).collect();
    numbers.sort_unstable();
    numbers
}

#[tokio::test(start_paused = true)]
async fn concurrent_calls_share_entries_and_each_takes_one_revision() {
    let (_hosts, nodes, _lanes) = setup().await;
    let before = nodes[0].status();
    let results = join_all(
        nodes
            .iter()
            .map(|node| send_all(node, vec![call("counter"); 20])),
    )
    .await;
    assert_eq!(sorted(&results.concat()), (1..=60).collect::<Vec<_>>());
    let entries = nodes[0].status().applied.unwrap().index.0 - before.applied.unwrap().index.0;
    assert!(entries <= 6, "{entries} entries");
    let mut query = call("counter");
    query.change.query = Query::Function(Bytes::new());
    let limits = Limits::default();
    let changing = nodes[2].change(
        &Principal::Node,
        query.change,
        None,
        WriteOptions::default(),
        &limits,
        deadline(),
    );
    let changed = changing.await.unwrap().unwrap().1.unwrap();
    assert_eq!(
        (changed.revision.0, changed.result),
        (62, Some("61".into()))
    );
}

#[tokio::test(start_paused = true)]
async fn call_that_is_not_applied_does_not_affect_its_successors() {
    let (_hosts, nodes, _lanes) = setup().await;
    add(&nodes[0], "trap", TRAP).await;
    let user = "root".into();
    let role = "root".into();
    let name = "root".into();
    let password = None;
    for command in [
        AuthCommand::UserAdd { name, password },
        AuthCommand::GrantRole { user, role },
        AuthCommand::Enable {
            key: TokenKey([1; 32]),
        },
    ] {
        run(&nodes[0], Command::Auth(command)).await;
    }
    let counter = || call("counter");
    assert_eq!(counter().with_id(1).send(&nodes[2]).await, "1");
    let principal = Principal::Anonymous;
    let (requests, expected): (Vec<_>, Vec<_>) = [
        (counter(), "2"),
        (
            Request {
                principal,
                ..counter()
            },
            "user_empty",
        ),
        (call("trap"), "trap"),
        (call("missing"), "function_not_found"),
        (counter().with_id(2), "3"),
        (counter().with_id(1), "1"),
        (counter(), "4"),
        (counter().with_id(2), "3"),
        (counter(), "5"),
    ]
    .into_iter()
    .unzip();
    assert_eq!(send_all(&nodes[1], requests).await, expected);
    assert_eq!(increment().send(&nodes[0]).await, "6");
}

/// Queues `write` on the leader, and then runs the waiting chain before `write` is applied.
async fn overtake(executors: &PausableExecutors, write: impl Future<Output = ()>) {
    until(|| executors.jobs(FAST) > 0).await;
    tokio::join!(biased; write, async { executors.resume(FAST) });
}

#[tokio::test(start_paused = true)]
async fn call_is_evaluated_again_after_a_competing_put() {
    let (_hosts, nodes, executors) = setup().await;
    // The first evaluation succeeds for one value and is rejected for the other.
    for old in ["1", "text"] {
        run(&nodes[0], put("k", old)).await;
        executors.pause(FAST);
        let putting = overtake(&executors, run(&nodes[0], put("k", "100")));
        let (results, ()) = tokio::join!(send_all(&nodes[1], vec![call("counter"); 2]), putting);
        assert_eq!(results, ["101", "102"]);
    }
}

#[tokio::test(start_paused = true)]
async fn follower_is_notified_promptly_if_its_write_joins_a_later_entry() {
    let (_hosts, nodes, executors) = setup().await;
    executors.pause(FAST);
    // These writes take the entry that was predicted for the call, and start pacing.
    let writing = async {
        until(|| executors.jobs(FAST) > 0).await;
        for _ in 0..10 {
            run(&nodes[0], put("other", "v")).await;
        }
        executors.resume(FAST);
    };
    tokio::join!(call("counter").send(&nodes[1]), writing);
    sleep(Duration::from_millis(1)).await;
    assert_eq!(nodes[1].status().applied, nodes[0].status().applied);
}

#[tokio::test(start_paused = true)]
async fn call_is_evaluated_again_after_its_module_is_replaced() {
    let (_hosts, nodes, executors) = setup().await;
    executors.pause(FAST);
    let replacing = overtake(&executors, add(&nodes[0], "counter", TRAP));
    let (result, ()) = tokio::join!(call("counter").send(&nodes[1]), replacing);
    assert_eq!(result, "trap");
    let remove = || nodes[2].remove_function(&Principal::Node, "counter", deadline());
    assert_eq!((remove().await, remove().await), (Ok(true), Ok(false)));
    assert_eq!(call("counter").send(&nodes[1]).await, "function_not_found");
}

#[tokio::test(start_paused = true)]
async fn continuous_writes_do_not_starve_a_call() {
    let (_hosts, nodes, executors) = setup().await;
    executors.pause(FAST);
    let mut writes = 0;
    let writing = async {
        loop {
            until(|| executors.jobs(FAST) > 0).await;
            // Every evaluation races with a write that was queued just before it.
            let write = async {
                match writes % 2 {
                    0 => run(&nodes[0], put("k", "10")).await,
                    _ => assert_eq!(increment().send(&nodes[0]).await, "12"),
                }
            };
            tokio::join!(biased; write, async { executors.step(FAST) });
            writes += 1;
        }
    };
    tokio::select! {
        result = call("counter").send(&nodes[1]) => assert_eq!(result, "11"),
        () = writing => {}
    }
    assert!(writes <= 2, "{writes} writes");
}

#[tokio::test(start_paused = true)]
async fn held_write_proceeds_if_the_function_does_not_get_to_run() {
    let (_hosts, nodes, executors) = setup().await;
    executors.pause(FAST);
    let writing = async {
        until(|| executors.jobs(FAST) > 0).await;
        tokio::join!(biased; run(&nodes[0], put("k", "1")), async { executors.step(FAST) });
        until(|| executors.jobs(FAST) > 0).await;
        let started_at = Instant::now();
        run(&nodes[0], put("other", "1")).await;
        assert_eq!(started_at.elapsed(), Duration::ZERO);
        run(&nodes[0], put("k", "5")).await;
        assert_eq!(started_at.elapsed().as_millis().div_ceil(1000), 1);
        executors.resume(FAST);
    };
    let (result, ()) = tokio::join!(call("counter").send(&nodes[0]), writing);
    assert_eq!(result, "6");
}

#[tokio::test(start_paused = true)]
async fn looping_function_delays_neither_writes_nor_other_functions() {
    let (_hosts, nodes, executors) = setup().await;
    let follower = &nodes[1];
    add(follower, "loop", LOOP).await;
    assert_eq!(call("loop").send(follower).await, "out_of_fuel");
    // From now on, its calls take until the end of the test. Each is forwarded in its own frame.
    executors.pause(SLOW);
    let looping = (0..10).map(|number| async move {
        sleep(Duration::from_millis(number)).await;
        call("loop")
            .on(&format!("loop{number}"))
            .send(follower)
            .await
    });
    let others = async {
        until(|| executors.jobs(SLOW) > 0).await;
        run(follower, put("k", "1")).await;
        assert_eq!(increment().send(follower).await, "2");
        assert_eq!(call("counter").send(follower).await, "3");
        // Another slow function would wait for one looping call, not for all ten.
        assert_eq!(executors.jobs(SLOW), 1);
    };
    tokio::select! {
        results = join_all(looping) => panic!("{results:?}"),
        done = timeout(Duration::from_secs(1), others) => done.unwrap(),
    }
}

#[tokio::test(start_paused = true)]
async fn calls_of_one_function_cannot_fill_the_queue() {
    let (_hosts, nodes, executors) = setup().await;
    add(&nodes[0], "other", COUNTER).await;
    executors.pause(FAST);
    // One function may use 16 MiB of the 64 MiB queue.
    let name = "counter".to_owned();
    let argument = vec![0; 1 << 20].into();
    let flood = send_all(
        &nodes[0],
        vec![builtin(Function::User { name, argument }); 20],
    );
    let resume = async {
        sleep(Duration::from_secs(1)).await;
        executors.resume(FAST);
    };
    let other = call("other").on("other").send(&nodes[0]);
    let (results, other, ()) = tokio::join!(biased; flood, other, resume);
    assert_eq!(sorted(&results[..15]), (1..=15).collect::<Vec<_>>());
    assert_eq!(results[15..], ["overloaded"; 5]);
    assert_eq!(other, "1");
}

#[tokio::test(start_paused = true)]
async fn call_that_cannot_start_in_time_is_rejected_before_its_deadline() {
    let (_hosts, nodes, executors) = setup().await;
    executors.pause(FAST);
    let resume = async {
        sleep(Duration::from_millis(800)).await;
        executors.resume(FAST);
    };
    let mut request = call("counter");
    request.deadline = Instant::now() + Duration::from_secs(1);
    let (result, ()) = tokio::join!(request.send(&nodes[1]), resume);
    assert_eq!(result, "overloaded");
    assert_eq!(call("counter").send(&nodes[1]).await, "1");
}

#[tokio::test(start_paused = true)]
async fn waiting_calls_are_applied_once_across_a_leader_change() {
    let (_hosts, nodes, executors) = setup().await;
    executors.pause(FAST);
    let calls = (0..30).map(|client| {
        call("counter")
            .with_id(client)
            .send(&nodes[client as usize % 3])
    });
    let transfer = async {
        until(|| executors.jobs(FAST) > 0).await;
        let successor = nodes[1].status().node;
        nodes[0]
            .transfer_leader(Some(successor), deadline())
            .await
            .unwrap();
        executors.resume(FAST);
    };
    let (results, ()) = tokio::join!(join_all(calls), transfer);
    assert_eq!(sorted(&results), (1..=30).collect::<Vec<_>>());
}

#[tokio::test(start_paused = true)]
async fn node_retries_a_call_in_doubt_only_if_an_evicted_session_would_be_noticed() {
    let (_hosts, nodes, executors) = setup().await;
    executors.pause(FAST);
    let mut keyed = call("counter").on("keyed").with_id(2);
    keyed.id.as_mut().unwrap().start_index = LogIndex(u64::MAX);
    let calls = send_all(&nodes[2], [call("counter").with_id(1), keyed]);
    let transfer = async {
        until(|| executors.jobs(FAST) == 2).await;
        let successor = Some(nodes[1].status().node);
        nodes[0]
            .transfer_leader(successor, deadline())
            .await
            .unwrap();
        // The follower gives up on the old leader and retries with the new one.
        until(|| executors.jobs(FAST) > 2).await;
        executors.resume(FAST);
    };
    let (results, ()) = tokio::join!(calls, transfer);
    assert_eq!(results, ["1", "outcome_unknown"]);
}

#[tokio::test(start_paused = true)]
async fn built_in_changes_beyond_the_work_limit_of_an_entry_are_resubmitted() {
    let (_hosts, nodes, _lanes) = setup().await;
    run(&nodes[0], put("k", vec![b'x'; 1 << 20])).await;
    let requests = vec![builtin(Function::Min(0)); 40];
    assert_eq!(send_all(&nodes[0], requests).await, ["wrong_type"; 40]);
}

#[tokio::test(start_paused = true)]
async fn functions_and_options_reach_a_follower_by_snapshot() {
    let (hosts, nodes, _lanes) = setup().await;
    nodes[2].stop(deadline()).await;
    let stopped_at = nodes[0].status().applied;
    add(&nodes[0], "added", COUNTER).await;
    let setting = nodes[1].set_option(&Principal::Node, "name", Some("value"), deadline());
    setting.await.unwrap();
    for _ in 0..10 {
        run(&nodes[0], put("filler", vec![0; 1 << 16])).await;
    }
    until(|| nodes[0].status().purged > stopped_at).await;
    let restarted = hosts[2].start("c").await;
    until(|| restarted.option("name").as_deref() == Some("value")).await;
    assert!(restarted.status().snapshot > stopped_at);
    let successor = Some(restarted.status().node);
    restarted.caught_up(deadline()).await.unwrap();
    nodes[0]
        .transfer_leader(successor, deadline())
        .await
        .unwrap();
    assert_eq!(call("added").send(&restarted).await, "1");
}

#[tokio::test(start_paused = true)]
async fn invalid_requests_are_rejected_without_being_logged() {
    let (_hosts, nodes, _lanes) = setup().await;
    let before = nodes[0].status().applied;
    let mut query = increment();
    query.change.query = Query::Function(Bytes::new());
    let delta = 1;
    let min = Some(1);
    let max = Some(0);
    for (request, expected) in [
        (increment().on(""), "empty_key"),
        (
            builtin(Function::Append(vec![0; 2 << 20].into())),
            "request_too_large",
        ),
        (
            builtin(Function::Increment { delta, min, max }),
            "invalid_argument",
        ),
        (call("a b"), "invalid_argument"),
        (query, "invalid_argument"),
    ] {
        assert_eq!(request.send(&nodes[0]).await, expected);
    }
    let adding = nodes[0].add_function(&Principal::Node, "f", "text".into(), deadline());
    assert_eq!(adding.await.unwrap_err().code(), ErrorCode::InvalidArgument);
    assert_eq!(nodes[0].status().applied, before);
}

#[tokio::test(start_paused = true)]
async fn leader_and_followers_report_the_same_refusals() {
    let (_hosts, nodes) = cluster().await;
    for number in 0..FUNCTIONS_MAX {
        add(&nodes[number % nodes.len()], &number.to_string(), TRAP).await;
    }
    let root = &Principal::Node;
    for node in &nodes {
        let module = Bytes::from(wat::parse_str(TRAP).unwrap());
        let full = node.add_function(root, "f", module, deadline());
        assert_eq!(full.await, Ok(Err(Refusal::FunctionsFull)));
        let stale = node.replace_trust(root, 7, Bytes::new(), deadline()).await;
        let expected = Refusal::TrustChanged { version: 0 };
        assert_eq!(stale.unwrap_err().to_string(), expected.to_string());
    }
}

/// Starts a single voter whose learner never responds, so the cluster version stays at 1.
async fn start_with_unknown_learner() -> Node {
    let term = Term(0);
    let leader = NodeId(0);
    let index = LogIndex(1);
    let last = LogId {
        term,
        leader,
        index,
    };
    let member = |id, name: &str| {
        let member = Member {
            name: name.to_owned(),
            peer_address: name.to_owned(),
            incarnation: Incarnation(id),
            ..Member::default()
        };
        (NodeId(id), member)
    };
    let membership = Membership {
        log_id: Some(last),
        voters: vec![[NodeId(1)].into()],
        members: [member(1, "a"), member(2, "b")].into(),
    };
    let initial = NewCluster {
        cluster_id: CLUSTER,
        last,
        membership,
    };
    let identity = Identity::bootstrap(CLUSTER, "test".to_owned(), Incarnation(1));
    let host = Host::new(&Arc::default(), "a", &identity.member(index));
    let dir = Path::new(DATA).join("snapshots");
    host.disk.create_dir_all(&dir).unwrap();
    let writer =
        InitialSnapshotWriter::create(host.disk.clone(), &dir, &initial, &Machine::default());
    writer.unwrap().finish().unwrap();
    host.start("a").await
}

#[tokio::test(start_paused = true)]
async fn silent_learner_holds_back_only_what_needs_more_than_the_minimum_version() {
    let node = start_with_unknown_learner().await;
    run(&node, put("k", "1")).await;
    assert_eq!(send_all(&node, [increment()]).await, ["2"]);
    let version = hstore_core::version::ClusterVersion::PREVIOUS;
    let refused = node.await_cluster_version(version, deadline()).await;
    assert_eq!(refused.unwrap_err().code(), ErrorCode::Unsupported);
}
