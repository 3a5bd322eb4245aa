//! Tracks open connections and evicts idle ones at the connection limit.
//!
//! A connection is idle while it has no request in flight. A client could otherwise occupy a slot
//! forever by only responding to pings. When all slots are taken, the connection that has been idle
//! the longest, and for at least [`IDLE_MIN`], is evicted. So is one that has been open that long
//! without an authorized request, since anonymous streams could otherwise hold every slot.
//!
//! Further connections take spare slots, from which newer ones displace them much sooner. A port
//! therefore responds however full it is. The peer and metrics ports have only spare slots.
//!
//! Invariants:
//! - A connection with an authorized request in flight is closed only to give its descriptor to
//!   storage.
//! - A request is in flight until its response is dropped, whatever the outcome.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use hstore_core::capacity::{self, Usage};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use crate::descriptors::{self, CLIENTS, Descriptor, HEADROOM_MIN, METRICS, PEERS, SPARE, Share};
use crate::memory::Account;
use crate::stall::Delivery;

/// Minimum idle time before a connection can be evicted.
const IDLE_MIN: Duration = Duration::from_secs(10);

/// The same in a spare slot. It allows for a TLS handshake over a slow link.
const SPARE_IDLE_MS: u64 = 1000;

/// How long a connection keeps its spare slot after a refusal, so that the response is sent.
const REFUSED_MS: u64 = 100;

/// The interval between attempts to free a spare slot.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// A kind of port, with the limit that applies if descriptors are plentiful.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Capacity {
    Clients(usize),
    /// Each client also needs a connection to etcd.
    ForwardedClients(usize),
    Peers(usize),
    Metrics,
}

impl Capacity {
    fn share(self) -> &'static Share {
        match self {
            Capacity::Clients(_) | Capacity::ForwardedClients(_) => &CLIENTS,
            Capacity::Peers(_) => &PEERS,
            Capacity::Metrics => &METRICS,
        }
    }

    fn regular(self) -> usize {
        match self {
            Capacity::Clients(max) => max.min(CLIENTS.max()),
            Capacity::ForwardedClients(max) => max.min(descriptors::forwarding_clients_max()),
            Capacity::Peers(_) | Capacity::Metrics => 0,
        }
    }

    fn spare(self) -> usize {
        match self {
            // The limit of clients reflects the node's memory.
            Capacity::Clients(max) | Capacity::ForwardedClients(max) => {
                SPARE.load(Ordering::Relaxed).min(16 + max / 16)
            }
            Capacity::Peers(max) => max.min(PEERS.max()),
            Capacity::Metrics => METRICS.max(),
        }
    }
}

/// The open connections of one kind of port, on all its listeners.
#[derive(Debug)]
pub(crate) struct ConnectionSlots {
    started_at: Instant,
    table: Mutex<SlotTable>,
    capacity: Capacity,
    released: Notify,
}

#[derive(Debug, Default)]
struct SlotTable {
    next_id: u64,
    slots: BTreeMap<u64, Arc<SlotState>>,
    /// The connections without a regular slot, including those that have lost it and are closing.
    spare: BTreeSet<u64>,
    /// No regular connection can be evicted before this time, which saves a scan for each refusal.
    evictable_ms: u64,
}

impl SlotTable {
    fn regular_len(&self) -> usize {
        self.slots.len() - self.spare.len()
    }

    /// Returns since when each regular connection is unused, or `u64::MAX`, and its ID.
    fn regular(&self) -> impl Iterator<Item = (u64, u64)> {
        let regular = self.slots.iter().filter(|(id, _)| !self.spare.contains(id));
        regular.map(|(id, state)| (state.unused_since_ms().unwrap_or(u64::MAX), *id))
    }

