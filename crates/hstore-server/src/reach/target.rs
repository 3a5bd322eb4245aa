//! Resolves a `NODE` argument: the name of a local node or a cluster member, a data directory, or
//! an address.
//!
//! A name that matches nodes in several clusters is an error.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use hstore_client::local::{Registry, RunningNode};
use hstore_client::v1::Member;
use hstore_client::{Address, MemberRef};
use hstore_core::error::IoContext as _;
use hstore_core::id::ClusterId;
use hstore_node::Identity;
use hstore_runtime::{StartRecord, data_dir};
use hstore_term::text::split_list;
use hstore_term::{CommandError, ErrorCode, command_error, output};
use tokio::time::timeout;

use super::connect::resolve_host;
use super::context;
use super::discover::{self, other_cluster};
use super::registry::{in_cluster, member_ref, registered_nodes, service_hosts};

/// Limits the search for a member with the name of a stopped node, which is only a precaution.
const NAMESAKE_TIMEOUT: Duration = Duration::from_secs(2);

/// The node that a command acts on.
#[derive(Clone, Debug)]
pub(crate) enum Target {
    /// A running local node.
    Running(RunningNode),
    /// A stopped local node.
    Stopped(StoppedNode),
    /// A node on another host, or a local node of another user.
    Remote(MemberRef),
}

#[derive(Clone, Debug)]
pub(crate) struct StoppedNode {
    pub(crate) name: String,
    pub(crate) data: PathBuf,
}

impl Target {
    /// Returns how to reach the node, unless it is known to be stopped.
    pub(crate) fn member(&self) -> Option<MemberRef> {
        match self {
            Target::Running(node) => Some(member_ref(node)),
            Target::Stopped(_) => None,
            Target::Remote(member) => Some(member.clone()),
        }
    }

    pub(crate) fn name(&self) -> &str {
        match self {
            Target::Running(node) => &node.name,
            Target::Stopped(node) => &node.name,
            Target::Remote(member) => &member.name,
        }
    }
}

/// Where a name that is not a local node's is looked up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scope {
    /// The clusters of the local nodes and seeds, so that `HSTORE_HOST` never selects a node to end.
    Local,
    /// Also the cluster of `HSTORE_HOST`.
    DefaultHost,
}

/// Finds a node. `host`, or else the context, restricts the search to the members of its cluster.
pub(crate) async fn find(
    selector: &str,
    host: Option<&str>,
    cluster: Option<&str>,
    scope: Scope,
) -> Result<Target, CommandError> {
    if let Some(host) = host.or(context::hosts()) {
        let hosts = discover::replace_names(host, cluster).await?;
        let view = discover::via_hosts(&hosts).await?;
        if let Some(wanted) = cluster.filter(|wanted| !view.matches(wanted)) {
            return Err(other_cluster(host, wanted));
        }
        let member = view.member(selector)?;
        let known = registered_nodes(&Registry::for_current_user());
        let is_member =
            |node: &&RunningNode| node.cluster_id == view.id() && node.node_id == member.node_id;
        if let Some(node) = known.iter().find(is_member) {
            return Ok(from_registry_entry(node));
        }
        let member = view.member_ref(selector).await?;
        return Ok(Target::Remote(
            member.or_at(split_list(&hosts).map(str::to_owned)),
        ));
    }
    let local = find_local(selector, cluster);
    let is_running = matches!(local, Ok(Some(Target::Running(_))));
    if !is_running && has_successor(selector, cluster).await? {
        return remote(selector, cluster).await;
    }
    match local? {
        Some(Target::Stopped(node)) if node.name == selector => {
            Ok(Box::pin(check_namesakes(node, scope)).await)
        }
        Some(target) => Ok(target),
        None if selector.contains([':', '.']) => {
            // A member may be named after its host, but need not use the default port.
            if !selector.contains(':')
                && selector.parse::<Ipv4Addr>().is_err()
                && let Ok(Ok(member)) =
                    timeout(NAMESAKE_TIMEOUT, find_member(selector, cluster, scope)).await
            {
                return Ok(member);
            }
            remote(selector, cluster).await
        }
        None => find_member(selector, cluster, scope).await,
    }
}

