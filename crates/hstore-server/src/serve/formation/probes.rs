//! Publishes this member's state, and polls that of the others through their peer ports.
//!
//! A probe tells its receiver that the sender lists it, and the receiver then polls the sender too.
//! Otherwise kubeadm's first member, which lists only itself, would never learn of the others.
//!
//! Invariant: the responses from one address are recorded in order.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use hstore_api::{Takeover, TakeoverPhase};
use hstore_client::AdminClient;
use hstore_client::dns::await_lookup;
use hstore_core::error::ErrorCode;
use hstore_core::peer_url::{is_url, with_scheme};
use hstore_term::CommandError;
use hstore_tls::{Port, Security};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::state::{Cluster, Listed, Peer, State};
use crate::serve::join::enroll::connect_peer;

/// The time between probes during an election, and at any other time.
pub(super) const ELECTION_INTERVAL: Duration = Duration::from_millis(25);
pub(super) const INTERVAL: Duration = Duration::from_millis(500);

/// The time between the probes of a takeover to a member that does not run hstore yet. etcd may log
/// each one, and a replaced member announces itself.
const ETCD_INTERVAL: Duration = Duration::from_secs(5);

/// This includes a TLS handshake, which may be slow on a busy host.
pub(super) const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// An etcd member counts as running for this long after its last request.
const ETCD_LIFETIME: Duration = Duration::from_secs(3);

/// A sender is polled for this long after its last probe. Further senders are ignored.
const SENDER_LIFETIME: Duration = Duration::from_secs(10);
const SENDERS_MAX: usize = 64;

/// Says that the member at `from` lists the receiver under the name `to`. That is its URL if the
/// list comes from DNS, which has no member names.
#[derive(Serialize, Deserialize)]
struct Request {
    from: String,
    to: String,
}

/// The state that the listeners and the polling tasks share.
#[derive(Debug, Default)]
pub(crate) struct Exchange {
    tables: Mutex<Tables>,
    /// Signals a probe from a member that has not responded.
    new_sender: Notify,
}

#[derive(Debug, Default)]
struct Tables {
    /// `None` on a node that has never had etcd's command line.
    own: Option<State>,
    /// The time of the last probe from each member that lists this one.
    senders: BTreeMap<String, Instant>,
    /// An etcd member that lists this one, and the time of its last request.
    etcd: Option<(String, Instant)>,
    takeover: Option<Takeover>,
}

impl Exchange {
    /// Responds to a probe.
    pub(crate) fn respond(&self, request: &[u8]) -> Option<Vec<u8>> {
        let Tables { own, senders, .. } = &mut *self.lock();
        let own = own.as_ref()?;
        if let Ok(Request { from, to }) = serde_json::from_slice(request)
            && (to == own.own.name || is_url(&to))
            && senders.len() < SENDERS_MAX
            && senders.insert(from, Instant::now()).is_none()
        {
            self.new_sender.notify_waiters();
        }
        serde_json::to_vec(own).ok()
    }

    pub(crate) fn record_etcd(&self, peer_urls: &str) {
        let etcd = &mut self.lock().etcd;
        // Alternating between two senders would repeat the warning that names one.
        if etcd
            .as_ref()
            .is_none_or(|(known, at)| known == peer_urls || at.elapsed() > ETCD_LIFETIME / 2)
        {
            *etcd = Some((peer_urls.to_owned(), Instant::now()));
        }
    }

    /// Returns the peer URLs of a running etcd member that lists this node.
    pub(super) fn running_etcd(&self) -> Option<String> {
        let (peer_urls, at) = self.lock().etcd.clone()?;
        (at.elapsed() < ETCD_LIFETIME).then_some(peer_urls)
    }

    pub(super) fn publish(&self, state: &State) {
        self.lock().own = Some(state.clone());
    }

    pub(crate) fn takeover(&self) -> Option<Takeover> {
        self.lock().takeover.clone()
    }

    /// Publishes the progress of the takeover, and logs it if it has changed.
    pub(super) fn report(&self, takeover: Option<Takeover>) {
        // The counts in a problem can change with every request.
        let without_counts = |it: Takeover| Takeover {
            problem: it.problem.map(|text| text.replace(char::is_numeric, "")),
            ..it
        };
        let previous = std::mem::replace(&mut self.lock().takeover, takeover.clone());
        if previous.map(without_counts) == takeover.clone().map(without_counts) {
            return;
        }
        let Some(Takeover {
            phase,
            on_etcd,
            tolerated_failures,
            next_step,
            problem,
            ..
        }) = takeover
        else {
            return tracing::info!(
                phase = TakeoverPhase::Complete.as_str(),
                "takeover from etcd"
            );
        };
        let phase = phase.as_str();
        let on_etcd = on_etcd.join(",");
        if problem.is_some() {
            tracing::error!(
                phase,
                on_etcd,
                tolerated_failures,
                problem,
                next_step,
                "takeover from etcd"
            );
        } else {
            tracing::info!(
                phase,
                on_etcd,
                tolerated_failures,
                next_step,
                "takeover from etcd"
            );
        }
    }