    /// Evicts the regular connection that has been idle the longest, if it has reached [`IDLE_MIN`].
    fn evict_idle(&mut self, now_ms: u64) -> bool {
        if now_ms >= self.evictable_ms
            && let Some((since_ms, id)) = self.regular().min()
        {
            self.evictable_ms = since_ms.min(now_ms) + IDLE_MIN.as_millis() as u64;
            if now_ms >= self.evictable_ms {
                self.slots[&id].evicted.cancel();
                return self.spare.insert(id);
            }
        }
        false
    }
}

#[derive(Debug)]
struct SlotState {
    in_flight: AtomicUsize,
    /// The time of the last activity, in milliseconds since the port was opened.
    last_ms: AtomicU64,
    opened_ms: u64,
    /// Unset during the handshake, and on connections that have no memory budget.
    account: OnceLock<Arc<Account>>,
    evicted: CancellationToken,
    /// Closes the connection without notice to the client.
    aborted: CancellationToken,
    /// The time of the first refused request.
    refused_ms: OnceLock<u64>,
}

impl SlotState {
    /// Returns when a newer connection may take this one's spare slot, if ever.
    fn displaceable_ms(&self) -> Option<u64> {
        self.unused_since_ms()
            .filter(|_| !self.aborted.is_cancelled())?;
        let latest_ms = self.opened_ms + IDLE_MIN.as_millis() as u64;
        Some(match self.refused_ms.get() {
            Some(refused_ms) => refused_ms + REFUSED_MS,
            // A health check or a login is anonymous.
            None if self.in_flight.load(Ordering::Acquire) > 0 => latest_ms,
            None => latest_ms.min(self.last_ms.load(Ordering::Relaxed) + SPARE_IDLE_MS),
        })
    }

    fn is_anonymous(&self) -> bool {
        self.account
            .get()
            .is_some_and(|account| !account.is_trusted())
    }

    /// Returns since when the connection has been of no use to an authorized client, if it has.
    fn unused_since_ms(&self) -> Option<u64> {
        if self.is_anonymous() {
            return Some(self.opened_ms);
        }
        let is_idle = self.in_flight.load(Ordering::Acquire) == 0;
        is_idle.then(|| self.last_ms.load(Ordering::Relaxed))
    }
}

/// The registration of one connection, removed on drop.
#[derive(Debug)]
pub(crate) struct ConnectionSlot {
    slots: Arc<ConnectionSlots>,
    id: u64,
    state: Arc<SlotState>,
    is_surplus: AtomicBool,
    pub(crate) delivery: Delivery,
    _descriptor: Descriptor,
}

/// Protects a connection from eviction until dropped.
#[derive(Debug)]
pub(crate) struct InFlightGuard {
    slots: Arc<ConnectionSlots>,
    state: Arc<SlotState>,
}

impl ConnectionSlots {
    #[cfg(test)]
    pub(crate) fn new() -> Arc<ConnectionSlots> {
        ConnectionSlots::with_capacity(Capacity::Clients(usize::MAX))
    }

    pub(crate) fn with_capacity(capacity: Capacity) -> Arc<ConnectionSlots> {
        Arc::new(ConnectionSlots {
            started_at: Instant::now(),
            table: Mutex::default(),
            capacity,
            released: Notify::new(),
        })
    }

    /// Waits until a slot is free, and closes a connection in a spare one if necessary. Cancel safe.
    pub(crate) async fn make_room(&self) {
        loop {
            let released = self.released.notified();
            {
                let table = self.table();
                if table.regular_len() < self.capacity.regular()
                    || table.spare.len() < self.capacity.spare()
                {
                    return;
                }
                let spare = table.spare.iter();
                let first = spare
                    .filter_map(|id| Some((table.slots[id].displaceable_ms()?, id)))
                    .min();
                match first {
                    Some((due_ms, _)) if due_ms > self.now_ms() => {}
                    Some((_, id)) => {
                        table.slots[id].aborted.cancel();
                        self.capacity.share().record_hit();
                    }
                    None => self.capacity.share().record_hit(),
                }
            }
            let _retry = timeout(RETRY_INTERVAL, released).await;
        }
    }