/// Finds the node that `-h HOST` refers to, which must be in `cluster`. Without a cluster, HOST may
/// be a host name without a domain, unlike NODE.
pub(crate) async fn find_host(
    host: &str,
    cluster: Option<&str>,
    scope: Scope,
) -> Result<Target, CommandError> {
    let found = find(host, None, cluster, scope).await;
    let Some(wanted) = cluster else {
        return match found {
            Err(error)
                if error.code != ErrorCode::SeveralClusters && resolve_host(host).await.is_ok() =>
            {
                remote(host, None).await
            }
            result => result,
        };
    };
    let target = found?;
    let is_member = match &target {
        Target::Running(node) => in_cluster(node, cluster),
        Target::Stopped(StoppedNode { data, .. }) => {
            registered_nodes(&Registry::for_current_user())
                .iter()
                .any(|node| data_dir::same_dir(&node.data, data) && in_cluster(node, cluster))
        }
        Target::Remote(_bound_by_find) => true,
    };
    if !is_member {
        return Err(other_cluster(host, wanted));
    }
    Ok(target)
}

/// Looks for a remote member with the name of a stopped local node. One that has replaced the node
/// is selected instead, except to end it. Any other is pointed out.
async fn check_namesakes(node: StoppedNode, scope: Scope) -> Target {
    let Ok(Some(own)) = data_dir::read_identity(&node.data) else {
        return Target::Stopped(node);
    };
    let registry = Registry::for_current_user();
    let service: Vec<String> = service_hosts(None).collect();
    let views = timeout(NAMESAKE_TIMEOUT, discover::clusters(&registry, &service)).await;
    for view in views.into_iter().flatten().flatten() {
        let is_same_cluster = view.description.cluster_id == own.cluster.0;
        let is_other = |member: &&Member| {
            let is_here = |known: &RunningNode| known.client_address == member.client_address;
            (!is_same_cluster || member.node_id > own.node.0)
                && !registry.known().iter().any(is_here)
        };
        let Some(member) = view.member(&node.name).ok().filter(is_other) else {
            continue;
        };
        let name = member.name.clone();
        let host = member.client_address.clone();
        if is_same_cluster
            && scope == Scope::DefaultHost
            && let Ok(member) = view.member_ref(&name).await
        {
            return Target::Remote(member);
        }
        let data = output::path(&node.data);
        let cluster = &view.description.cluster_name;
        output::eprint_line(format_args!(
            "note: {name} is the node in {data}; for the member of cluster {cluster}, use -h {host}"
        ));
    }
    Target::Stopped(node)
}

/// Returns whether `host` is only the address of a stopped local node, and a node of `cluster`
/// responds there now.
async fn has_successor(host: &str, cluster: Option<&str>) -> Result<bool, CommandError> {
    let known = registered_nodes(&Registry::for_current_user());
    let is_stale = |node: &RunningNode| !node.is_alive() && is_at(node, host);
    if !known.iter().any(is_stale) || known.iter().any(|node| node.name == host) {
        return Ok(false);
    }
    match discover::via_hosts(host).await {
        Ok(view) => Ok(cluster.is_none_or(|wanted| view.matches(wanted))),
        Err(error) if discover::is_auth_error(error.code) => Err(error),
        Err(_unreachable) => Ok(false),
    }
}

