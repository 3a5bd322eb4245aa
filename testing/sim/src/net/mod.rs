//! An in-memory network with seeded delays, connection failures and partitions.
//!
//! Frames are ordered within a connection but not across connections. A cut link carries nothing.
//! If it heals before the connection times out, the pending frames are delivered, as with TCP.
//!
//! Invariants:
//! 1. Every frame arrives once and in order, or its connection closes.
//! 2. A host without power neither sends nor receives, but frames it already sent are delivered.
//! 3. The effects of every rule are counted.

mod degraded;
mod link;
mod relay;
mod rng;
mod rule;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use hstore_node::{Class, Duplex, Hello, Node, PeerAddress, Transport, TransportError};
use rand::RngExt;
use tokio::sync::watch;
use tokio::time::sleep;

use self::degraded::Degradation;
use self::link::Link;
pub use self::link::LinkSpec;
use self::rng::LinkRngs;
pub use self::rule::Rule;

/// How long a connection over a cut link stays open.
const CUT_TIMEOUT: Duration = Duration::from_secs(2);

/// The latency range of a frame on a healthy link.
const DELAY_MIN: Duration = Duration::from_micros(50);
const DELAY_MAX: Duration = Duration::from_millis(4);

struct Connection {
    from: String,
    to: String,
    /// Set when the connection fails without either end being notified.
    dead: watch::Sender<bool>,
}

#[derive(Default)]
struct State {
    rngs: LinkRngs,
    /// The listening nodes, by address.
    nodes: BTreeMap<String, Node>,
    /// The process generation of each running host.
    powered: BTreeMap<String, u64>,
    paused: BTreeSet<String>,
    /// Hosts without power. Connection attempts time out instead of being refused.
    offline: BTreeSet<String>,
    rules: BTreeMap<u64, Rule>,
    next_rule: u64,
    /// The number of times each rule had an effect.
    effects: BTreeMap<u64, u64>,
    connections: Vec<Weak<Connection>>,
    /// The number of connection attempts to each address.
    dials: BTreeMap<String, u64>,
    /// Pairs of dialer and listener between which no connection opens.
    blocked: BTreeSet<(String, String)>,
    /// The time that opening a connection takes on top of one frame's delay.
    handshake: Duration,
    link: Option<Link>,
    degradation: Degradation,
    /// The added latency from one address to another.
    latencies: BTreeMap<String, BTreeMap<String, Duration>>,
}

/// The simulated network. Clones share state.
#[derive(Clone)]
pub struct Net {
    state: Arc<Mutex<State>>,
    /// Wakes blocked senders when the rules or host states change.
    changed: Arc<watch::Sender<u64>>,
}

