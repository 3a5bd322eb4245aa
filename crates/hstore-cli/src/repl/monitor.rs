//! Tracks the cluster's state in the background, so that the prompt never blocks on a request.

use std::time::Duration;

use futures::StreamExt;
use hstore_client::v1::{ClusterDescription, Role};
use hstore_client::{Client, Error};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::failure::Failure;
use crate::nodes::{self, Health};

/// Maximum wait for the first update before the prompt is shown. A hung member delays it twice:
/// the client pings that member, and then another node queries it.
const FIRST_UPDATE_TIMEOUT: Duration = Duration::from_millis(1500);
const RECONNECT_DELAY: Duration = Duration::from_millis(500);

/// A handle to the latest cluster description.
#[derive(Clone)]
pub(crate) struct ClusterMonitor(watch::Receiver<State>);

#[derive(Clone, Debug, Default)]
struct State {
    description: Option<ClusterDescription>,
    connected: bool,
    error: Option<Error>,
}

impl ClusterMonitor {
    /// Adds the refresh task to `tasks` and waits briefly for its first update.
    pub(crate) async fn start(client: Client, tasks: &mut JoinSet<()>) -> ClusterMonitor {
        let (sender, mut state) = watch::channel(State::default());
        tasks.spawn(refresh_loop(client, sender));
        // On timeout, the prompt shows "not connected".
        let _timed_out = timeout(FIRST_UPDATE_TIMEOUT, state.changed()).await;
        ClusterMonitor(state)
    }

    /// Waits for an update or a failed refresh. Returns false once the refresh task has stopped.
    pub(crate) async fn changed(&mut self) -> bool {
        self.0.changed().await.is_ok()
    }

    /// Returns whether the last refresh succeeded.
    pub(crate) fn connected(&self) -> bool {
        self.0.borrow().connected
    }

    /// Returns the error of the last refresh, if TLS was the cause.
    pub(crate) fn tls_failure(&self) -> Option<Failure> {
        let error = self.0.borrow().error.clone();
        error.map(Failure::from).filter(Failure::is_tls)
    }

    /// Returns the last known description, even while disconnected.
    pub(crate) fn description(&self) -> Option<ClusterDescription> {
        self.0.borrow().description.clone()
    }

    /// Returns the plain and colored versions of the prompt.
    pub(crate) fn prompt(&self) -> (String, String) {
        let state = self.0.borrow();
        prompt(state.description.as_ref().filter(|_| state.connected))
    }
}

/// Formats the prompt as `cluster node* >`, where `*` marks the leader. Health problems appear as
/// text as well as color.
fn prompt(description: Option<&ClusterDescription>) -> (String, String) {
    let Some(cluster) = description else {
        return (
            "not connected > ".to_owned(),
            "\x1b[31mnot connected\x1b[0m > ".to_owned(),
        );
    };
    let own = nodes::find(cluster, cluster.node_id);
    let node = own.map_or_else(|| "?".to_owned(), nodes::name);
    let role = match own.map(nodes::role) {
        Some("leader") => "*",
        Some("learner") => " (learner)",
        _ => "",
    };
    let (status, color) = match nodes::health(cluster) {
        Health::Healthy { .. } if !cluster.alarms.is_empty() => (" alarm".to_owned(), "33"),
        Health::Healthy { .. } => (String::new(), "32"),
        Health::Degraded { up, total } => (format!(" {up}/{total}"), "33"),
        Health::NoQuorum { .. } => (" no quorum".to_owned(), "31"),
    };
    let name = &cluster.cluster_name;
    (
        format!("{name} {node}{role}{status} > "),
        format!("\x1b[1m{name}\x1b[0m {node}{role}\x1b[{color}m{status} >\x1b[0m "),
    )
}

async fn refresh_loop(client: Client, sender: watch::Sender<State>) {
    let publish = |result: Result<ClusterDescription, Error>| {
        sender.send_modify(|state| {
            state.connected = result.is_ok();
            state.error = result.as_ref().err().cloned();
            state.description = result.ok().or(state.description.take());
        });
    };
    loop {
        if let Ok(mut changes) = client.describe_changes().await {
            while let Some(Ok(description)) = changes.next().await {
                publish(Ok(description));
            }
        }
        // The stream failed or ended. A unary request also fails over to another node.
        publish(client.describe().await);
        sleep(RECONNECT_DELAY).await;
    }
}

/// Summarizes the cluster's health and leader in one line.
pub(crate) fn summary(cluster: &ClusterDescription) -> String {
    let health = nodes::headline(cluster);
    let mut members = cluster.members.iter();
    match members.find(|member| member.role() == Role::Leader) {
        Some(leader) => format!("{health}; {} is the leader", nodes::name(leader)),
        None => format!("{health}; no leader"),
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn prompt_shows_node_and_health() {
        for (node, leader, members, expected) in [
            (1, 1, "L", "dev n1* > "),
            (2, 1, "LF", "dev n2 > "),
            (2, 1, "Ll", "dev n2 (learner) > "),
            (1, 1, "LF-", "dev n1* 2/3 > "),
            (2, 0, "-F", "dev n2 no quorum > "),
        ] {
            let mut cluster = crate::fixtures::cluster(members);
            cluster.node_id = node;
            cluster.leader = leader;
            assert_eq!(prompt(Some(&cluster)).0, expected);
        }
        let mut cluster = crate::fixtures::cluster("L");
        cluster.alarms.push(hstore_client::v1::Alarm::default());
        assert_eq!(prompt(Some(&cluster)).0, "dev n1* alarm > ");
        assert_eq!(prompt(None).0, "not connected > ");
    }
}
