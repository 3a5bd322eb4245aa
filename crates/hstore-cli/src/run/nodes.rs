//! `nodes` and `status`: report cluster and node health.

use std::time::Duration;

use futures::future::{join, join_all, select_ok};
use hstore_client::dns::await_lookup;
use hstore_client::health::{self, ClusterHealth};
use hstore_client::v1::ClusterDescription;
use hstore_client::{Client, ErrorCode};
use hstore_doctor::identify;
use tokio::time::sleep;

use crate::failure::Failure;
use crate::report::Data;
use crate::run::Context;

/// How long each additional node has to return its view of the cluster.
const VIEW_TIMEOUT: Duration = Duration::from_secs(2);

/// How long `status` waits for a running node before it also looks for one that is taking over.
const TAKEOVER_DELAY: Duration = Duration::from_millis(300);

pub(super) async fn list(context: &Context) -> Result<Data, Failure> {
    let view = context.client.describe().await?;
    Ok(Data::Nodes(prefer_quorum(&context.client, view).await))
}

pub(super) async fn status(context: &Context) -> Result<Data, Failure> {
    let client = &context.client;
    let search = async {
        sleep(TAKEOVER_DELAY).await;
        find_takeover(client).await
    };
    let status = tokio::select! {
        // A running node knows more.
        biased;
        status = client.status() => status,
        Some(data) = search => return Ok(data),
    };
    let (node, address) = match status {
        // This host may still run etcd.
        Err(error) if error.code() == ErrorCode::Unsupported => {
            return find_takeover(client).await.ok_or_else(|| error.into());
        }
        status => status?,
    };
    // The node's own status is still useful without these.
    let (cluster, identity) = join(client.describe(), identify(client, &address)).await;
    Ok(Data::Status {
        node: Box::new(node),
        address: address.to_string(),
        cluster: cluster.ok(),
        takeover: identity
            .ok()
            .and_then(|(_, takeover)| takeover)
            .map(Box::new),
    })
}

/// Returns the status of the first host that takes over from etcd and has no cluster yet.
async fn find_takeover(client: &Client) -> Option<Data> {
    let probes = client.addresses().into_iter().map(|address| {
        Box::pin(async move {
            match identify(client, &address).await {
                Ok((node, Some(takeover))) if node.cluster_id == 0 => Ok(Data::TakingOver {
                    name: node.name,
                    address: address.to_string(),
                    takeover,
                }),
                _ => Err(()),
            }
        })
    });
    select_ok(probes).await.ok().map(|(data, _others)| data)
}

/// Returns `view` if its node has quorum. Otherwise merges it with the views of the other known
/// nodes, and points `client` at the node whose view was chosen.
pub(super) async fn prefer_quorum(client: &Client, view: ClusterDescription) -> ClusterDescription {
    if ClusterHealth::of(&view).has_quorum {
        return view;
    }
    let current = client.address();
    let others = client.addresses().into_iter().enumerate();
    let others = others.filter(|(_, address)| *address != current);
    let requests = others.map(|(index, address)| async move {
        await_lookup(&[&address]).await;
        let node = client.only(address).with_timeout(VIEW_TIMEOUT);
        Some((index, node.describe_with_stats().await.ok()?))
    });
    let (indexes, views): (Vec<_>, Vec<_>) = join_all(requests).await.into_iter().flatten().unzip();
    let merged = health::merge(&view, &views);
    let source = |view: &ClusterDescription| (view.cluster_id, view.node_id);
    if let Some(chosen) = views
        .iter()
        .position(|view| source(view) == source(&merged))
    {
        client.start_at(indexes[chosen]);
    }
    merged
}