impl Net {
    /// Creates a healthy network.
    pub fn new(seed: u64) -> Net {
        Net {
            state: Arc::new(Mutex::new(State {
                rngs: LinkRngs::new(seed),
                ..State::default()
            })),
            changed: Arc::new(watch::Sender::new(0)),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn notify(&self) {
        self.changed.send_modify(|count| *count += 1);
    }

    /// Returns the transport for one process generation of the host at `address`.
    pub fn transport(&self, address: &str, generation: u64) -> Arc<dyn Transport> {
        Arc::new(SimTransport {
            net: self.clone(),
            address: address.to_owned(),
            generation,
        })
    }

    /// Marks a host as running.
    pub fn power_on(&self, address: &str, generation: u64) {
        let mut state = self.state();
        state.powered.insert(address.to_owned(), generation);
        state.offline.remove(address);
    }

    /// Simulates a power loss. The host's connections fail silently after delivering the frames in
    /// flight, and new connection attempts time out.
    pub fn cut_power(&self, address: &str) {
        self.blackhole(address);
        self.state().offline.insert(address.to_owned());
        self.power_off(address);
    }

    /// Unregisters the process at `address` after it exits.
    pub fn power_off(&self, address: &str) {
        let mut state = self.state();
        state.nodes.remove(address);
        state.powered.remove(address);
        state.paused.remove(address);
        drop(state);
        self.notify();
    }

    /// Makes `node` accept connections at `address`.
    pub fn listen(&self, address: &str, node: Node) {
        self.state().nodes.insert(address.to_owned(), node);
    }

    /// Holds back all traffic to and from a paused process.
    pub fn pause(&self, address: &str) {
        self.state().paused.insert(address.to_owned());
    }

    /// Resumes traffic to and from a paused process.
    pub fn resume(&self, address: &str) {
        self.state().paused.remove(address);
        self.notify();
    }

    /// Adds a fault rule and returns its ID.
    pub fn add_rule(&self, rule: Rule) -> u64 {
        let mut state = self.state();
        state.next_rule += 1;
        let id = state.next_rule;
        state.rules.insert(id, rule);
        drop(state);
        self.notify();
        id
    }

    /// Removes a rule and returns the number of times it had an effect.
    pub fn remove_rule(&self, id: u64) -> u64 {
        let mut state = self.state();
        state.rules.remove(&id);
        let effects = state.effects.get(&id).copied().unwrap_or(0);
        drop(state);
        self.notify();
        effects
    }

    /// Makes `ppm` of every million frames break their connection, replacing any existing
    /// [`Rule::Break`].
    pub fn break_connections(&self, ppm: u32) {
        let mut state = self.state();
        state
            .rules
            .retain(|_id, rule| !matches!(rule, Rule::Break { .. }));
        drop(state);
        if ppm > 0 {
            self.add_rule(Rule::Break { ppm });
        }
    }

    /// Partitions `one` from `others` in both directions and returns the rule IDs.
    pub fn cut(&self, one: &str, others: &[&str]) -> Vec<u64> {
        let mut rules = Vec::new();
        for other in others {
            for (from, to) in [(one, *other), (*other, one)] {
                rules.push(self.add_rule(Rule::Cut {
                    from: from.to_owned(),
                    to: to.to_owned(),
                }));
            }
        }
        rules
    }

    /// Resets all traffic between two hosts and returns the rule IDs.
    pub fn refuse(&self, one: &str, other: &str) -> Vec<u64> {
        let pairs = [(one, other), (other, one)];
        let reset = |(from, to): (&str, &str)| Rule::Reset {
            from: from.to_owned(),
            to: to.to_owned(),
        };
        pairs.map(|pair| self.add_rule(reset(pair))).to_vec()
    }

    /// Silently drops the connections that `from` opens to `to`, established ones included, as a
    /// stateful firewall does. Connections that `to` opens still carry traffic both ways.
    pub fn block_connections(&self, from: &str, to: &str) {
        let mut state = self.state();
        state.blocked.insert((from.to_owned(), to.to_owned()));
        for link in state.connections.iter().filter_map(Weak::upgrade) {
            if link.from == from && link.to == to {
                link.dead.send_replace(true);
            }
        }
    }

    /// Adds a round-trip time to every link. Opening a connection takes two round trips: the TCP
    /// handshake and the hello.
    pub fn add_round_trip(&self, round_trip: Duration) {
        self.state().handshake += round_trip * 3 / 2;
        self.add_rule(Rule::Delay {
            min: round_trip / 2,
            max: round_trip / 2 + DELAY_MAX,
        });
    }

    /// Adds latency to one direction of one link.
    pub fn set_latency(&self, from: String, to: String, latency: Duration) {
        self.state()
            .latencies
            .entry(from)
            .or_default()
            .insert(to, latency);
    }

    /// Removes all rules, connection blocks, added latency and bandwidth limits.
    pub fn heal(&self) {
        let mut state = self.state();
        state.rules.clear();
        state.blocked.clear();
        state.link = None;
        state.degradation = Degradation::default();
        state.latencies.clear();
        state.handshake = Duration::ZERO;
        drop(state);
        self.notify();
    }

    /// Fails a host's connections without notifying either end and returns their number.
    pub fn blackhole(&self, address: &str) -> u64 {
        let mut state = self.state();
        state.connections.retain(|link| link.strong_count() > 0);
        let mut dead = 0;
        for link in state.connections.iter().filter_map(Weak::upgrade) {
            if link.from == address || link.to == address {
                link.dead.send_replace(true);
                dead += 1;
            }
        }
        dead
    }

    /// Returns the number of connection attempts to `address`, successful or not.
    pub fn dials(&self, address: &str) -> u64 {
        self.state().dials.get(address).copied().unwrap_or(0)
    }

    /// Returns whether any link is cut.
    pub(crate) fn is_partitioned(&self) -> bool {
        let is_cut = |rule: &Rule| matches!(rule, Rule::Cut { .. });
        self.state().rules.values().any(is_cut)
    }

    /// Returns whether a rule or a limit is active, or a connection has failed silently.
    pub(crate) fn has_faults(&self) -> bool {
        let state = self.state();
        let mut links = state.connections.iter().filter_map(Weak::upgrade);
        !state.rules.is_empty() || state.link.is_some() || links.any(|link| *link.dead.borrow())
    }

    fn is_cut(&self, from: &str, to: &str) -> bool {
        self.state().hit_rule(|rule| rule.cuts(from, to))
    }

    fn is_offline(&self, address: &str) -> bool {
        self.state().offline.contains(address)
    }

    fn is_reset(&self, from: &str, to: &str) -> bool {
        self.state().hit_rule(|rule| rule.resets(from, to))
    }

    /// Returns whether frames must wait for a clogged link or a paused process.
    fn is_stalled(&self, from: &str, to: &str) -> bool {
        let mut state = self.state();
        if state.paused.contains(from) || state.paused.contains(to) {
            return true;
        }
        state.hit_rule(|rule| rule.clogs(from, to))
    }

    fn delay(&self, from: &str, to: &str) -> Duration {
        let state = &mut *self.state();
        let rng = state.rngs.get(from, to);
        let mut delay = rng.random_range(DELAY_MIN..DELAY_MAX);
        if let Some(latency) = state.latencies.get(from).and_then(|it| it.get(to)) {
            delay += *latency;
        }
        if let Some(tail) = state.degradation.tail {
            delay += tail.sample(rng);
        }
        for (id, rule) in &state.rules {
            match rule {
                Rule::Delay { min, max } => {
                    delay += rng.random_range(*min..*max);
                    *state.effects.entry(*id).or_default() += 1;
                }
                Rule::Lose { ppm, max } if rng.random_range(0..1_000_000) < *ppm => {
                    delay += rng.random_range(Duration::from_millis(200)..*max);
                    *state.effects.entry(*id).or_default() += 1;
                }
                _ => {}
            }
        }
        delay
    }

    fn breaks(&self, from: &str, to: &str) -> bool {
        let state = &mut *self.state();
        let rng = state.rngs.get(from, to);
        for (id, rule) in &state.rules {
            if let Rule::Break { ppm } = rule
                && rng.random_range(0..1_000_000) < *ppm
            {
                *state.effects.entry(*id).or_default() += 1;
                return true;
            }
        }
        false
    }

    /// Decides whether a new connection is replayed, and returns the delay if so.
    fn echo(&self, from: &str, to: &str, class: Class) -> Option<Duration> {
        // Client retries carry request IDs, but forwarded requests rely on the transport's
        // at-most-once delivery.
        if !matches!(class, Class::Append | Class::Control) {
            return None;
        }
        let state = &mut *self.state();
        let rng = state.rngs.get(from, to);
        for (id, rule) in &state.rules {
            if let Rule::Echo { percent, late } = rule
                && rng.random_range(0..100) < *percent
            {
                *state.effects.entry(*id).or_default() += 1;
                return Some(rng.random_range(Duration::ZERO..*late));
            }
        }
        None
    }

    async fn connect(
        self,
        from: String,
        generation: u64,
        to: PeerAddress,
        hello: Hello,
    ) -> Result<Duplex, TransportError> {
        *self.state().dials.entry(to.address.clone()).or_default() += 1;
        let handshake = self.state().handshake;
        sleep(handshake + self.delay(&from, &to.address)).await;
        self.wait_while_stalled(&from, &to.address).await;
        let pair = (from.clone(), to.address.clone());
        let silent = self.is_offline(&to.address) || self.state().blocked.contains(&pair);
        if silent
            || self.drops_handshake(&from, &to.address)
            || self.is_cut(&from, &to.address)
            || self.is_cut(&to.address, &from)
        {
            // The attempt times out.
            sleep(CUT_TIMEOUT).await;
            let reason = "connection timed out".to_owned();
            return Err(TransportError::Unreachable { reason });
        }
        let node = {
            let mut state = self.state();
            let refused =
                state.hit_rule(|rule| matches!(rule, Rule::Refuse { at } if *at == to.address));
            let alive = state.powered.get(&from) == Some(&generation);
            let node = state.nodes.get(&to.address).cloned();
            node.filter(|_node| alive && !refused)
        };
        let Some(node) = node else {
            return Err(TransportError::ConnectionRefused {
                reason: "connection refused".to_owned(),
            });
        };
        let (ours, client_side) = Duplex::pair();
        let (theirs, server_side) = Duplex::pair();
        if let Err(refused) = node.accept(&hello, theirs) {
            return Err(TransportError::Refused {
                code: refused.code(),
                reason: refused.to_string(),
            });
        }
        let link = Arc::new(Connection {
            from,
            to: to.address,
            dead: watch::Sender::new(false),
        });
        self.state().connections.push(Arc::downgrade(&link));
        let echo = self
            .echo(&link.from, &link.to, hello.class)
            .map(|late| (late, hello, node));
        relay::spawn(&self, &link, client_side, server_side, echo);
        Ok(ours)
    }

    /// Waits until the link is no longer stalled. Ignores cuts.
    async fn wait_while_stalled(&self, from: &str, to: &str) {
        let mut changes = self.changed.subscribe();
        while self.is_stalled(from, to) {
            if changes.changed().await.is_err() {
                return;
            }
        }
    }
}

impl State {
    /// Returns whether any rule matches, and counts an effect for the first that does.
    fn hit_rule(&mut self, predicate: impl Fn(&Rule) -> bool) -> bool {
        let found = self.rules.iter().find(|(_id, rule)| predicate(rule));
        if let Some((id, _rule)) = found {
            *self.effects.entry(*id).or_default() += 1;
        }
        found.is_some()
    }
}

struct SimTransport {
    net: Net,
    address: String,
    generation: u64,
}

impl Transport for SimTransport {
    fn connect(
        &self,
        to: PeerAddress,
        hello: Hello,
    ) -> BoxFuture<'static, Result<Duplex, TransportError>> {
        self.net
            .clone()
            .connect(self.address.clone(), self.generation, to, hello)
            .boxed()
    }
}
