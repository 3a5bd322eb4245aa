//! Cluster discovery through local nodes and seeds. Every address of a seed's host name is tried.
//!
//! A cluster is only returned if one of its nodes just responded. Registry entries are only hints.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use hstore_client::dns::await_lookup;
use hstore_client::health::{self, ClusterHealth, MemberHealth};
use hstore_client::local::{Registry, RunningNode};
use hstore_client::{AdminClient, MemberRef, Race};
use hstore_core::error::CodedError;
use hstore_core::error::ErrorCode;
use hstore_core::id::{ClusterId, NodeId};
use hstore_core::settings::is_node_name;
use hstore_proto::hstore::v1::{ClusterDescription, Member, MemberStatus, Role};
use hstore_term::text::split_list;
use hstore_term::{CommandError, command_error};
use tokio::time::timeout;

use super::connect::{connect, connect_candidate, connect_member, resolve_host};
use super::registry::{in_cluster, member_ref, registries};
use super::{context, plaintext};
use crate::discovery::Candidate;

/// Limits the check of a name in `-h`, so that a hung node does not hide the other hosts.
const LOCATE_TIMEOUT: Duration = Duration::from_secs(2);

/// Selects a running cluster.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct ClusterSelector {
    #[arg(from_global)]
    pub(crate) host: Option<String>,
    /// Cluster name or ID.
    #[arg(long, value_name = "CLUSTER")]
    pub(crate) cluster: Option<String>,
}

/// A cluster with at least one responding node.
#[derive(Clone, Debug)]
pub(crate) struct ClusterView {
    /// The view of a node with quorum, if one responded.
    pub(crate) description: ClusterDescription,
    /// The nodes that responded, starting with the source of `description`.
    pub(crate) nodes: Vec<AdminClient>,
    /// Whether `nodes` are connected to peer ports, which serve only a join.
    pub(crate) is_peer: bool,
}

impl ClusterView {
    /// Merges the responses of all nodes that belong to the same cluster as the first.
    fn merge(mut responses: Vec<(AdminClient, ClusterDescription)>) -> Option<ClusterView> {
        let views: Vec<_> = responses.iter().map(|(_, view)| view.clone()).collect();
        let (first, others) = views.split_first()?;
        let description = health::merge(first, others);
        responses.retain(|(_, view)| view.cluster_id == description.cluster_id);
        responses.sort_by_key(|(_, view)| view.node_id != description.node_id);
        let mut nodes: Vec<_> = responses.into_iter().map(|(node, _)| node).collect();
        for node in &mut nodes {
            node.bind(ClusterId(description.cluster_id));
        }
        Some(ClusterView {
            description,
            nodes,
            is_peer: false,
        })
    }

    pub(crate) fn id(&self) -> String {
        ClusterId(self.description.cluster_id).to_string()
    }

    pub(crate) fn matches(&self, name_or_id: &str) -> bool {
        self.description.cluster_name == name_or_id || self.id() == name_or_id
    }

    pub(crate) fn members(&self) -> impl Iterator<Item = &Member> {
        self.description.members.iter().flat_map(|row| &row.member)
    }

    /// Returns the member that `description` comes from.
    pub(crate) fn responding_member(&self) -> Option<&Member> {
        let mut members = self.members();
        members.find(|member| member.node_id == self.description.node_id)
    }

    /// Finds a member by name, client address or node ID.
    pub(crate) fn member(&self, node: &str) -> Result<&Member, CommandError> {
        let is_name = self.members().any(|member| member.name == node);
        let mut found = self.members().filter(|member| {
            member.name == node
                || !is_name && (member.client_address == node || member.node_id.to_string() == node)
        });
        let member = found.next();
        if let Some((one, other)) = member.zip(found.next()) {
            let [one, other] = [one, other].map(|it| format!("{} (ID {})", it.name, it.node_id));
            return Err(
                command_error!(InvalidArgument, "{node} refers to both {one} and {other}")
                    .hint("use the member's ID"),
            );
        }
        member.ok_or_else(|| {
            let cluster = &self.description.cluster_name;
            let names = self.member_names();
            command_error!(NodeNotFound, "cluster {cluster} has no member {node}")
                .hint(format!("its members are {}", names.join(", ")))
        })
    }

    /// Returns a reference to each member, with all its addresses.
    pub(crate) async fn member_refs(&self) -> Vec<MemberRef> {
        let members = self.nodes[0].members_of(&self.description).await;
        plaintext::inherit(&self.nodes[0], members.iter().flat_map(|it| &it.addresses));
        members
    }

    /// Like [`ClusterView::member`], for connecting to it.
    pub(crate) async fn member_ref(&self, node: &str) -> Result<MemberRef, CommandError> {
        let id = NodeId(self.member(node)?.node_id);
        let mut all = self.member_refs().await.into_iter();
        Ok(all
            .find(|it| it.node == Some(id))
            .expect("each member has a reference"))
    }

