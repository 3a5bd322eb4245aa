//! Checks that a peer's certificate names the address from which it connects (ADR 0040).
//!
//! The rule is that of etcd's `checkCertSAN`, except that names are compared as in DNS: without
//! regard to case or a final dot.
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

use futures::{StreamExt as _, stream};
use hstore_net::dns::{Lookup, LookupError, Query, Record, Resolver};
use tokio::time::{Instant, sleep, timeout_at};
use tokio_rustls::rustls::pki_types::CertificateDer;

use crate::caller::NotAllowed;
use crate::certificate::Fields;

/// The lookups that one check runs at a time. Further names wait.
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
    /// names passes. Otherwise one of its names must resolve to `remote`, or match one of the names
    /// that `remote` resolves to.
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
        if (fields.addresses.iter()).any(|it| it.to_canonical() == remote)
            || fields.addresses.is_empty() && fields.dns_names.is_empty()
        {
            return Ok(None);
        }
        let (wildcards, mut names): (Vec<_>, Vec<_>) =
            (fields.dns_names.into_iter()).partition(|name| name.starts_with("*."));
        names.retain(|name| !is_obsolete_address(name));
        if names.is_empty() && wildcards.is_empty() {
            return Err(NotAllowed::Address(remote));
        }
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
        let hosts = self.names.iter().cloned().map(Query::Host);
        let mut remembered = Vec::new();
        let mut others = Vec::new();
        for query in std::iter::once(Query::Reverse(self.peer.0)).chain(hosts) {
            match resolver.peek(&query) {
                Some(last) if self.is_remembered(&query, &last) => remembered.push(query),
                last => others.push((last.map(|it| it.started_at()), query)),
            }
        }
        // If there is no time for all names, the peer's next attempt continues with the rest.
        others.sort_by_key(|(asked_at, query)| (matches!(query, Query::Host(_)), *asked_at));
        let others = others.into_iter().map(|(_asked_at, query)| query).collect();
        let mut failure = Evidence::Contradicted;
        for queries in [remembered, others] {
            match self.ask_all(resolver, queries, waits).await {
                Evidence::Contradicted => {}
                Evidence::Unavailable => failure = Evidence::Unavailable,
                evidence => return evidence,
            }
        }
        failure
    }

    /// Asks in the order of `queries`, until one admits the peer.
    async fn ask_all(&self, resolver: &Resolver, queries: Vec<Query>, waits: bool) -> Evidence {
        let deadline = Instant::now() + LOOKUP_TIMEOUT;
        let ask = |query: Query| async move {
            let evidence = self.ask(resolver, &query, waits, deadline).await;
            (query, evidence)
        };
        let mut lookups = stream::iter(queries).map(ask).buffer_unordered(LOOKUPS_MAX);
        let mut failure = Evidence::Contradicted;
        while let Some((query, evidence)) = lookups.next().await {
            match evidence {
                Evidence::Confirmed | Evidence::Remembered => {
                    resolver.keep(&query);
                    return evidence;
                }
                // Many networks serve no reverse lookups, which only a wildcard depends on.
                Evidence::Unavailable
                    if matches!(query, Query::Reverse(_)) && self.wildcards.is_empty() => {}
                Evidence::Unavailable => failure = evidence,
                Evidence::Contradicted => {}
            }
        }
        failure
    }

    async fn ask(
        &self,
        resolver: &Resolver,
        query: &Query,
        waits: bool,
        deadline: Instant,
    ) -> Evidence {
        if Instant::now() >= deadline {
            return Evidence::Unavailable;
        }
        let lookup = resolver.lookup(query);
        let is_remembered = self.is_remembered(query, &lookup);
        let outlasts_name = is_remembered && self.entry.get().is_some();
        let outcome = if is_remembered && !waits {
            lookup.prompt().await
        } else {
            timeout_at(deadline, lookup.current()).await.ok()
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

    /// Returns whether the last record before `lookup` admits the peer while there is no new one.
    fn is_remembered(&self, query: &Query, lookup: &Lookup) -> bool {
        let last_matched = (lookup.last_record()).is_some_and(|it| self.matches(query, it));
        last_matched && (self.entry.get().is_some() || !lookup.is_denied())
    }

    fn matches(&self, query: &Query, record: &Record) -> bool {
        match query {
            Query::Host(_) => {
                (record.addresses.iter()).any(|it| it.ip().to_canonical() == self.peer.0)
            }
            Query::Reverse(_) => record.names().any(|host| {
                let is_host = |name: &String| name.trim_end_matches('.').eq_ignore_ascii_case(host);
                self.names.iter().any(is_host) || self.wildcards.iter().any(|it| covers(it, host))
            }),
        }
    }
}

/// Returns whether `host` is below the domain of `wildcard`, at any depth, as in etcd.
fn covers(wildcard: &str, host: &str) -> bool {
    let suffix = wildcard.trim_start_matches('*').to_ascii_lowercase();
    host.to_ascii_lowercase().ends_with(&suffix)
}

/// Returns whether the C library would take `name` for an address in an obsolete notation, such as
/// `10.1` or `0x0a000001`. For etcd it is a name that does not exist.
fn is_obsolete_address(name: &str) -> bool {
    let is_number = |part: &str| match part.to_ascii_lowercase().strip_prefix("0x") {
        Some(digits) => digits.bytes().all(|byte| byte.is_ascii_hexdigit()),
        None => part.bytes().all(|byte| byte.is_ascii_digit()),
    };
    name.split('.').all(is_number) && name.parse::<IpAddr>().is_err()
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;
    use std::sync::mpsc;

    use tokio::time::timeout;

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
        /// Returns a world for each way in which DNS links a certificate to an address.
        fn all() -> [World; 3] {
            let ways = [
                ("n1.db.test", Query::Host("n1.db.test".to_owned())),
                ("n1.db.test", Query::Reverse(REMOTE)),
                ("*.db.test", Query::Reverse(REMOTE)),
            ];
            ways.map(|(name, query)| {
                let reply = Arc::new(Mutex::new(down()));
                let shared = Arc::clone(&reply);
                let issued = rcgen::generate_simple_self_signed([name.to_owned()]).unwrap();
                let answered = query.clone();
                let backend = move |asked: &Query| match shared.lock().unwrap().clone() {
                    Ok(_) if *asked != answered => Err(LookupError::NotFound(String::new())),
                    reply => reply,
                };
                World {
                    resolver: Resolver::new(backend),
                    reply,
                    query,
                    leaf: issued.cert.der().clone(),
                    confirmed: ConfirmedPeers::default(),
                }
            })
        }

        /// Waits until the resolver has received `reply`, and reuses no earlier one.
        async fn set(&self, reply: Reply) {
            let expected = format!("{reply:?}");
            *self.reply.lock().unwrap() = reply;
            let changed_at = std::time::Instant::now();
            let received = async {
                let host = Query::Host("n1.db.test".to_owned());
                for query in [host, Query::Reverse(REMOTE), Query::Reverse(OTHER)] {
                    while self.resolver.lookup(&query).started_at() < changed_at {
                        sleep(Duration::from_millis(5)).await;
                    }
                }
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
        for world in World::all() {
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
            for world in World::all() {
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
        for (world, twin) in World::all().into_iter().zip(World::all()) {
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
    async fn names_beyond_those_that_time_out_are_tried_next() {
        let mut names: Vec<String> = (0..2 * LOOKUPS_MAX)
            .map(|it| format!("{it}.test"))
            .collect();
        names[LOOKUPS_MAX + 3] = "n1.db.test".to_owned();
        let issued = rcgen::generate_simple_self_signed(names).unwrap();
        // The other lookups hang until the test ends.
        let (_running, ended) = mpsc::channel::<()>();
        let ended = Mutex::new(ended);
        let resolver = Resolver::new(move |query| match query {
            Query::Host(name) if name == "n1.db.test" => Ok(matching()),
            _ => {
                let _disconnected = ended.lock().unwrap().recv();
                down()
            }
        });
        let confirmed = ConfirmedPeers::default();
        let check = || Origin::check(&resolver, &confirmed, issued.cert.der(), REMOTE);
        assert!(matches!(check().await, Err(NotAllowed::Unresolved(_))));
        check().await.unwrap();
        let asked_at = |name: &str| {
            let lookup = resolver.peek(&Query::Host(name.to_owned()));
            lookup.map(|it| it.started_at())
        };
        // From now on, the matching name is the only one that is asked.
        let before = asked_at("31.test");
        check().await.unwrap();
        assert_eq!(asked_at("31.test"), before);
    }

    #[tokio::test]
    async fn moved_name_rejects_even_a_peer_that_has_stayed_connected() {
        for world in World::all() {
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
