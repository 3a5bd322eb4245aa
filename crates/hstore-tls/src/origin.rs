//! Checks that a peer's certificate names the address from which it connects (ADR 0040).
//!
//! Invariants:
//! - Only an answer of DNS links a name to an address. While DNS does not respond, its last answer
//!   counts, because a new leader opens new connections.
//! - Any later answer replaces that one, and ends the connections that relied on it.
//! - A name that no longer exists admits only a peer that DNS has confirmed, with the same address
//!   and certificate, and that has been connected ever since. It gains no access by that.

use std::net::IpAddr;
use std::sync::{Arc, Mutex, OnceLock, PoisonError, Weak};
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use hstore_net::dns::{LookupError, Query, Record, Resolver};
use tokio::time::{sleep, timeout};
use tokio_rustls::rustls::pki_types::CertificateDer;

use crate::caller::NotAllowed;
use crate::certificate::Fields;

/// Further names of a certificate are not resolved.
const LOOKUPS_MAX: usize = 16;

/// Shorter than the listener's limit for a handshake, so that the log names the cause. The lookup
/// continues, and serves the peer's next attempt.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(4);

/// The time between the checks of a connection that DNS has not confirmed yet.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A remote address, and the certificate that was presented from there.
type Peer = (IpAddr, CertificateDer<'static>);

/// The peers that DNS has confirmed, for as long as they have a connection. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct ConfirmedPeers(Arc<Mutex<Vec<Weak<Peer>>>>);

impl ConfirmedPeers {
    /// Returns the entry of `peer`, which lasts until all its handles are dropped.
    fn get(&self, peer: &Peer, creates: bool) -> Option<Arc<Peer>> {
        let mut peers = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        peers.retain(|it| it.strong_count() > 0);
        let known = (peers.iter().filter_map(Weak::upgrade)).find(|it| **it == *peer);
        if known.is_some() || !creates {
            return known;
        }
        let entry = Arc::new(peer.clone());
        peers.push(Arc::downgrade(&entry));
        Some(entry)
    }
}

/// The address of a connection, and the names that must lead to it. The connection owns it.
#[derive(Debug)]
pub(crate) struct Origin {
    peer: Peer,
    names: Vec<String>,
    wildcards: Vec<String>,
    confirmed: ConfirmedPeers,
    /// The peer's entry in `confirmed`.
    entry: OnceLock<Arc<Peer>>,
    /// Whether it passed without a current answer.
    pub(crate) is_provisional: bool,
}

/// What DNS says about one name, or about the address.
enum Evidence {
    Confirmed,
    /// There is no record now, but the last one matched.
    Remembered,
    Contradicted,
    Unavailable,
}

impl Origin {
    /// Checks that the certificate names `remote`, directly or through DNS. A certificate without
    /// names passes, as in etcd. A wildcard must cover the name that `remote` resolves to.
    ///
    /// Returns the origin if it passed through DNS.
    pub(crate) async fn check(
        resolver: &Resolver,
        confirmed: &ConfirmedPeers,
        leaf: &CertificateDer<'_>,
        remote: IpAddr,
    ) -> Result<Option<Origin>, NotAllowed> {
        let fields = Fields::parse(leaf).ok_or(NotAllowed::Malformed)?;
        let remote = remote.to_canonical();
        if fields.addresses.contains(&remote)
            || fields.addresses.is_empty() && fields.dns_names.is_empty()
        {
            return Ok(None);
        }
        let (wildcards, mut names): (Vec<_>, Vec<_>) =
            (fields.dns_names.into_iter()).partition(|name| name.starts_with("*."));
        names.truncate(LOOKUPS_MAX);
        let mut origin = Origin {
            peer: (remote, leaf.clone().into_owned()),
            names,
            wildcards,
            confirmed: confirmed.clone(),
            entry: OnceLock::new(),
            is_provisional: false,
        };
        origin.hold_entry(false);
        match origin.evidence(resolver, false).await {
            Evidence::Confirmed => origin.hold_entry(true),
            Evidence::Remembered => origin.is_provisional = true,
            Evidence::Contradicted => return Err(NotAllowed::Address(remote)),
            Evidence::Unavailable => return Err(NotAllowed::Unresolved(remote)),
        }
        Ok(Some(origin))
    }

    fn hold_entry(&self, creates: bool) {
        if let Some(entry) = self.confirmed.get(&self.peer, creates) {
            self.entry.get_or_init(|| entry);
        }
    }

    /// Resolves when the remembered answer has been replaced by one that does not match.
    ///
    /// Cancel safe.
    pub(crate) async fn contradicted(&self, resolver: &Resolver) {
        loop {
            match self.evidence(resolver, true).await {
                Evidence::Confirmed => {
                    self.hold_entry(true);
                    return std::future::pending().await;
                }
                Evidence::Remembered => sleep(RECHECK_INTERVAL).await,
                Evidence::Contradicted | Evidence::Unavailable => return,
            }
        }
    }

    /// Returns the best evidence of all names. Unless `waits` is set, a remembered answer is used as
    /// soon as its lookup is slow.
    async fn evidence(&self, resolver: &Resolver, waits: bool) -> Evidence {
        let mut queries: Vec<Query> = self.names.iter().cloned().map(Query::Host).collect();
        if !self.wildcards.is_empty() {
            queries.push(Query::Reverse(self.peer.0));
        }
        let mut lookups = FuturesUnordered::new();
        for query in &queries {
            lookups.push(async move { (query, self.ask(resolver, query, waits).await) });
        }
        let mut failure = Evidence::Contradicted;
        while let Some((query, evidence)) = lookups.next().await {
            match evidence {
                Evidence::Confirmed | Evidence::Remembered => {
                    resolver.keep(query);
                    return evidence;
                }
                Evidence::Unavailable => failure = evidence,
                Evidence::Contradicted => {}
            }
        }
        failure
    }

    async fn ask(&self, resolver: &Resolver, query: &Query, waits: bool) -> Evidence {
        let lookup = resolver.lookup(query);
        let last_matched = lookup
            .last_record()
            .is_some_and(|it| self.matches(query, it));
        let outlasts_name = last_matched && self.entry.get().is_some();
        let is_remembered = outlasts_name || last_matched && !lookup.is_denied();
        let outcome = if is_remembered && !waits {
            lookup.prompt().await
        } else {
            timeout(LOOKUP_TIMEOUT, lookup.current()).await.ok()
        };
        match outcome {
            Some(Ok(record)) if self.matches(query, &record) => Evidence::Confirmed,
            // Kubernetes removes the names of pods that are not ready, such as those without a leader.
            Some(Err(LookupError::NotFound(_))) if outlasts_name => Evidence::Remembered,
            Some(Ok(_) | Err(LookupError::NotFound(_))) => Evidence::Contradicted,
            _ if is_remembered => Evidence::Remembered,
            _ => Evidence::Unavailable,
        }
    }

    fn matches(&self, query: &Query, record: &Record) -> bool {
        match query {
            Query::Host(_) => record.addresses.iter().any(|it| it.ip() == self.peer.0),
            Query::Reverse(_) => self.wildcards.iter().any(|it| covers(it, &record.name)),
        }
    }
}

/// Returns whether `host` is below the domain of `wildcard`, at any depth, as in etcd.
pub(crate) fn covers(wildcard: &str, host: &str) -> bool {
    let suffix = wildcard.trim_start_matches('*').to_ascii_lowercase();
    host.trim_end_matches('.')
        .to_ascii_lowercase()
        .ends_with(&suffix)
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    const REMOTE: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1));
    const OTHER: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 2));
    const DEADLINE: Duration = Duration::from_mins(1);

    type Reply = Result<Record, LookupError>;

    struct World {
        resolver: Resolver,
        reply: Arc<Mutex<Reply>>,
        query: Query,
        leaf: CertificateDer<'static>,
        confirmed: ConfirmedPeers,
    }

    impl World {
        /// Returns a world with a host name in the certificate, and one with a wildcard.
        fn both() -> [World; 2] {
            let host = Query::Host("n1.db.test".to_owned());
            [("n1.db.test", host), ("*.db.test", Query::Reverse(REMOTE))].map(|(name, query)| {
                let reply = Arc::new(Mutex::new(down()));
                let shared = Arc::clone(&reply);
                let issued = rcgen::generate_simple_self_signed([name.to_owned()]).unwrap();
                World {
                    resolver: Resolver::new(move |_query| shared.lock().unwrap().clone()),
                    reply,
                    query,
                    leaf: issued.cert.der().clone(),
                    confirmed: ConfirmedPeers::default(),
                }
            })
        }

        /// Waits until the resolver has received `reply`.
        async fn set(&self, reply: Reply) {
            let expected = format!("{reply:?}");
            *self.reply.lock().unwrap() = reply;
            let received = async {
                while format!("{:?}", self.resolver.lookup(&self.query).current().await) != expected
                {
                    sleep(Duration::from_millis(5)).await;
                }
            };
            timeout(DEADLINE, received).await.unwrap();
        }

        async fn check(&self) -> Result<Option<Origin>, NotAllowed> {
            Origin::check(&self.resolver, &self.confirmed, &self.leaf, REMOTE).await
        }
    }

    fn matching() -> Record {
        Record::new("n1.db.test", &[REMOTE])
    }

    fn down() -> Reply {
        Err(LookupError::Unavailable(String::new()))
    }

    #[tokio::test]
    async fn last_answer_verifies_only_its_own_address_while_dns_is_down() {
        for world in World::both() {
            let unknown = world.check().await;
            assert!(matches!(unknown, Err(NotAllowed::Unresolved(_))));
            world.set(Ok(matching())).await;
            world.check().await.unwrap();
            world.set(down()).await;
            assert!(world.check().await.unwrap().unwrap().is_provisional);
            assert_eq!(world.resolver.kept().len(), 1);
            let other = Origin::check(&world.resolver, &world.confirmed, &world.leaf, OTHER).await;
            assert!(matches!(other, Err(NotAllowed::Unresolved(_))));
        }
    }

    #[tokio::test]
    async fn contradicting_answer_ends_the_verification_and_its_connections() {
        let moved = Ok(Record::new("other.test", &[[192, 0, 2, 2].into()]));
        for reply in [moved, Err(LookupError::NotFound(String::new()))] {
            for world in World::both() {
                world.resolver.restore(&world.query, matching());
                let origin = world.check().await.unwrap().unwrap();
                let ended = || origin.contradicted(&world.resolver);
                assert!(timeout(Duration::from_millis(50), ended()).await.is_err());

                world.set(reply.clone()).await;
                timeout(DEADLINE, ended()).await.unwrap();
                assert!(matches!(world.check().await, Err(NotAllowed::Address(_))));
                world.set(down()).await;
                assert!(world.check().await.is_err());
            }
        }
    }

    #[tokio::test]
    async fn removed_name_admits_only_a_confirmed_peer_that_has_stayed_connected() {
        for (world, twin) in World::both().into_iter().zip(World::both()) {
            world.set(Ok(matching())).await;
            let first = world.check().await.unwrap();
            world.set(Err(LookupError::NotFound(String::new()))).await;
            let second = world.check().await.unwrap().unwrap();
            assert!(second.is_provisional);
            for (leaf, remote) in [(&twin.leaf, REMOTE), (&world.leaf, OTHER)] {
                let other = Origin::check(&world.resolver, &world.confirmed, leaf, remote).await;
                assert!(matches!(other, Err(NotAllowed::Address(_))));
            }
            drop(first);
            world.check().await.unwrap();
            drop(second);
            assert!(matches!(world.check().await, Err(NotAllowed::Address(_))));
        }
    }

    #[tokio::test]
    async fn moved_name_rejects_even_a_peer_that_has_stayed_connected() {
        for world in World::both() {
            world.set(Ok(matching())).await;
            let _open = world.check().await.unwrap();
            let moved = Ok(Record::new("other.test", &[OTHER]));
            for reply in [moved, Err(LookupError::NotFound(String::new())), down()] {
                world.set(reply).await;
                assert!(world.check().await.is_err());
            }
        }
    }
}