    /// Sends a request to each node in turn until one is reachable. Other errors are not retried.
    pub(crate) async fn on_first_reachable<T>(
        &self,
        request: impl AsyncFn(&AdminClient) -> Result<T, CodedError>,
    ) -> Result<T, CommandError> {
        let (last, others) = self.nodes.split_last().expect("a node responded");
        for node in others {
            match request(node).await {
                Err(error) if error.code == ErrorCode::Unreachable => {}
                result => return Ok(result?),
            }
        }
        Ok(request(last).await?)
    }

    /// Names the members that have not applied the revocation that was just acknowledged.
    pub(crate) async fn confirm_revocation(&self) {
        let describe = async || self.on_first_reachable(AdminClient::describe).await.ok();
        if let Some(warning) = hstore_doctor::revocation::warning(describe).await {
            hstore_term::output::eprint_line(format_args!("warning: {warning}"));
        }
    }

    /// Returns the current and original names of all members.
    pub(crate) fn member_names(&self) -> Vec<String> {
        let names = self
            .members()
            .flat_map(|member| [&member.name, &member.started_as]);
        names.filter(|name| !name.is_empty()).cloned().collect()
    }

    /// Formats the cluster's name and members for messages.
    pub(crate) fn summary(&self) -> String {
        let members = self.member_names().join(", ");
        format!("{} ({members})", self.description.cluster_name)
    }
}

/// Returns the seeds in `HSTORE_SEEDS`, for commands that do not load settings.
pub(crate) fn seeds_from_env() -> Vec<String> {
    let seeds = std::env::var("HSTORE_SEEDS").unwrap_or_default();
    split_list(&seeds).map(str::to_owned).collect()
}

/// Replaces node names with client addresses in a comma-separated list of hosts. A name is looked up
/// among the running local nodes, then in DNS, then among the members of the local clusters. A
/// context takes the place of the local nodes.
pub(crate) async fn replace_names(
    hosts: &str,
    cluster: Option<&str>,
) -> Result<String, CommandError> {
    let mut running: Vec<_> = registries()
        .flat_map(|registry| registry.running())
        .collect();
    running.retain(|node| context::hosts().is_none() && in_cluster(node, cluster));
    let local = running.iter().map(|node| &*node.client_address);
    let known: Vec<&str> = local
        .chain(split_list(context::hosts().unwrap_or_default()))
        .collect();
    let mut addresses = Vec::new();
    for host in split_list(hosts) {
        let named = running.iter().filter(|node| node.name == host);
        let mut found: Vec<MemberRef> = named.map(member_ref).collect();
        if found.is_empty()
            && !known.is_empty()
            && !host.contains(':')
            && resolve_host(host).await.is_err()
        {
            let (views, _auth_error) = query_all(known.iter().copied()).await;
            for view in views
                .iter()
                .filter(|view| view.members().any(|it| it.name == host))
            {
                found.push(view.member_ref(host).await?);
            }
        }
        if found.len() > 1 {
            return Err(
                command_error!(SeveralClusters, "several clusters have a node {host}")
                    .hint("select one with --cluster CLUSTER, or use the node's address"),
            );
        }
        let Some(member) = found.pop() else {
            addresses.push(host.to_owned());
            continue;
        };
        await_lookup(&member.addresses).await;
        match timeout(LOCATE_TIMEOUT, Box::pin(connect_member(&member))).await {
            Ok(Ok(node)) => addresses.push(node.host),
            Ok(Err(error)) if error.code == ErrorCode::ClusterMismatch => return Err(error),
            _reported_by_the_command => addresses.push(member.addresses[0].clone()),
        }
    }
    Ok(addresses.join(","))
}

/// Returns the cluster of the first responding host in a comma-separated list. If that node has no
/// quorum, the remaining hosts are queried too.
pub(crate) async fn via_hosts(hosts: &str) -> Result<ClusterView, CommandError> {
    let mut last_error = command_error!(InvalidArgument, "no host specified");
    let mut responses = Vec::new();
    let mut queries = Race::new(split_list(hosts).map(query).collect());
    while let Some(result) = queries.next().await {
        match result {
            Ok((node, view)) => {
                let is_enough = responses.is_empty() && ClusterHealth::of(&view).has_quorum;
                responses.push((node, view));
                if is_enough {
                    break;
                }
            }
            // A rejection explains more than another host that is down.
            Err(_) if is_auth_error(last_error.code) => {}
            Err(error) => last_error = error,
        }
    }
    ClusterView::merge(responses).ok_or(last_error)
}

async fn query(host: &str) -> Result<(AdminClient, ClusterDescription), CommandError> {
    describe(connect(host).await?).await
}

