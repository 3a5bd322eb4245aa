//! Runs with one random incident, and checks that are specific to it.
//!
//! The nemesis stays within the faults that a cluster must survive, and overlaps them too much for
//! rates to be measured. A script may damage a majority, which may then refuse requests but must not
//! return wrong data. It has one writer, so the expected data is always known.

mod clocks;
mod follower_commit;
mod links;
mod losses;
mod open_loop;
mod progress;
mod slow_disks;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use hstore_core::auth::Principal;
use hstore_core::command::{Command, Proposal};
use hstore_core::key::KeyRange;
use hstore_core::range::Range;
use hstore_node::{Consistency, Node};
use hstore_workload::kv;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep};

use crate::plan::Plan;
use crate::world::{World, soon};

pub(crate) const CLOCKS: &str = "clocks";
pub(crate) const FOLLOWER_COMMIT: &str = "follower-commit";
pub(crate) const LINKS: &str = "links";
pub(crate) const LOSSES: &str = "losses";
pub(crate) const PROGRESS: &str = "progress";
pub(crate) const SLOW_DISKS: &str = "slow-disks";

const POLL: Duration = Duration::from_millis(100);

/// A violation, which starts with the name of its check.
type Checked<T = ()> = Result<T, String>;

/// Returns the violations, or `None` if the plan is not that of a script.
pub(crate) async fn run(world: &World, plan: &Plan, seed: u64) -> Option<Vec<String>> {
    let mut script = Script {
        world,
        rng: StdRng::seed_from_u64(seed ^ 0x6472_696c),
        voters: plan.nodes,
        expected: BTreeMap::new(),
    };
    let result = match plan.scenario.as_str() {
        CLOCKS => Box::pin(clocks::run(&mut script)).await,
        FOLLOWER_COMMIT => Box::pin(follower_commit::run(&mut script, seed)).await,
        LINKS => Box::pin(links::run(&mut script)).await,
        LOSSES => Box::pin(losses::run(&mut script)).await,
        PROGRESS => Box::pin(progress::run(&mut script)).await,
        SLOW_DISKS => Box::pin(slow_disks::run(&mut script)).await,
        _ => return None,
    };
    Some(result.err().into_iter().chain(world.panics()).collect())
}

struct Script<'w> {
    world: &'w World,
    rng: StdRng,
    voters: usize,
    /// The acknowledged writes.
    expected: BTreeMap<Bytes, Bytes>,
}

impl Script<'_> {
    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.rng.random_range(0..choices.len())]
    }

    fn node(&self, host: usize) -> Node {
        self.world.node(host).expect("the host is running")
    }

    fn newest_term(&self) -> u64 {
        let nodes = self.world.running();
        let terms = nodes.iter().map(|it| it.status().leader_state.term.0);
        terms.max().unwrap_or(0)
    }

    /// Writes a new key with an incompressible value, through the leader.
    async fn write(&mut self, bytes: usize) -> Checked {
        let mut value = vec![0; bytes];
        self.rng.fill(&mut value[..]);
        let key = Bytes::from(format!("k{}", self.expected.len()));
        let value = Bytes::from(value);
        let put = Command::Put(kv::put(key.clone(), value.clone()));
        let leader = self.node(self.world.wait_leader().await);
        let written = leader
            .submit(
                Proposal {
                    request: None,
                    principal: Principal::Node,
                    command: put,
                },
                soon(),
            )
            .await;
        ensure(
            written.as_ref().is_ok_and(|(_, it)| it.result.is_ok()),
            || format!("availability: a write failed: {written:?}"),
        )?;
        self.expected.insert(key, value);
        Ok(())
    }

    /// Writes `total` bytes. Each value is between a thousandth of `value_max` and all of it.
    async fn fill(&mut self, mut total: usize, value_max: usize) -> Checked {
        while total > 0 {
            let bytes = total.min(value_max >> self.rng.random_range(0..=10)).max(1);
            self.write(bytes).await?;
            total -= bytes;
        }
        Ok(())
    }

    async fn stop(&self, host: usize) {
        self.node(host).stop(soon()).await;
        self.world.kill(host).await;
    }

    /// Starts a new host's node, which is not a member yet.
    async fn start_new(&self, host: usize, leader: &Node) -> Checked<Node> {
        let allocated = self.world.allocate(host, leader, soon()).await;
        allocated.map_err(|error| format!("availability: no node ID: {error}"))?;
        Ok(self.world.start(host).await)
    }

    /// Restarts the nodes that stop, and checks linearizable reads on all of them. Returns whether
    /// they all served one within `limit`.
    async fn supervise(&self, limit: Duration) -> Checked<bool> {
        let deadline = Instant::now() + limit;
        while Instant::now() < deadline {
            for host in 0..self.world.host_count() {
                if self.world.stop_reason(host).is_some() {
                    self.world.kill(host).await;
                }
                if self.world.node(host).is_none() {
                    let started = self.world.try_start(host).await.map(drop);
                    self.world
                        .trace
                        .record(&format!("start {host}: {started:?}"));
                }
            }
            let mut serving = 0;
            for node in self.world.running() {
                if self.check_read(&node).await? {
                    serving += 1;
                }
            }
            if serving == self.world.host_count() {
                return Ok(true);
            }
            sleep(5 * POLL).await;
        }
        Ok(false)
    }

    async fn require_healing(&self) -> Checked {
        ensure(self.supervise(Duration::from_secs(90)).await?, || {
            let nodes = self.world.running();
            let fences: Vec<_> = nodes.iter().map(Node::pending_replacement).collect();
            format!(
                "self_healing: not all members serve; the running ones are fenced for {fences:?}"
            )
        })
    }

    /// Returns whether the node served a linearizable read, and fails if that was wrong.
    async fn check_read(&self, node: &Node) -> Checked<bool> {
        let all = Range::new(KeyRange::all());
        let deadline = Instant::now() + 10 * POLL;
        let read = node.range(&Principal::Node, all, Consistency::Linearizable, deadline);
        let Ok((_header, Ok(result))) = read.await else {
            return Ok(false);
        };
        let actual = result.records.iter().map(|it| (&it.key, &it.value));
        ensure(actual.eq(&self.expected), || {
            let found = result.records.len();
            let expected = self.expected.len();
            format!(
                "acknowledged_data: {node:?} serves {found} keys that differ from the {expected} written"
            )
        })?;
        Ok(true)
    }
}

fn ensure(holds: bool, violation: impl FnOnce() -> String) -> Checked {
    holds.then_some(()).ok_or_else(violation)
}