    pub(crate) fn register(self: &Arc<ConnectionSlots>) -> ConnectionSlot {
        let state = Arc::new(SlotState {
            in_flight: AtomicUsize::new(0),
            last_ms: AtomicU64::new(self.now_ms()),
            opened_ms: self.now_ms(),
            account: OnceLock::new(),
            evicted: CancellationToken::new(),
            aborted: CancellationToken::new(),
            refused_ms: OnceLock::new(),
        });
        let mut table = self.table();
        let id = table.next_id;
        table.next_id += 1;
        let regular_max = self.capacity.regular();
        let is_spare = table.regular_len() >= regular_max;
        table.spare.extend(is_spare.then_some(id));
        table.slots.insert(id, Arc::clone(&state));
        ConnectionSlot {
            slots: Arc::clone(self),
            id,
            state,
            is_surplus: (is_spare && regular_max > 0).into(),
            delivery: Delivery::default(),
            _descriptor: self.capacity.share().take(),
        }
    }

    /// Closes the connections above a limit that has shrunk, idle ones first. A small excess stays,
    /// so that temporary files disconnect no client.
    pub(crate) fn shed(&self) {
        let mut table = self.table();
        let excess = table.regular_len().saturating_sub(self.capacity.regular());
        if excess > HEADROOM_MIN / 2 {
            for (_since_ms, id) in table
                .regular()
                .collect::<BTreeSet<_>>()
                .into_iter()
                .take(excess)
            {
                table.slots[&id].aborted.cancel();
                table.spare.insert(id);
                self.capacity.share().record_hit();
            }
        }
    }

    fn now_ms(&self) -> u64 {
        self.started_at.elapsed().as_millis() as u64
    }

    fn table(&self) -> MutexGuard<'_, SlotTable> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn usage(&self) -> Usage {
        let (limit, max) = match self.capacity {
            Capacity::Clients(_) | Capacity::ForwardedClients(_) => {
                (&capacity::CLIENT_CONNECTIONS, self.capacity.regular())
            }
            Capacity::Peers(_) => (&capacity::PEER_CONNECTIONS, self.capacity.spare()),
            Capacity::Metrics => (&capacity::METRICS_CONNECTIONS, self.capacity.spare()),
        };
        limit.usage(self.table().slots.len(), max)
    }
}

impl ConnectionSlot {
    /// Returns whether this is a client connection beyond the limit.
    pub(crate) fn is_surplus(&self) -> bool {
        self.is_surplus.load(Ordering::Relaxed)
    }

    /// Moves a surplus connection to a regular slot that is free or idle. Returns whether it has one.
    pub(crate) fn promote(&self) -> bool {
        let slots = &self.slots;
        let mut table = self.slots.table();
        if self.is_surplus()
            && (table.regular_len() < slots.capacity.regular() || table.evict_idle(slots.now_ms()))
        {
            table.spare.remove(&self.id);
            self.is_surplus.store(false, Ordering::Relaxed);
        }
        !self.is_surplus()
    }

    pub(crate) fn record_refusal(&self) {
        self.state.refused_ms.get_or_init(|| self.slots.now_ms());
        self.slots.capacity.share().record_hit();
    }

    /// Returns a token that is canceled when the connection must be dropped.
    pub(crate) fn abort(&self) -> CancellationToken {
        self.state.aborted.clone()
    }

    pub(crate) fn begin_request(&self) -> InFlightGuard {
        self.state.in_flight.fetch_add(1, Ordering::AcqRel);
        InFlightGuard {
            slots: Arc::clone(&self.slots),
            state: Arc::clone(&self.state),
        }
    }

    pub(crate) fn set_account(&self, account: &Arc<Account>) {
        self.state.account.get_or_init(|| Arc::clone(account));
    }

    /// Returns whether the connection has an open watch stream, in any protocol.
    pub(crate) fn is_watching(&self) -> bool {
        self.state.account.get().is_some_and(|it| it.is_watching())
    }

