//! Probes all nodes concurrently. Each request has its own short timeout, so an unresponsive node
//! costs only a few seconds and does not affect the results of the others.

use std::io;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures::future::{OptionFuture, join, join_all, join3, try_join};
use hstore_client::local::RunningNode;
use hstore_client::v1::{ClusterDescription, ExamineResponse, ProbeResponse};
use hstore_client::{Address, Client, Error, ErrorCode, health};
use hstore_term::Exit;
use tokio::net::{TcpStream, lookup_host};
use tokio::time::{Instant, timeout};

use super::checks::validity_problem;
use crate::{ClockOffset, Endpoint, Examination, Facts, NodeFacts, Probe, Process, Takeover};

const CONNECT_TIMEOUT: Duration = Duration::from_millis(1500);

/// The timeout of a request to one node.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// Longer than the server's own timeout for the disk probe.
const DISK_PROBE_TIMEOUT: Duration = Duration::from_secs(6);

const RTT_SAMPLES: usize = 5;

/// Returns whether an error is due to the caller's credentials or TLS settings. Any other error
/// comes from a faulty node, and becomes a finding.
pub fn is_caller_error(error: &Error) -> bool {
    validity_problem(&error.to_string()).is_none()
        && (error.code() == ErrorCode::TlsFailed
            || Exit::from_code(error.code()) == Exit::Permission)
}

/// Returns whether an error with this code and message comes from a TLS handshake.
pub fn is_tls_error(code: ErrorCode, message: &str) -> bool {
    code == ErrorCode::TlsFailed
        || (code == ErrorCode::AuthFailed && message.contains("certificate"))
}

/// Probes the members of `cluster`, which is the view of the client's current node, or else the
/// client's addresses. The `given` addresses should all belong to that cluster.
pub async fn gather(
    client: &Client,
    cluster: Option<ClusterDescription>,
    given: Vec<Address>,
    local_nodes: &[RunningNode],
) -> Facts {
    let now_s = now_us() / 1_000_000;
    let mut nodes: Vec<NodeFacts> = match &cluster {
        Some(cluster) => cluster.members.iter().map(NodeFacts::from_member).collect(),
        None => nodes_from_addresses(client, local_nodes),
    };
    let cluster_id = cluster.as_ref().map(|it| format!("{:016x}", it.cluster_id));
    for node in &mut nodes {
        // Prefer the address that is known to work over the advertised one.
        let is_connected = cluster.as_ref().is_some_and(|it| it.node_id == node.id);
        if is_connected {
            node.address = client.address().to_string();
        }
        node.process = process(local_nodes, node, cluster_id.as_deref());
    }
    let expected = cluster.as_ref().map(|it| it.cluster_id);
    let probes = nodes.iter_mut().map(|node| async move {
        if node.probe != Probe::Standby
            && let Err(probe) = probe_node(client, node, expected).await
        {
            node.probe = probe;
        }
    });
    let endpoints = given
        .into_iter()
        .map(|address| probe_endpoint(client, address));
    let (_, endpoints) = join(join_all(probes), join_all(endpoints)).await;
    let (endpoints, waiting): (Vec<_>, Vec<_>) = endpoints.into_iter().flatten().unzip();
    for node in waiting.into_iter().flatten() {
        if nodes.iter().all(|known| known.name != node.name) {
            nodes.push(node);
        }
    }
    // The members include nodes that were not among the given hosts.
    let views: Vec<_> = nodes.iter().filter_map(|node| node.view.clone()).collect();
    // The first host may still run etcd, while others have formed the cluster.
    let cluster = cluster.or_else(|| views.first().cloned());
    let cluster = cluster.map(|first| health::merge(&first, &views));
    let mut facts = Facts {
        cluster,
        nodes,
        local_disk: None,
        endpoints,
        now_s,
    };
    if facts.unfinished_takeover().is_some() {
        for node in &mut facts.nodes {
            if matches!(node.probe, Probe::NotHstore(_)) {
                node.probe = Probe::Etcd;
            }
        }
    }
    facts
}

/// Also returns the facts of a node that takes over from etcd, since no cluster lists it yet.
async fn probe_endpoint(
    client: &Client,
    address: Address,
) -> Option<(Endpoint, Option<NodeFacts>)> {
    let (identity, waiting) = match identify(client, &address)
        .await
        .map_err(|error| classify(&error))
    {
        Ok((identity, takeover)) => {
            let waiting = takeover.filter(|_| identity.cluster_id == 0);
            let facts = |it| NodeFacts::taking_over(identity.name.clone(), address.to_string(), it);
            let waiting = waiting.map(facts);
            (Ok(identity), waiting)
        }
        Err(Probe::TlsFailed(reason)) => (Err(reason), None),
        Err(_) => return None,
    };
    let address = address.to_string();
    Some((Endpoint { address, identity }, waiting))
}

