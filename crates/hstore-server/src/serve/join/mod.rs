//! Joins a cluster: allocate a node ID, become a learner, catch up and become a voter.
//!
//! Every step is idempotent, so an interrupted join is resumed by repeating all of them. Transient
//! errors are retried; other errors abort the join.

pub(super) mod enroll;
mod root_login;

use std::time::Duration;

use hstore_client::AdminClient;
use hstore_core::error::ErrorCode;
use hstore_core::id::{ClusterId, NodeId};
use hstore_core::peer_url::{host_port, is_url, with_scheme};
use hstore_node::Identity;
use hstore_proto::hstore::v1::add_member_progress::Step;
use hstore_proto::hstore::v1::{AllocateNodeRequest, Member};
use hstore_runtime::StartRecord;
use hstore_term::{CommandError, command_error};
use hstore_tls::{Port, Security};
use tokio::time::{Instant, sleep, timeout};

use self::enroll::{connect_peer, describe_peer};
use self::root_login::RootLogin;
use crate::reach::connect::connect;
use crate::reach::discover::{self, ClusterView};
use crate::serve::progress::Progress;
use crate::settings::Settings;

/// How long a join may go without progress. It may have to wait, since nodes join one at a time.
pub(crate) const STALL_TIMEOUT: Duration = Duration::from_mins(1);

pub(crate) const RETRY_DELAY: Duration = Duration::from_millis(200);

const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// The hosts to join through, tried in rotation.
pub(crate) struct JoinHosts {
    hosts: Vec<String>,
    next: usize,
    /// The client addresses of the members, if the cluster has responded since this start.
    clients: Vec<String>,
    cluster: ClusterId,
    /// Set if the hosts are peer addresses, which are contacted with this node's certificate.
    peers: Option<Security>,
    /// The way in if the cluster refuses this node.
    login: Option<RootLogin>,
    /// Whether it has.
    is_refused: bool,
}

impl JoinHosts {
    /// Lists the nodes that responded to discovery first, then the other members.
    pub(crate) fn new(view: &ClusterView, security: &Security, settings: &Settings) -> JoinHosts {
        let responding = view.nodes.iter().map(|node| node.host.clone());
        let members = view.members().map(|member| {
            if view.is_peer {
                member.peer_address.clone()
            } else {
                member.client_address.clone()
            }
        });
        let mut hosts: Vec<String> = Vec::new();
        for host in responding.chain(members) {
            // A resumed join reads these hosts from the record, and needs their scheme.
            let host = crate::reach::plaintext::with_scheme(&host);
            if !hosts.contains(&host) {
                hosts.push(host);
            }
        }
        let peers = view.is_peer.then(|| security.clone());
        JoinHosts {
            hosts,
            next: 0,
            clients: view.members().map(|it| it.client_address.clone()).collect(),
            cluster: ClusterId(view.description.cluster_id),
            peers,
            login: RootLogin::new(settings, security),
            is_refused: false,
        }
    }

    /// Returns the hosts of an interrupted join.
    pub(crate) fn recorded(
        record: &StartRecord,
        cluster: ClusterId,
        security: &Security,
        settings: &Settings,
    ) -> Option<JoinHosts> {
        Some(JoinHosts {
            hosts: record.joining.clone().filter(|hosts| !hosts.is_empty())?,
            cluster,
            next: 0,
            clients: Vec::new(),
            peers: record.joining_peers.then(|| security.clone()),
            login: RootLogin::new(settings, security),
            is_refused: false,
        })
    }

    /// Leaves out this node's own address, which a member that it replaces may have had.
    pub(crate) fn without(mut self, own: &[&String]) -> JoinHosts {
        let others = self.hosts.split_off(1).into_iter();
        self.hosts
            .extend(others.filter(|host| own.iter().all(|own| *own != host_port(host))));
        self.clients.retain(|client| !own.contains(&client));
        self
    }

    pub(crate) fn clients(&self) -> &[String] {
        &self.clients
    }

    pub(crate) fn all(&self) -> &[String] {
        &self.hosts
    }

    /// Returns the cluster as a responding host sees it.
    pub(crate) async fn describe(&self) -> Option<ClusterView> {
        for host in &self.hosts {
            let view = match &self.peers {
                Some(security) => describe_peer(security, host).await,
                None => discover::via_hosts(host).await,
            };
            if view.is_ok() {
                return view.ok();
            }
        }
        None
    }

