//! Clients that send requests at fixed rates, whether or not the earlier ones have been served.

use std::ops::Range;
use std::time::Duration;

use hstore_core::auth::Principal;
use hstore_core::key::KeyRange;
use hstore_node::{ClientId, Consistency, Node};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use super::{Checked, ensure};
use crate::world::{World, put};

/// A request counts as served if it succeeds within this time.
const LATENCY_MAX: Duration = Duration::from_secs(2);

const SERVED_PERCENT_MIN: usize = 95;

#[derive(Clone, Copy, Debug)]
pub(super) struct Client {
    pub(super) name: &'static str,
    pub(super) host: usize,
    pub(super) per_second: u32,
    /// The size of the values that it writes, or `None` if it reads.
    pub(super) value_bytes: Option<usize>,
}

/// When each request of a client was sent, and whether it was served.
pub(super) struct Results {
    client: Client,
    requests: Vec<(Instant, bool)>,
}

impl Client {
    pub(super) async fn run(self, world: World, until: Instant) -> Results {
        let mut due = Instant::now();
        let mut requests = JoinSet::new();
        while due < until {
            let node = world.node(self.host);
            let key = format!("{}/{}", self.name, requests.len());
            let request = async move {
                let is_served = match node {
                    Some(node) => self.request(&node, &key).await,
                    None => false,
                };
                (due, is_served && due.elapsed() <= LATENCY_MAX)
            };
            requests.spawn(ClientId::new(self.name).scope(request));
            due += Duration::from_secs(1) / self.per_second;
            sleep_until(due).await;
        }
        Results {
            client: self,
            requests: requests.join_all().await,
        }
    }

    async fn request(self, node: &Node, key: &str) -> bool {
        // Requests that outlast their time limit form the backlog that a real client would cause.
        let deadline = Instant::now() + 2 * LATENCY_MAX;
        if let Some(bytes) = self.value_bytes {
            let written = node.submit(put(key, &"v".repeat(bytes), None), deadline);
            return written.await.is_ok_and(|(_header, it)| it.result.is_ok());
        }
        let range = hstore_core::range::Range::new(KeyRange::One(key.to_owned().into()));
        let read = node.range(&Principal::Node, range, Consistency::Linearizable, deadline);
        read.await.is_ok_and(|(_header, result)| result.is_ok())
    }
}

impl Results {
    /// Checks that the requests of `period` were served at close to the client's rate.
    pub(super) fn check(&self, period: &Range<Instant>) -> Checked {
        let sent = self.requests.iter().filter(|(at, _)| period.contains(at));
        let count = sent.clone().count();
        let served = sent.filter(|(_, is_served)| *is_served).count();
        assert!(count > 0, "the period must have requests");
        ensure(served * 100 >= count * SERVED_PERCENT_MIN, || {
            format!(
                "progress: {served} of {count} requests were served for {:?}",
                self.client
            )
        })
    }
}