/// Finds a node of this machine by its name, address or data directory.
pub(crate) fn find_local(
    selector: &str,
    cluster: Option<&str>,
) -> Result<Option<Target>, CommandError> {
    let cwd = &data_dir::current_dir()?;
    let known = registered_nodes(&Registry::for_current_user());
    // A running node responds under any spelling of its address, but a stopped one needs its record.
    let is_served = known
        .iter()
        .any(|node| node.is_alive() && is_at(node, selector));
    let mut matching: Vec<&RunningNode> = known
        .iter()
        .filter(|node| {
            node.name == selector
                || node.client_address == selector
                || (!is_served && is_at(node, selector))
        })
        .filter(|node| in_cluster(node, cluster))
        .collect();
    if matching.iter().any(|node| node.is_alive()) {
        matching.retain(|node| node.is_alive());
    }
    let has_running_member = |node: &&RunningNode| {
        known
            .iter()
            .any(|other| other.cluster_id == node.cluster_id && other.is_alive())
    };
    if matching.iter().any(has_running_member) {
        matching.retain(has_running_member);
    }
    match matching.as_slice() {
        [] => {}
        [node] => return Ok(Some(from_registry_entry(node))),
        several => return Err(ambiguous(selector, several)),
    }
    if selector.contains(std::path::MAIN_SEPARATOR) && !selector.contains("://") {
        return by_data_dir(&cwd.join(selector), &known).map(Some);
    }
    let named = data_dir::by_name(cwd, selector).filter(|_| !selector.contains([':', '.']));
    let named = named.filter(|(data, _)| holds_cluster(data, cluster));
    Ok(named.map(|(data, record)| {
        let name = record.current_name().to_owned();
        Target::Stopped(StoppedNode { name, data })
    }))
}

/// Returns whether `host` is the node's address, also as a URL, as `localhost` or without the
/// default port.
fn is_at(node: &RunningNode, host: &str) -> bool {
    let (Ok(own), Ok(wanted)) = (
        node.client_address.parse::<Address>(),
        host.parse::<Address>(),
    ) else {
        return false;
    };
    let is_localhost = wanted.host() == "localhost" && ["127.0.0.1", "::1"].contains(&own.host());
    own == wanted || (is_localhost && own.port() == wanted.port())
}

/// Returns the node at `host`, which must be in `cluster`.
async fn remote(host: &str, cluster: Option<&str>) -> Result<Target, CommandError> {
    let mut member = MemberRef::at(host);
    if let Some(wanted) = cluster {
        let view = Box::pin(discover::via_hosts(host)).await?;
        if !view.matches(wanted) {
            return Err(other_cluster(host, wanted));
        }
        member.cluster = Some(ClusterId(view.description.cluster_id));
    }
    Ok(Target::Remote(member))
}

/// Finds a member, by name or ID, in the clusters of the local nodes and of the environment's hosts.
async fn find_member(
    selector: &str,
    cluster: Option<&str>,
    scope: Scope,
) -> Result<Target, CommandError> {
    let registry = &Registry::for_current_user();
    let known = registered_nodes(registry);
    let mut seeds = discover::seeds_from_env();
    seeds.extend(service_hosts(cluster));
    let default_host = context::default_hosts().filter(|_| scope == Scope::DefaultHost);
    seeds.extend(split_list(&default_host.unwrap_or_default()).map(str::to_owned));
    let mut found = Vec::new();
    let mut names: BTreeSet<String> = known.iter().map(|node| node.name.clone()).collect();
    for view in discover::clusters(registry, &seeds).await? {
        if cluster.is_some_and(|wanted| !view.matches(wanted)) {
            continue;
        }
        match view.member_ref(selector).await {
            Err(error) if error.code == ErrorCode::NodeNotFound => {}
            member => found.push(member?),
        }
        names.extend(view.members().map(|member| member.name.clone()));
    }
    match found.len() {
        1 => Ok(Target::Remote(found.remove(0))),
        0 if selector == "localhost" => remote(selector, cluster).await,
        0 => Err(unknown(selector, &names, scope)),
        _ => Err(
            command_error!(SeveralClusters, "several clusters have a node {selector}")
                .hint("select one with --cluster CLUSTER, or use the node's address"),
        ),
    }
}