    async fn connect(&self) -> Result<AdminClient, CommandError> {
        let host = &self.hosts[self.next % self.hosts.len()];
        let mut node = match &self.peers {
            Some(security) => connect_peer(security, host).await,
            None => connect(host).await,
        }?;
        if let Some(login) = self.login.as_ref().filter(|_| self.is_refused) {
            node = login.connect(&node.probe().await?.client_address).await?;
        }
        node.bind(self.cluster);
        Ok(node)
    }

    /// Returns whether `error` is a refusal after which there is another way in, and selects that.
    fn try_another_way(&mut self, error: &CommandError) -> bool {
        match error.code {
            ErrorCode::AuthFailed | ErrorCode::UserEmpty if self.login.is_some() => {
                !std::mem::replace(&mut self.is_refused, true)
            }
            // The user may have named a peer port, which needs no login, unlike the other hosts.
            ErrorCode::UserEmpty if self.hosts.len() > 1 => {
                self.hosts.remove(self.next % self.hosts.len());
                true
            }
            _ => false,
        }
    }

    fn advance(&mut self) {
        self.next += 1;
    }
}

/// Allocates a node ID. The same data directory always gets the same ID.
pub(crate) async fn allocate(
    identity: Identity,
    name: &str,
    peer_address: &str,
    view: &ClusterView,
    hosts: &mut JoinHosts,
) -> Result<Identity, CommandError> {
    let started_at = Instant::now();
    // Where members have URLs, their schemes may differ, so this node states its own.
    let has_urls = view.members().any(|member| is_url(&member.peer_address));
    let peer_address = match &hosts.peers {
        Some(security) if has_urls && security.has_peer_urls() => {
            with_scheme(peer_address, security.uses_tls(Port::Peer))
        }
        _ => peer_address.to_owned(),
    };
    let request = AllocateNodeRequest {
        incarnation: identity.incarnation.0,
        name: name.to_owned(),
        cluster_name: view.description.cluster_name.clone(),
        peer_address,
    };
    let mut is_reported = false;
    loop {
        let result = async { Ok(hosts.connect().await?.allocate(request.clone()).await?) }.await;
        match result {
            Ok(response) => {
                return Ok(identity.join(
                    ClusterId(response.cluster_id),
                    response.cluster_name,
                    NodeId(response.node_id),
                ));
            }
            Err(error) if hosts.try_another_way(&error) => {}
            Err(error) if is_transient(&error) && started_at.elapsed() < STALL_TIMEOUT => {
                let is_slow = started_at.elapsed() > REPORT_INTERVAL;
                if (is_slow || error.code == ErrorCode::MembershipBusy) && !is_reported {
                    tracing::warn!(%error, "cannot obtain an ID yet; retrying");
                    is_reported = true;
                }
                hosts.advance();
                sleep(RETRY_DELAY).await;
            }
            Err(error) if is_transient(&error) && error.code != ErrorCode::MembershipBusy => {
                return Err(error.hint("check that a majority of the cluster's voters is running"));
            }
            Err(error) => return Err(error),
        }
    }
}

/// Adds the node to the cluster and waits until it is a voter, or a caught-up learner that needs
/// manual promotion. `snapshot_progress` grows while the node receives or installs a snapshot.
pub(crate) async fn become_member(
    member: Member,
    hosts: &mut JoinHosts,
    progress: Progress,
    snapshot_progress: impl Fn() -> u64,
) -> Result<(), CommandError> {
    let mut reporter = JoinReporter::new(progress);
    let mut timer = StallTimer::new(snapshot_progress);
    loop {
        let result = match hosts.connect().await {
            Ok(client) => try_join(&client, member.clone(), &mut reporter, &mut timer).await,
            Err(error) => Err(error),
        };
        match result {
            Ok(()) => return Ok(()),
            Err(error) if hosts.try_another_way(&error) => {}
            Err(error) if is_transient(&error) && !timer.is_stalled() => {
                if error.code == ErrorCode::MembershipBusy {
                    reporter.once("waiting for voters that are not responding");
                } else {
                    hosts.advance();
                }
                if error.code == ErrorCode::Timeout {
                    reporter.once(&format!("retrying: {}", error.message()));
                }
                tracing::debug!(fault = %error, "retrying join");
                sleep(RETRY_DELAY).await;
            }
            Err(error) => {
                let hint = if error.code == ErrorCode::NodeRemoved {
                    "its data directory may be deleted; to rejoin, use an empty one"
                } else {
                    "run hstore-server join again to resume"
                };
                return Err(error.hint(hint));
            }
        }
    }
}