/// Returns the identity and the takeover of the node at `address`, which may belong to any cluster.
pub async fn identify(
    client: &Client,
    address: &Address,
) -> Result<(ProbeResponse, Option<Takeover>), Error> {
    // A separate client sends neither a cluster ID nor a token, which another cluster would reject.
    let mut node = (client.separate().only(address.clone())).with_timeout(REQUEST_TIMEOUT);
    match node.probe_takeover().await {
        // Older versions reveal their cluster only in its description.
        Err(error) if error.code() == ErrorCode::Unsupported => {
            if let Some(user) = client.user() {
                node = node.as_user(user);
            }
            let view = node.describe().await?;
            let identity = ProbeResponse {
                cluster_id: view.cluster_id,
                cluster_name: view.cluster_name,
                ..ProbeResponse::default()
            };
            Ok((identity, None))
        }
        result => result.map(|(identity, state)| (identity, state.and_then(Takeover::from_json))),
    }
}

/// Lists the nodes from the client's addresses, for when the member list is unavailable.
fn nodes_from_addresses(client: &Client, local_nodes: &[RunningNode]) -> Vec<NodeFacts> {
    let addresses = client.addresses().into_iter();
    let nodes = addresses.map(|address| {
        let mut node = NodeFacts::from_address(address.to_string());
        if let Some(record) = local_nodes
            .iter()
            .find(|it| it.client_address == node.address)
        {
            node.name.clone_from(&record.name);
            node.id = record.node_id;
        }
        node
    });
    nodes.collect()
}

/// Returns the state of the node's process, if the local registry has a record of it.
fn process(local_nodes: &[RunningNode], node: &NodeFacts, cluster_id: Option<&str>) -> Process {
    let record = local_nodes.iter().find(|record| {
        record.client_address == node.address && cluster_id.is_none_or(|id| record.cluster_id == id)
    });
    let Some(record) = record else {
        return Process::NotLocal;
    };
    if !record.is_alive() {
        return Process::Exited(record.pid);
    }
    match state_letter(record.pid) {
        Some('T' | 't') => Process::Stopped(record.pid),
        _ => Process::Running(record.pid),
    }
}

/// Returns the process state code from `/proc/PID/stat`.
fn state_letter(pid: u32) -> Option<char> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let (_name, rest) = stat.rsplit_once(')')?;
    rest.trim_start().chars().next()
}

async fn probe_node(
    client: &Client,
    node: &mut NodeFacts,
    cluster_id: Option<u64>,
) -> Result<(), Probe> {
    let address = node.address.parse::<Address>();
    let address = address.map_err(|error| Probe::Unresolved(error.to_string()))?;
    probe_tcp(&address).await?;
    let direct = client.only(address.clone()).with_timeout(REQUEST_TIMEOUT);
    // The status request to a node without a cluster would be retried until its timeout.
    let identity = async {
        match identify(client, &address).await {
            Ok((identity, Some(takeover))) if identity.cluster_id == 0 => {
                Err((identity.name, takeover))
            }
            result => Ok(result),
        }
    };
    let (identity, status) = match try_join(identity, async { Ok(direct.status().await) }).await {
        Ok(responses) => responses,
        Err((name, takeover)) => {
            *node = NodeFacts::taking_over(name, node.address.clone(), takeover);
            return Ok(());
        }
    };
    if let Ok((identity, takeover)) = identity {
        let (id, name) = (identity.cluster_id, identity.cluster_name);
        if id != 0 && cluster_id.is_some_and(|expected| expected != id) {
            let reason = format!("it belongs to the cluster {name} ({id:016x})");
            return Err(Probe::UnknownService(reason));
        }
        (node.foreign_seeds, node.takeover) = (identity.foreign_seeds, takeover);
    }
    node.status_error = status.as_ref().err().map(ToString::to_string);
    let (status, _) = status.map_err(|error| classify(&error))?;
    if let Some(member) = &status.member {
        node.id = member.node_id;
        if !member.name.is_empty() {
            node.name.clone_from(&member.name);
        }
    }
    let leader = status.leader;
    node.status = Some(status);
    measure_rtt(&direct, node).await;
    if let Examination::Completed(_) = node.examination {
        let slow = direct.clone().with_timeout(DISK_PROBE_TIMEOUT);
        node.examination = examination(slow.examine(true).await);
    }
    // A view costs a connection to every member, and learners need none to each other.
    let needs_view = !node.is_learner || leader == 0;
    let view = OptionFuture::from(needs_view.then(|| direct.describe()));
    let (view, trust, backup) = join3(view, direct.trust(), direct.backup_status()).await;
    node.backup = backup.ok().filter(|backup| !backup.target.is_empty());
    (node.view, node.trust) = (view.and_then(Result::ok), trust.ok());
    let (scrub, security) = join(direct.scrub_status(), direct.security_status()).await;
    (node.scrub, node.security) = (scrub.ok(), security.unwrap_or_default());
    if leader == node.id {
        node.settings = direct.settings().await.unwrap_or_default().settings;
    }
    Ok(())
}