/// Returns a node's view of its cluster. For a node in standby, that of a running member is used, or
/// else one that shows which members are in standby.
async fn describe(node: AdminClient) -> Result<(AdminClient, ClusterDescription), CommandError> {
    let mut view = own_view(&node).await?;
    if !is_from_standby(&view) {
        return Ok((node, view));
    }
    let members = view.members.iter().flat_map(|row| &row.member);
    let others = members
        .filter(|member| member.node_id != view.node_id)
        .map(async |member| {
            let other = connect(&member.client_address).await.ok()?;
            let seen = own_view(&other).await.ok()?;
            (seen.cluster_id == view.cluster_id).then_some((other, seen))
        });
    let others = Box::pin(join_all(others)).await;
    for (other, seen) in others.into_iter().flatten() {
        if !is_from_standby(&seen) {
            return Ok((other, seen));
        }
        if let Some(row) = view
            .members
            .iter_mut()
            .find(|row| is_row_of(row, seen.node_id))
        {
            row.set_role(Role::Stopped);
        }
    }
    Ok((node, view))
}

async fn own_view(node: &AdminClient) -> Result<ClusterDescription, CodedError> {
    let view = match node.describe().await {
        Err(error) if error.code == ErrorCode::ShuttingDown => node
            .standby()
            .await?
            .and_then(|state| state.cluster)
            .ok_or(error),
        result => result,
    }?;
    let members = view.members.iter().flat_map(|row| &row.member);
    plaintext::inherit(node, members.map(|member| &member.client_address));
    Ok(view)
}

fn is_from_standby(view: &ClusterDescription) -> bool {
    let mut rows = view.members.iter();
    rows.any(|row| {
        is_row_of(row, view.node_id) && MemberHealth::of(view, row) == MemberHealth::Standby
    })
}

pub(crate) fn is_row_of(row: &MemberStatus, node: u64) -> bool {
    row.member
        .as_ref()
        .is_some_and(|member| member.node_id == node)
}

/// Returns the clusters of all local nodes and seeds, sorted by name. If none is found and a node
/// rejected the user, returns that error instead of an empty list.
pub(crate) async fn clusters(
    registry: &Registry,
    seeds: &[String],
) -> Result<Vec<ClusterView>, CommandError> {
    Ok(search(registry, seeds, None).await?.0)
}

/// Like [`clusters`], and also returns the local nodes of the clusters that rejected the user. If
/// `wanted` is one of those, returns the rejection.
pub(crate) async fn search(
    registry: &Registry,
    seeds: &[String],
    wanted: Option<&str>,
) -> Result<(Vec<ClusterView>, Vec<RunningNode>), CommandError> {
    let mut local = registry.running();
    // A joining node may know only an old membership. It follows the others of its cluster.
    local.dedup_by(|node, other| node.cluster_id == other.cluster_id && registry.is_joining(node));
    let local = local.iter().map(|node| node.client_address.as_str());
    let (discovered, auth_error) = query_all(local.chain(seeds.iter().map(String::as_str))).await;
    let Some(error) = auth_error else {
        return Ok((discovered, Vec::new()));
    };
    let mut denied = registry.running();
    denied.retain(|node| {
        in_cluster(node, wanted) && !discovered.iter().any(|view| view.id() == node.cluster_id)
    });
    let is_wanted = |view: &ClusterView| wanted.is_none_or(|wanted| view.matches(wanted));
    if discovered.is_empty() || !denied.is_empty() && !discovered.iter().any(is_wanted) {
        return Err(error);
    }
    Ok((discovered, denied))
}

/// Returns the clusters of `hosts`, sorted by name, and the last auth error, if any.
async fn query_all(hosts: impl Iterator<Item = &str>) -> (Vec<ClusterView>, Option<CommandError>) {
    let resolved = join_all(hosts.map(async |host| (resolve_host(host).await, host))).await;
    let mut candidates: Vec<(Candidate, &str)> = Vec::new();
    for (found, host) in resolved {
        candidates.extend(found.into_iter().flatten().map(|found| (found, host)));
    }
    candidates.sort_by_key(|(candidate, _)| candidate.address);
    candidates.dedup_by_key(|(candidate, _)| candidate.address);
    let responses = join_all(candidates.iter().map(query_address)).await;
    let mut discovered: BTreeMap<u64, Vec<_>> = BTreeMap::new();
    let mut auth_error = None;
    for response in responses {
        match response {
            Ok((node, view)) => discovered
                .entry(view.cluster_id)
                .or_default()
                .push((node, view)),
            Err(error) if is_auth_error(error.code) => auth_error = Some(error),
            Err(_unavailable) => {}
        }
    }
    let mut discovered: Vec<ClusterView> = discovered
        .into_values()
        .filter_map(ClusterView::merge)
        .collect();
    discovered.sort_by(|a, b| a.description.cluster_name.cmp(&b.description.cluster_name));
    (discovered, auth_error)
}

