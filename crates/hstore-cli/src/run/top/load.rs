//! Asks every member for the sources of its load.

use std::time::Duration;

use futures::future::join_all;
use hstore_client::v1::ClusterDescription;
use hstore_client::v1::Member;
use hstore_client::{Client, ErrorCode};
use tokio::sync::{mpsc, watch};
use tokio::time::sleep;

use super::Update;
use crate::nodes;
use crate::report::load::Load;

const INTERVAL: Duration = Duration::from_secs(1);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct LoadPoller {
    client: Client,
    /// The members as they were last listed, and their clients.
    members: Vec<Option<Member>>,
    clients: Vec<Option<Client>>,
}

impl LoadPoller {
    pub(super) fn new(client: Client) -> LoadPoller {
        LoadPoller {
            client: client.with_timeout(REQUEST_TIMEOUT),
            members: Vec::new(),
            clients: Vec::new(),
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
        let members: Vec<_> = cluster
            .members
            .iter()
            .map(|row| row.member.clone())
            .collect();
        if members != self.members {
            let found = self.client.members_of(cluster).await;
            self.clients = found
                .iter()
                .map(|it| self.client.only_member(it).ok())
                .collect();
            self.members = members;
        }
        let mut requests = Vec::new();
        for (row, client) in cluster.members.iter().zip(&self.clients) {
            let client = client.as_ref().filter(|_| row.reachable);
            requests.push(async move { Some(client?.load().await) });
        }
        let results = join_all(requests).await;
        let mut load = Load::default();
        for (row, result) in cluster.members.iter().zip(results) {
            match result {
                Some(Ok(report)) => load.add(report),
                Some(Err(error)) if error.code() == ErrorCode::PermissionDenied => {
                    load.is_denied = true;
                }
                _ => load.missing.push(nodes::name(row)),
            }
        }
        load
    }
}