/// Samples round-trip times, and estimates the clock offset from the fastest sample.
async fn measure_rtt(direct: &Client, node: &mut NodeFacts) {
    for _ in 0..RTT_SAMPLES {
        let (started_at, before) = (Instant::now(), now_us());
        node.examination = examination(direct.examine(false).await);
        let rtt = started_at.elapsed();
        let Examination::Completed(response) = &node.examination else {
            break;
        };
        let is_fastest = node.rtts.iter().all(|other| rtt < *other);
        if is_fastest {
            node.clock = Some(clock_offset(response, before, rtt));
        }
        node.rtts.push(rtt);
    }
    // If `Examine` is unavailable, time status requests instead.
    while node.rtts.is_empty()
        || matches!(
            node.examination,
            Examination::Denied | Examination::Unsupported
        ) && node.rtts.len() < RTT_SAMPLES
    {
        let started_at = Instant::now();
        if direct.status().await.is_err() {
            return;
        }
        node.rtts.push(started_at.elapsed());
    }
}

/// Estimates the offset, assuming that the node read its clock halfway through the round trip.
fn clock_offset(response: &ExamineResponse, before_us: i64, rtt: Duration) -> ClockOffset {
    let half = rtt.as_micros() as i64 / 2;
    ClockOffset {
        ahead_us: response.clock_us.cast_signed() - before_us - half,
        error_us: half,
    }
}

fn now_us() -> i64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    now.unwrap_or_default().as_micros() as i64
}

fn examination(response: Result<ExamineResponse, Error>) -> Examination {
    match response {
        Ok(response) => Examination::Completed(Box::new(response)),
        Err(error) => match error.code() {
            ErrorCode::Unsupported => Examination::Unsupported,
            code if Exit::from_code(code) == Exit::Permission => Examination::Denied,
            _ => Examination::Failed(error.to_string()),
        },
    }
}

/// Checks that the address resolves and accepts TCP connections.
async fn probe_tcp(address: &Address) -> Result<(), Probe> {
    let host = address.host();
    let lookup = timeout(CONNECT_TIMEOUT, lookup_host((host, address.port()))).await;
    let resolved = lookup.map_err(|_| Probe::Unresolved("DNS lookup timed out".to_owned()))?;
    let mut resolved = resolved
        .map_err(|error| Probe::Unresolved(error.to_string()))?
        .peekable();
    if resolved.peek().is_none() {
        return Err(Probe::Unresolved(format!("{host} has no address")));
    }
    let limit_ms = CONNECT_TIMEOUT.as_millis();
    let mut probe = Probe::NoRoute(format!("connection timed out after {limit_ms} ms"));
    let deadline = Instant::now() + CONNECT_TIMEOUT;
    for target in resolved {
        let remaining = deadline.saturating_duration_since(Instant::now());
        match timeout(remaining, TcpStream::connect(target)).await {
            Ok(Ok(_open)) => return Ok(()),
            Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused => {
                probe = Probe::Refused;
            }
            Ok(Err(error)) => probe = Probe::NoRoute(error.to_string()),
            Err(_) => {}
        }
    }
    Err(probe)
}

/// Classifies a request error that followed a successful TCP probe.
fn classify(error: &Error) -> Probe {
    match error.code() {
        // Without quorum a node may be unable to verify credentials.
        ErrorCode::NoQuorum => Probe::Responding,
        ErrorCode::Timeout => Probe::Unresponsive,
        ErrorCode::Unsupported => Probe::NotHstore(error.to_string()),
        ErrorCode::Unreachable | ErrorCode::ShuttingDown => Probe::Refused,
        code if is_tls_error(code, &error.to_string()) => Probe::TlsFailed(error.to_string()),
        _ => Probe::UnknownService(error.to_string()),
    }
}