async fn try_join(
    client: &AdminClient,
    member: Member,
    reporter: &mut JoinReporter,
    timer: &mut StallTimer<impl Fn() -> u64>,
) -> Result<(), CommandError> {
    let mut steps = client.add_member(member, false).await?;
    let mut min_lag = u64::MAX;
    loop {
        let step = match timeout(STALL_TIMEOUT, steps.message()).await {
            Ok(Ok(Some(progress))) => progress.step,
            Ok(Err(status)) => return Err(client.status_error(&status).into()),
            // Progress is reported only when the lag changes.
            Err(_elapsed) if !timer.is_stalled() => continue,
            Ok(Ok(None)) | Err(_) => {
                return Err(command_error!(
                    Timeout,
                    "{} stopped reporting join progress",
                    client.host
                ));
            }
        };
        match step {
            Some(Step::Learner(_)) => {
                reporter.once("learner: receiving the log");
                timer.reset();
            }
            Some(Step::CatchingUp(step)) => {
                reporter.catching_up(step.behind, timer.last_progress);
                if step.behind < min_lag {
                    min_lag = step.behind;
                    timer.reset();
                }
            }
            Some(Step::Voter(_)) => {
                reporter.once("voter");
                return Ok(());
            }
            Some(Step::AwaitingPromotion(_)) => {
                reporter.once("caught up; staying a learner");
                return Ok(());
            }
            None => {}
        }
        if timer.is_stalled() {
            return Err(command_error!(
                Timeout,
                "the node is not catching up: still {min_lag} entries behind"
            ));
        }
    }
}

pub(crate) fn is_transient(error: &CommandError) -> bool {
    error.code.is_retryable() || error.code == ErrorCode::OutcomeUnknown
}

/// Expires after [`STALL_TIMEOUT`] without a reset and without progress of a snapshot.
struct StallTimer<F> {
    deadline: Instant,
    snapshot_progress: F,
    last_progress: u64,
}

impl<F: Fn() -> u64> StallTimer<F> {
    fn new(snapshot_progress: F) -> StallTimer<F> {
        StallTimer {
            deadline: Instant::now() + STALL_TIMEOUT,
            snapshot_progress,
            last_progress: 0,
        }
    }

    fn reset(&mut self) {
        self.deadline = Instant::now() + STALL_TIMEOUT;
    }

    fn is_stalled(&mut self) -> bool {
        let progress = (self.snapshot_progress)();
        if progress > self.last_progress {
            self.last_progress = progress;
            self.reset();
        }
        Instant::now() >= self.deadline
    }
}

/// Reports join progress, with deduplication and rate limiting.
struct JoinReporter {
    progress: Progress,
    reported: Vec<String>,
    next_report: Instant,
}

impl JoinReporter {
    fn new(progress: Progress) -> JoinReporter {
        JoinReporter {
            progress,
            reported: Vec::new(),
            next_report: Instant::now(),
        }
    }

    fn once(&mut self, text: &str) {
        if !self.reported.iter().any(|it| it == text) {
            self.reported.push(text.to_owned());
            self.progress.report(&format!("  {text}"));
        }
    }

    fn catching_up(&mut self, behind: u64, snapshot_bytes: u64) {
        let now = Instant::now();
        if behind > 0 && now >= self.next_report {
            self.next_report = now + REPORT_INTERVAL;
            let received = match snapshot_bytes >> 20 {
                0 => String::new(),
                mib => format!(", {mib} MiB of the snapshot received"),
            };
            self.progress
                .report(&format!("  catching up: {behind} entries behind{received}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn join_is_not_stalled_while_a_snapshot_makes_progress() {
        let progress = std::cell::Cell::new(0);
        let mut timer = StallTimer::new(|| progress.get());
        for (received, is_stalled) in [(0, true), (1, false), (2, false), (2, true)] {
            progress.set(received);
            timer.deadline = Instant::now();
            assert_eq!(timer.is_stalled(), is_stalled, "{received}");
        }
    }

    #[tokio::test]
    async fn unreachable_host_does_not_cause_the_next_one_to_be_skipped() {
        let closed = tokio::net::TcpSocket::new_v4().unwrap();
        closed.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let hosts = vec![
            closed.local_addr().unwrap().to_string(),
            "second host".into(),
        ];
        let mut hosts = JoinHosts {
            cluster: ClusterId(1),
            hosts,
            next: 0,
            clients: Vec::new(),
            peers: None,
            login: None,
            is_refused: false,
        };
        let join = become_member(Member::default(), &mut hosts, Progress::Json, || 0);
        // The second address is invalid, which ends the retries.
        let error = timeout(STALL_TIMEOUT / 2, join).await.unwrap().unwrap_err();
        assert!(error.message().contains("second host"), "{error}");
    }
}