    /// Returns whether a request is in flight that an eviction must not interrupt.
    pub(crate) fn is_busy(&self) -> bool {
        self.state.unused_since_ms().is_none()
    }

    /// Returns a token that is canceled when the connection is evicted.
    pub(crate) fn eviction(&self) -> CancellationToken {
        self.state.evicted.clone()
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        let mut table = self.slots.table();
        table.slots.remove(&self.id);
        table.spare.remove(&self.id);
        self.slots.released.notify_waiters();
    }
}

impl Drop for InFlightGuard {
    fn drop(&mut self) {
        // Update the timestamp first, so that the connection never appears idle with a stale one.
        let now = self.slots.now_ms();
        self.state.last_ms.store(now, Ordering::Relaxed);
        self.state.in_flight.fetch_sub(1, Ordering::AcqRel);
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    impl ConnectionSlots {
        fn evict_idle(&self) {
            self.table().evict_idle(self.now_ms());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn surplus_connection_takes_an_idle_slot_but_not_a_busy_one() {
        let slots = ConnectionSlots::with_capacity(Capacity::Clients(2));
        let [busy, idle, first, second] = [(); 4].map(|()| slots.register());
        let _requests = [&busy, &first].map(ConnectionSlot::begin_request);
        assert!(!idle.is_surplus() && !first.promote());
        advance(IDLE_MIN).await;
        assert!(first.promote() && idle.eviction().is_cancelled());
        assert!(!second.promote());
        drop(busy);
        assert!(second.promote());
    }

    #[tokio::test(start_paused = true)]
    async fn refused_connection_is_displaced_first_and_a_busy_one_never() {
        let slots = ConnectionSlots::with_capacity(Capacity::Peers(3));
        let all = [(); 3].map(|()| slots.register());
        let _request = all[0].begin_request();
        all[2].record_refusal();
        for (wait_ms, expected) in [
            (50, [false; 3]),
            (500, [false, false, true]),
            (60_000, [false, true, true]),
        ] {
            timeout(Duration::from_millis(wait_ms), slots.make_room())
                .await
                .unwrap_err();
            assert_eq!(
                all.each_ref().map(|slot| slot.abort().is_cancelled()),
                expected
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn request_in_flight_protects_only_an_authorized_connection() {
        let slots = ConnectionSlots::new();
        let pools = crate::memory::Pools::new(None, 0);
        for is_authorized in [false, true] {
            let slot = slots.register();
            let account = Arc::new(pools.account());
            slot.set_account(&account);
            if is_authorized {
                account.trust();
            }
            let _request = slot.begin_request();
            advance(IDLE_MIN).await;
            slots.evict_idle();
            assert_eq!(slot.eviction().is_cancelled(), !is_authorized);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn evicts_longest_idle_connection_and_never_a_busy_one() {
        let slots = ConnectionSlots::new();
        let busy = slots.register();
        let first = slots.register();
        let second = slots.register();
        let request = busy.begin_request();
        let evicted = || [&busy, &first, &second].map(|slot| slot.eviction().is_cancelled());
        advance(Duration::from_millis(9_999)).await;
        slots.evict_idle();
        assert_eq!(evicted(), [false; 3], "not idle long enough");
        drop(first.begin_request());
        advance(Duration::from_millis(1)).await;
        slots.evict_idle();
        assert_eq!(evicted(), [false, false, true]);
        slots.evict_idle();
        assert_eq!(
            evicted(),
            [false, false, true],
            "`first` was active recently"
        );
        drop(second);
        advance(IDLE_MIN).await;
        slots.evict_idle();
        slots.evict_idle();
        assert!(first.eviction().is_cancelled() && !busy.eviction().is_cancelled());
        drop((request, first));
        advance(IDLE_MIN).await;
        slots.evict_idle();
        assert!(busy.eviction().is_cancelled());
        assert_eq!(slots.table().slots.len(), 1);
    }
}
