//! Chooses the etcd member to forward to, and leaves one that is isolated from the others.
//!
//! Invariants:
//! - A node that serves TLS to its clients never forwards in plaintext.
//! - Requests to a member are interrupted only while another member has a leader.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::future::join_all;
use hstore_client::Address;
use hstore_client::dns::await_lookup;
use hstore_tls::{Port, Security};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::upstream::{Failure, Sender, Windows};
use crate::descriptors::{Descriptor, FORWARDED, forwarding_clients_max};
use crate::memory::{Account, Charge, Purpose};

/// The time limit for connecting, and for a check.
const TIMEOUT: Duration = Duration::from_secs(2);

/// The time between the checks of a member, and after a check that failed without a response.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
const RECONNECT_INTERVAL: Duration = Duration::from_secs(2);

/// A member is left once another has had a leader for this much longer. Members learn the result
/// of an election at slightly different times.
const ISOLATION_TIME: Duration = Duration::from_secs(1);

/// The client URLs of etcd's members.
#[derive(Debug)]
pub(super) struct Members {
    all: Vec<Member>,
    security: Security,
    /// The position of the URL that worked last.
    preferred: AtomicUsize,
    is_failing: AtomicBool,
}

#[derive(Debug)]
struct Member {
    url: Address,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The connection for checks and for the reads of all clients, while the member has a leader.
    shared: Option<Sender>,
    /// Whether the member had no leader at its last check, or did not respond in time.
    is_isolated: bool,
    /// Canceled and replaced when the member is left.
    left: CancellationToken,
}

/// A client's connection to one member.
#[derive(Clone)]
pub(super) struct Link {
    pub(super) sender: Sender,
    /// Canceled when the requests on this link must end.
    pub(super) left: CancellationToken,
    position: usize,
    _resources: Arc<(Charge, Descriptor)>,
}

impl Members {
    pub(super) fn new(mut urls: Vec<Address>, security: Security) -> Members {
        urls.retain(|url| url.uses_tls() == Some(true) || !security.uses_tls(Port::Client));
        // Another member's loopback URL may lead to an unrelated etcd on this host.
        if urls.iter().any(|url| !url.is_loopback()) {
            urls.retain(|url| !url.is_loopback());
        }
        let member = |url| Member {
            url,
            state: Mutex::default(),
        };
        Members {
            all: urls.into_iter().map(member).collect(),
            security,
            preferred: 0.into(),
            is_failing: false.into(),
        }
    }

    /// Connects to the first member that responds. Isolated members are tried last.
    pub(super) async fn connect(
        &self,
        is_rpc: bool,
        windows: Windows,
        account: &Account,
    ) -> Result<Link, &'static str> {
        let bytes = Windows::SMALL.connection_bytes as usize;
        let charge =
            Charge::new(account.budget(Purpose::Stream), bytes).or(Err(super::NO_MEMORY))?;
        let descriptor = FORWARDED.try_take(forwarding_clients_max());
        let descriptor = descriptor.ok_or("this member forwards too many connections")?;
        let preferred = self.preferred.load(Ordering::Relaxed);
        let mut order: Vec<_> = self.all.iter().enumerate().collect();
        order.sort_by_cached_key(|(position, member)| {
            (member.state().is_isolated, *position < preferred)
        });
        let mut failures = Vec::new();
        for (position, member) in order {
            let url = &member.url;
            let left = member.state().left.clone();
            await_lookup(&[url]).await;
            match timeout(TIMEOUT, Sender::open(url, &self.security, is_rpc, windows)).await {
                Ok(Ok(sender)) => {
                    self.preferred.store(position, Ordering::Relaxed);
                    self.is_failing.store(false, Ordering::Relaxed);
                    return Ok(Link {
                        sender,
                        left,
                        position,
                        _resources: Arc::new((charge, descriptor)),
                    });
                }
                Ok(Err(error)) => failures.push(format!("{url}: {error}")),
                Err(_elapsed) => {
                    self.preferred.store(position + 1, Ordering::Relaxed);
                    failures.push(format!("{url} does not respond"));
                }
            }
        }
        if !self.is_failing.swap(true, Ordering::Relaxed) {
            tracing::warn!(
                errors = failures.join("; "),
                "cannot forward clients to any etcd member"
            );
        }
        Err("this member forwards to etcd, but reaches none of its members; see its log")
    }

    /// Moves `link` to the connection with [`Windows::LARGE`], if there is one. It leads to the same
    /// member, so that a client's serializable reads see its writes.
    pub(super) fn widen(&self, link: &mut Link) {
        if let Some(shared) = self.shared(link) {
            link.sender = shared;
        }
    }

    /// Returns the connection for checks to the member of `link`.
    pub(super) fn shared(&self, link: &Link) -> Option<Sender> {
        self.all[link.position]
            .state()
            .shared
            .clone()
            .filter(Sender::is_open)
    }

    /// Returns whether the last attempt to connect has failed, and no check succeeds.
    pub(super) fn are_unreachable(&self) -> bool {
        self.is_failing.load(Ordering::Relaxed)
            && self.all.iter().all(|it| it.state().shared.is_none())
    }

    /// Checks all members until it is dropped.
    pub(super) async fn monitor(self: Arc<Self>) {
        join_all(self.all.iter().map(|member| self.follow(member))).await;
    }

    async fn follow(&self, member: &Member) {
        let mut connection = None;
        let mut behind_since = None;
        let mut is_left = false;
        loop {
            if connection.is_none() {
                await_lookup(&[&member.url]).await;
            }
            let started_at = Instant::now();
            let result = timeout(TIMEOUT, self.has_leader(member, &mut connection)).await;
            // After any other failure, the member's connections close by themselves, or its URL
            // serves only HTTP.
            let is_isolated = matches!(result, Ok(Ok(false)) | Err(_));
            {
                let mut state = member.state();
                state.is_isolated = is_isolated;
                state.shared = connection.clone().filter(|_| !is_isolated);
            }
            if !is_isolated || self.all.iter().all(|other| other.state().shared.is_none()) {
                behind_since = None;
                is_left = false;
            } else if behind_since.get_or_insert(started_at).elapsed() >= ISOLATION_TIME {
                std::mem::take(&mut member.state().left).cancel();
                if !std::mem::replace(&mut is_left, true) {
                    tracing::warn!(url = %member.url, "not forwarding to a member that has no leader or does not respond");
                }
            }
            sleep(if connection.is_some() {
                CHECK_INTERVAL
            } else {
                RECONNECT_INTERVAL
            })
            .await;
        }
    }

    /// Leaves the connection in `kept` if the member responds.
    async fn has_leader(
        &self,
        member: &Member,
        kept: &mut Option<Sender>,
    ) -> Result<bool, Failure> {
        let sender = match kept.take() {
            Some(sender) => sender,
            None => Sender::open(&member.url, &self.security, true, Windows::LARGE).await?,
        };
        let has_leader = sender.has_leader().await?;
        *kept = Some(sender);
        Ok(has_leader)
    }
}

impl Member {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