    fn lock(&self) -> MutexGuard<'_, Tables> {
        self.tables.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The latest result from one address. It is `Ok(None)` for a waiting node that does not take part.
type Latest = Arc<Mutex<Option<Result<Option<State>, CommandError>>>>;

/// One polling task for each address.
pub(super) struct Probes {
    exchange: Arc<Exchange>,
    security: Security,
    own_address: String,
    /// The key includes the name under which this member lists the address, if it does.
    tasks: BTreeMap<(String, Option<String>), (Latest, AbortOnDropHandle<()>)>,
}

impl Probes {
    pub(super) fn new(exchange: Arc<Exchange>, security: Security, own_address: &str) -> Probes {
        let own_address = with_scheme(own_address, security.uses_tls(Port::Peer));
        Probes {
            exchange,
            security,
            own_address,
            tasks: BTreeMap::new(),
        }
    }

    /// Keeps polling `listed` and the members that list this one, and returns those that respond.
    pub(super) fn peers(&mut self, listed: &[Listed]) -> Vec<Peer> {
        let senders: Vec<String> = {
            let senders = &mut self.exchange.lock().senders;
            senders.retain(|_, at| at.elapsed() < SENDER_LIFETIME);
            senders.keys().cloned().collect()
        };
        let mut wanted: BTreeMap<_, _> = senders.iter().map(|from| (from.clone(), None)).collect();
        wanted.extend(
            listed
                .iter()
                .map(|it| (it.address.clone(), Some(it.name.clone()))),
        );
        self.tasks
            .retain(|(address, name), _| wanted.get(address) == Some(name));
        let mut peers = Vec::new();
        for (address, name) in wanted {
            let is_listed = name.is_some();
            let (latest, _task) = self
                .tasks
                .entry((address.clone(), name.clone()))
                .or_insert_with(|| {
                    let request = name.map(|to| Request {
                        from: self.own_address.clone(),
                        to,
                    });
                    let poller = Poller {
                        exchange: Arc::clone(&self.exchange),
                        security: self.security.clone(),
                        address: address.clone(),
                        request: serde_json::to_vec(&request).expect("strings serialize"),
                        latest: Latest::default(),
                    };
                    (
                        Arc::clone(&poller.latest),
                        AbortOnDropHandle::new(tokio::spawn(poller.run())),
                    )
                });
            if let Some(Ok(Some(state))) = read(latest) {
                let lists_this_node = senders.contains(&address);
                peers.push(Peer {
                    address,
                    state,
                    is_listed,
                    lists_this_node,
                });
            }
        }
        peers
    }

    /// Returns whether every address has responded or failed at least once.
    pub(super) fn has_tried_all(&self) -> bool {
        self.tasks
            .values()
            .all(|(latest, _)| read(latest).is_some())
    }

    /// Returns why `address` does not respond.
    pub(super) fn error(&self, address: &str) -> Option<CommandError> {
        let (_, (latest, _)) = self.tasks.iter().find(|((it, _), _)| it == address)?;
        read(latest)?.err()
    }

    /// Returns the errors of the addresses that do not respond.
    pub(super) fn errors(&self) -> impl Iterator<Item = CommandError> {
        self.tasks
            .values()
            .filter_map(|(latest, _)| read(latest)?.err())
    }
}

fn read(latest: &Latest) -> Option<Result<Option<State>, CommandError>> {
    latest
        .lock()
        .unwrap_or_else(PoisonError::into_inner)
        .clone()
}

struct Poller {
    exchange: Arc<Exchange>,
    security: Security,
    address: String,
    request: Vec<u8>,
    latest: Latest,
}

impl Poller {
    async fn run(self) {
        let mut connection = None;
        loop {
            let new_sender = self.exchange.new_sender.notified();
            let timed_out = |_| {
                Err(CommandError::new(
                    ErrorCode::Unreachable,
                    format!("{} does not respond", self.address),
                ))
            };
            let was_connected = connection.is_some();
            if !was_connected {
                await_lookup(&[&self.address]).await;
            }
            let result = timeout(PROBE_TIMEOUT, self.probe(&mut connection)).await;
            let result = result.unwrap_or_else(timed_out);
            if result.is_err() && was_connected {
                // A member closes its connections when it stops waiting and starts its node.
                continue;
            }
            let interval = self.interval(result.is_ok());
            *self.latest.lock().unwrap_or_else(PoisonError::into_inner) = Some(result);
            let _elapsed = timeout(interval, new_sender).await;
        }
    }

    fn interval(&self, has_responded: bool) -> Duration {
        let Tables { own, senders, .. } = &*self.exchange.lock();
        let Some(own) = own else {
            return INTERVAL;
        };
        let may_run_etcd = own.is_takeover() && !senders.contains_key(&self.address);
        match (&own.cluster, has_responded) {
            (None, true) => ELECTION_INTERVAL,
            (None, false) if may_run_etcd => ETCD_INTERVAL,
            _ => INTERVAL,
        }
    }

    /// Leaves the connection in `kept` if the probe succeeds.
    async fn probe(&self, kept: &mut Option<AdminClient>) -> Result<Option<State>, CommandError> {
        let connection = match kept.take() {
            Some(connection) => connection,
            None => connect_peer(&self.security, &self.address).await?,
        };
        let (node, state) = connection.probe_formation(&self.request).await?;
        *kept = Some(connection);
        let state = state.and_then(|json| serde_json::from_slice(&json).ok());
        // A node with hstore's own command line can only be joined.
        Ok(state.or((node.cluster_id != 0).then(|| State {
            is_ready: true,
            cluster: Some(Cluster {
                id: node.cluster_id,
                name: node.cluster_name,
                awaited_voters: if node.forming { 2 } else { 0 },
                ..Cluster::default()
            }),
            ..State::default()
        })))
    }
}
