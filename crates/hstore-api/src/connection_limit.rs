//! Tracks open connections and evicts idle ones at the connection limit.
//!
//! A connection is idle while it has no request in flight. A client could otherwise occupy a slot
//! forever by only responding to pings. When all slots are taken, the connection that has been idle
//! the longest, and for at least [`IDLE_MIN`], is evicted. So is one that has been open that long
//! without an authorized request, since anonymous streams could otherwise hold every slot.
//!
//! Invariants:
//! - A connection with an authorized request in flight is never evicted.
//! - A request is in flight until its response is dropped, whatever the outcome.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::memory::Account;

/// Minimum idle time before a connection can be evicted.
pub(crate) const IDLE_MIN: Duration = Duration::from_secs(10);

/// The open connections of one port.
#[derive(Debug)]
pub(crate) struct ConnectionSlots {
    started_at: Instant,
    table: Mutex<SlotTable>,
}

#[derive(Debug, Default)]
struct SlotTable {
    next_id: u64,
    slots: BTreeMap<u64, Arc<SlotState>>,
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
}

impl SlotState {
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
}

/// Protects a connection from eviction until dropped.
#[derive(Debug)]
pub(crate) struct InFlightGuard {
    slots: Arc<ConnectionSlots>,
    state: Arc<SlotState>,
}

impl ConnectionSlots {
    pub(crate) fn new() -> Arc<ConnectionSlots> {
        Arc::new(ConnectionSlots {
            started_at: Instant::now(),
            table: Mutex::default(),
        })
    }

    pub(crate) fn register(self: &Arc<ConnectionSlots>) -> ConnectionSlot {
        let state = Arc::new(SlotState {
            in_flight: AtomicUsize::new(0),
            last_ms: AtomicU64::new(self.now_ms()),
            opened_ms: self.now_ms(),
            account: OnceLock::new(),
            evicted: CancellationToken::new(),
        });
        let mut table = self.table();
        let id = table.next_id;
        table.next_id += 1;
        table.slots.insert(id, Arc::clone(&state));
        ConnectionSlot {
            slots: Arc::clone(self),
            id,
            state,
        }
    }

    /// Evicts the connection that has been idle the longest, if it has reached [`IDLE_MIN`].
    pub(crate) fn evict_idle(&self) {
        let now = self.now_ms();
        let table = self.table();
        let open = table
            .slots
            .values()
            .filter(|state| !state.evicted.is_cancelled());
        let unused = open.filter_map(|state| Some((state.unused_since_ms()?, state)));
        if let Some((since_ms, state)) = unused.min_by_key(|(since_ms, _)| *since_ms)
            && now.saturating_sub(since_ms) >= IDLE_MIN.as_millis() as u64
        {
            tracing::debug!("connection limit reached; evicting an idle connection");
            state.evicted.cancel();
        }
    }

    fn now_ms(&self) -> u64 {
        self.started_at.elapsed().as_millis() as u64
    }

    fn table(&self) -> MutexGuard<'_, SlotTable> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ConnectionSlot {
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
        self.slots.table().slots.remove(&self.id);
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

    #[tokio::test(start_paused = true)]
    async fn request_in_flight_protects_only_an_authorized_connection() {
        let (slots, pools) = (ConnectionSlots::new(), crate::memory::Pools::new(None, 0));
        for is_authorized in [false, true] {
            let (slot, account) = (slots.register(), Arc::new(pools.account()));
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
        let (busy, first, second) = (slots.register(), slots.register(), slots.register());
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