async fn query_address(
    (candidate, given): &(Candidate, &str),
) -> Result<(AdminClient, ClusterDescription), CommandError> {
    describe(connect_candidate(&MemberRef::at(given), candidate, given).await?).await
}

pub(crate) fn is_auth_error(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::AuthFailed
            | ErrorCode::InvalidAuthToken
            | ErrorCode::PermissionDenied
            | ErrorCode::TlsFailed
            | ErrorCode::UserEmpty
    )
}

/// Selects the cluster with the given name or ID or, if none is given, the only cluster. Among
/// several, prefers the one that contains `node`.
pub(crate) async fn select_one(
    registry: &Registry,
    seeds: &[String],
    name_or_id: Option<&str>,
    node: Option<&str>,
) -> Result<ClusterView, CommandError> {
    let (mut discovered, mut denied) = search(registry, seeds, name_or_id).await?;
    if let Some(name_or_id) = name_or_id {
        let available: Vec<String> = discovered.iter().map(label).collect();
        discovered.retain(|cluster| cluster.matches(name_or_id));
        if discovered.is_empty() {
            let others = if available.is_empty() {
                "no cluster was found".to_owned()
            } else {
                format!("found {}", available.join(", "))
            };
            return Err(
                command_error!(NodeNotFound, "no running cluster {name_or_id}: {others}")
                    .hint("hstore-server join HOST   joins through a specific node"),
            );
        }
    }
    if let Some(node) = node {
        let has_member = |cluster: &ClusterView| cluster.member(node).is_ok();
        if discovered.iter().any(has_member) {
            discovered.retain(has_member);
            denied.retain(|it| it.name == node);
        }
    }
    match discovered.len() {
        // The user may mean the cluster that needs a login.
        1 if !denied.is_empty() => Err(ambiguous_cluster(&discovered, &denied)),
        1 => Ok(discovered.remove(0)),
        0 if seeds.is_empty() => {
            Err(
                command_error!(NodeNotFound, "no hstore node is running on this machine").hint(
                    "hstore-server start       creates a cluster here\n\
             hstore-server join HOST   joins through a remote node; a secure cluster needs a token",
                ),
            )
        }
        0 => Err(command_error!(
            Unreachable,
            "no hstore node is running on this machine, and no seed responded: {}",
            seeds.join(", ")
        )
        .hint("check that the seeds are running and that these are their client addresses")),
        _ => Err(ambiguous_cluster(&discovered, &denied)),
    }
}

fn ambiguous_cluster(discovered: &[ClusterView], denied: &[RunningNode]) -> CommandError {
    let denied = denied.iter().map(|node| {
        let name = hstore_term::escape::line(&node.cluster_name);
        format!("{name} ({})", node.cluster_id)
    });
    let denied: BTreeSet<String> = denied.collect();
    let names: Vec<String> = discovered.iter().map(label).chain(denied).collect();
    let mut unique: Vec<&str> = discovered
        .iter()
        .map(|cluster| cluster.description.cluster_name.as_str())
        .collect();
    unique.dedup();
    // The name may come from any machine on the network, and the hint is pasted into a shell.
    let example = if unique.len() == discovered.len() && is_node_name(unique[0]) {
        discovered[0].description.cluster_name.clone()
    } else {
        discovered[0].id()
    };
    command_error!(
        SeveralClusters,
        "{} clusters are running here: {}",
        names.len(),
        names.join(", ")
    )
    .hint(format!("select one with --cluster {example}"))
}

fn label(cluster: &ClusterView) -> String {
    format!(
        "{} ({})",
        hstore_term::escape::line(&cluster.description.cluster_name),
        cluster.id()
    )
}

/// Returns the selected cluster. Among several, prefers the one that contains `node`.
pub(crate) async fn find_cluster(
    selector: &ClusterSelector,
    node: Option<&str>,
) -> Result<ClusterView, CommandError> {
    if let Some(hosts) = selector.host.clone().or_else(context::default_hosts) {
        let view = via_hosts(&replace_names(&hosts, selector.cluster.as_deref()).await?).await?;
        return match &selector.cluster {
            Some(wanted) if !view.matches(wanted) => Err(other_cluster(&hosts, wanted)),
            _ => Ok(view),
        };
    }
    let seeds = seeds_from_env();
    let registry = registries().find(|registry| !registry.running().is_empty());
    let registry = registry.unwrap_or_else(Registry::for_current_user);
    select_one(&registry, &seeds, selector.cluster.as_deref(), node).await
}

pub(crate) fn other_cluster(host: &str, cluster: &str) -> CommandError {
    command_error!(
        NodeNotFound,
        "{host} is not a known node of cluster {cluster}"
    )
    .hint("select a node of that cluster with -h or --context")
}