fn holds_cluster(data: &Path, cluster: Option<&str>) -> bool {
    let identity = data_dir::read_identity(data).ok().flatten();
    cluster
        .zip(identity)
        .is_none_or(|(wanted, own)| own.cluster_name == wanted || own.cluster.to_string() == wanted)
}

/// Returns the stopped local nodes of `cluster`, except those that a running cluster has removed. A
/// reboot can clear the registry, so the default data directories count too.
pub(crate) async fn stopped(cluster: Option<&str>) -> Result<Vec<StoppedNode>, CommandError> {
    let registry = Registry::for_current_user();
    let cwd = data_dir::current_dir()?;
    let known = registered_nodes(&registry);
    let mut dirs: Vec<_> = known
        .iter()
        .filter(|node| !node.is_alive())
        .map(|node| node.data.clone())
        .collect();
    for name in data_dir::stopped_members(&cwd, &registry) {
        let data = data_dir::by_name(&cwd, &name).map(|(data, _)| data);
        dirs.extend(data.filter(|data| {
            !known
                .iter()
                .any(|node| data_dir::same_dir(&node.data, data))
        }));
    }
    let views = discover::clusters(&registry, &[]).await.unwrap_or_default();
    let is_removed = |own: Identity| {
        let mut same = views
            .iter()
            .filter(|view| view.description.cluster_id == own.cluster.0);
        same.any(|view| {
            view.description.quorum && view.members().all(|member| member.node_id != own.node.0)
        })
    };
    let mut nodes = Vec::new();
    for data in dirs.iter().filter(|data| holds_cluster(data, cluster)) {
        if !data_dir::read_identity(data)
            .ok()
            .flatten()
            .is_some_and(is_removed)
            && let Target::Stopped(node) = by_data_dir(data, &known)?
        {
            nodes.push(node);
        }
    }
    Ok(nodes)
}

fn by_data_dir(dir: &Path, known: &[RunningNode]) -> Result<Target, CommandError> {
    if let Some(node) = known
        .iter()
        .find(|node| data_dir::same_dir(&node.data, dir))
    {
        return Ok(from_registry_entry(node));
    }
    let data = std::path::absolute(dir).io_context(dir.display())?;
    match StartRecord::read(&data)? {
        Some(record) => Ok(Target::Stopped(StoppedNode {
            name: record.current_name().to_owned(),
            data,
        })),
        None => Err(command_error!(
            NodeNotFound,
            "{} is not an hstore data directory",
            data.display()
        )),
    }
}

fn from_registry_entry(node: &RunningNode) -> Target {
    if node.is_alive() {
        return Target::Running(node.clone());
    }
    Target::Stopped(StoppedNode {
        name: StartRecord::read(&node.data).ok().flatten().map_or_else(
            || node.name.clone(),
            |record| record.current_name().to_owned(),
        ),
        data: node.data.clone(),
    })
}

fn ambiguous(selector: &str, nodes: &[&RunningNode]) -> CommandError {
    let clusters: Vec<String> = nodes
        .iter()
        .map(|node| {
            format!(
                "{} ({}) in {}",
                node.cluster_name,
                node.cluster_id,
                output::path(&node.data)
            )
        })
        .collect();
    command_error!(
        SeveralClusters,
        "several clusters have a node {selector}: {}",
        clusters.join(", ")
    )
    .hint(format!("select one with --cluster {}", nodes[0].cluster_id))
}

fn unknown(selector: &str, names: &BTreeSet<String>, scope: Scope) -> CommandError {
    let mut hint = if names.is_empty() {
        "no nodes are registered on this machine; use the node's address".to_owned()
    } else {
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        format!("use one of {}, or the node's address", names.join(", "))
    };
    if scope == Scope::Local {
        hint += "\nfor a remote node's name, add -h HOST; stop and kill ignore HSTORE_HOST";
    }
    command_error!(NodeNotFound, "there is no node {selector}").hint(hint)
}
