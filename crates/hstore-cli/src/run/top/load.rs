//! Asks every member for the sources of its load.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use hstore_client::v1::{ClusterDescription, MemberStatus};
use hstore_client::{Address, Client, ErrorCode};
use tokio::sync::{mpsc, watch};
use tokio::time::sleep;

use super::Update;
use crate::nodes;
use crate::report::load::Load;

const INTERVAL: Duration = Duration::from_secs(1);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct LoadPoller {
    client: Client,
    /// The clients of the members that responded last time.
    members: BTreeMap<Address, Client>,
}

impl LoadPoller {
    pub(super) fn new(client: Client) -> LoadPoller {
        LoadPoller {
            client: client.with_timeout(REQUEST_TIMEOUT),
            members: BTreeMap::new(),
        }
    }

    /// Polls until access is denied, because further denials would fill the audit log.
    pub(super) async fn run(
        mut self,
        cluster: watch::Receiver<ClusterDescription>,
        updates: mpsc::Sender<Update>,
    ) {
        loop {
            let cluster = cluster.borrow().clone();
            let load = self.fetch(&cluster).await;
            let is_denied = load.is_denied;
            if updates.send(Update::Load(load)).await.is_err() || is_denied {
                return;
            }
            sleep(INTERVAL).await;
        }
    }

    pub(super) async fn fetch(&mut self, cluster: &ClusterDescription) -> Load {
        let mut known = std::mem::take(&mut self.members);
        let mut requests = Vec::new();
        for row in &cluster.members {
            let member = self.address_of(cluster, row).map(|address| {
                known
                    .remove(&address)
                    .unwrap_or_else(|| self.client.only(address))
            });
            requests.push(async move { Some((member.as_ref()?.load().await, member?)) });
        }
        let results = join_all(requests).await;
        let mut load = Load::default();
        for (row, result) in cluster.members.iter().zip(results) {
            match result {
                Some((Ok(report), member)) if !self.members.contains_key(&member.address()) => {
                    self.members.insert(member.address(), member);
                    load.add(report);
                }
                Some((Err(error), _)) if error.code() == ErrorCode::PermissionDenied => {
                    load.is_denied = true;
                }
                _ => load.missing.push(nodes::name(row)),
            }
        }
        load
    }

    fn address_of(&self, cluster: &ClusterDescription, row: &MemberStatus) -> Option<Address> {
        // This address works even through a forwarded port.
        if nodes::id(row) == cluster.node_id {
            return Some(self.client.address());
        }
        let member = row.member.as_ref().filter(|_| row.reachable)?;
        member.client_address.parse().ok()
    }
}
