//! Limits the memory held by range responses that have not been sent yet.
//!
//! Invariants:
//! - All responses share one budget. A single response may overflow it, up to the per-response
//!   limit.
//! - A read releases its whole reservation before it waits, so waiting reads cannot deadlock.
//! - A waiting read holds no memory, so a response that fits never waits behind one that does not.
//!   The overflow is granted in order, so the largest response gets its turn too.
//! - Values that could be read again later take only the first half of the budget.
//! - Small responses have a reserve, so they do not wait behind large ones.
//! - A reservation is released when the last reference to its permit is dropped.

use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use hstore_core::capacity::{Limit, Usage};
use hstore_core::error::ErrorCode;
use hstore_storage::store::{ResponseBudget, ValueUse};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout_at};

use crate::client::{ClientId, ClientSemaphores};
use crate::config::ResponseLimits;
use crate::error::NodeError;
use crate::sync::Mutex;

/// The unit of reservation, so that reads do not contend on the pool for every record.
const CHUNK_BYTES: usize = 64 * 1024;

/// The largest response that may use the reserve.
const SMALL_CHUNKS_MAX: usize = 4;

/// The reserve is the budget divided by this value.
const RESERVE_DIVISOR: usize = 16;

/// A smaller value is never omitted. Its record takes about as much memory.
pub(crate) const OMITTED_BYTES_MIN: usize = 256;

/// The response memory budget of a node.
#[derive(Debug)]
pub(crate) struct ResponsePool {
    bytes_max: ResponseLimits,
    /// The capacity of `shared`.
    shared_chunks: usize,
    shared: Arc<Semaphore>,
    reserve: Arc<Semaphore>,
    /// Held by the one response that exceeds the budget.
    overflow: Arc<Semaphore>,
    /// Wakes the waiting reads when `shared` has gained permits.
    released: Notify,
    /// Lets one read of each client wait for memory at a time.
    clients: ClientSemaphores,
    /// Has an entry for each connection with a waiting read. In `clients`, a user is one client.
    waiting: ClientSemaphores,
}

impl ResponsePool {
    pub(crate) fn new(bytes_max: ResponseLimits) -> Arc<ResponsePool> {
        let chunks = (bytes_max.total / CHUNK_BYTES).min(u32::MAX as usize);
        let shared_chunks = chunks - chunks / RESERVE_DIVISOR;
        Arc::new(ResponsePool {
            bytes_max,
            shared_chunks,
            shared: Arc::new(Semaphore::new(shared_chunks)),
            reserve: Arc::new(Semaphore::new(chunks - shared_chunks)),
            overflow: Arc::new(Semaphore::new(1)),
            released: Notify::new(),
            clients: ClientSemaphores::new(1),
            waiting: ClientSemaphores::new(0),
        })
    }

    /// Returns an empty permit for a response that fails if it does not fit.
    pub(crate) fn permit(self: &Arc<ResponsePool>) -> Arc<ResponsePermit> {
        self.permit_with(None, None)
    }

    /// Returns an empty permit. The arguments are described at the fields of [`ResponsePermit`].
    pub(crate) fn permit_with(
        self: &Arc<ResponsePool>,
        waits_until: Option<Instant>,
        cost: Option<fn(usize) -> usize>,
    ) -> Arc<ResponsePermit> {
        Arc::new(ResponsePermit {
            pool: Arc::clone(self),
            connection: ClientId::current(),
            waits_until,
            cost,
            used: AtomicUsize::new(0),
            reservation: Mutex::default(),
            omitted: OnceLock::new(),
            is_too_large: AtomicBool::new(false),
        })
    }

    pub(crate) fn usage(&self, limit: &'static Limit) -> Usage {
        let used = self.shared_chunks - self.shared.available_permits();
        limit.usage(used * CHUNK_BYTES, self.shared_chunks * CHUNK_BYTES)
    }
}

/// The memory reserved for one response. Hold it for as long as the response exists.
#[derive(Debug)]
pub struct ResponsePermit {
    pool: Arc<ResponsePool>,
    connection: ClientId,
    /// The time until which a read waits for memory, or `None` if it does not wait.
    waits_until: Option<Instant>,
    /// Converts the size of a key or value to its charge, if the response will be copied.
    cost: Option<fn(usize) -> usize>,
    /// The response size in bytes. Only one task at a time increases it.
    used: AtomicUsize,
    reservation: Mutex<Reservation>,
    /// Set if the sender of the response can read its values again.
    omitted: OnceLock<Mutex<OmittedValues>>,
    /// Whether the response exceeded the per-response limit.
    is_too_large: AtomicBool,
}

/// The values that a list leaves out, to read them again when its client can take them.
#[derive(Debug, Default)]
struct OmittedValues {
    /// The index of each record, and the size of its value.
    values: Vec<(usize, usize)>,
    /// The sum of those sizes.
    bytes: usize,
}

#[derive(Debug, Default)]
struct Reservation {
    shared: Option<OwnedSemaphorePermit>,
    reserve: Option<OwnedSemaphorePermit>,
    overflow: Option<OwnedSemaphorePermit>,
    /// Whether the read has waited for this reservation, and so keeps it when it starts over.
    is_kept: bool,
    /// The largest size at which the response did not fit.
    refused_chunks: usize,
}

impl Reservation {
    fn grow_to(&mut self, pool: &ResponsePool, chunks: usize) -> bool {
        let fits = self.overflow.is_some()
            || try_hold(&mut self.shared, &pool.shared, chunks)
            || chunks <= SMALL_CHUNKS_MAX && try_hold(&mut self.reserve, &pool.reserve, chunks)
            || try_hold(&mut self.overflow, &pool.overflow, 1);
        if !fits {
            self.refused_chunks = self.refused_chunks.max(chunks);
        } else if self.overflow.is_some() {
            // One slow reader must not hold both, or all other lists would wait for it.
            self.shrink_to(pool, 0);
            self.reserve = None;
        } else if chunks > SMALL_CHUNKS_MAX {
            self.reserve = None;
        }
        fits
    }

    /// Returns all but `chunks` of the shared budget.
    fn shrink_to(&mut self, pool: &ResponsePool, chunks: usize) {
        if let Some(shared) = self.shared.as_mut().filter(|it| it.num_permits() > chunks) {
            drop(shared.split(shared.num_permits() - chunks));
            pool.released.notify_waiters();
        }
    }
}

impl Drop for ResponsePermit {
    fn drop(&mut self) {
        self.reservation.lock().shrink_to(&self.pool, 0);
    }
}

/// Raises `held` to `count` permits, unless that means waiting.
fn try_hold(held: &mut Option<OwnedSemaphorePermit>, from: &Arc<Semaphore>, count: usize) -> bool {
    let missing = count.saturating_sub(held.as_ref().map_or(0, OwnedSemaphorePermit::num_permits));
    let missing = u32::try_from(missing).unwrap_or(u32::MAX);
    let Ok(more) = Arc::clone(from).try_acquire_many_owned(missing) else {
        return false;
    };
    match held {
        Some(held) => held.merge(more),
        None => *held = Some(more),
    }
    true
}

impl ResponsePermit {
    /// Returns the per-response limit in bytes if this response exceeded it, in which case a retry
    /// cannot succeed.
    pub fn exceeded_limit(&self) -> Option<usize> {
        let is_too_large = self.is_too_large.load(Ordering::Relaxed);
        is_too_large.then_some(self.pool.bytes_max.single)
    }

    /// Replaces the error of a read that has exceeded the per-response limit.
    pub(crate) fn explain(&self, error: NodeError, remedy: &str) -> NodeError {
        self.exceeded_limit().map_or(error, |bytes_max| {
            NodeError::refused(
                ErrorCode::RequestTooLarge,
                format!("the response exceeds {bytes_max} bytes; {remedy}"),
            )
        })
    }

    /// Returns whether nothing is charged.
    pub fn is_empty(&self) -> bool {
        self.used.load(Ordering::Relaxed) == 0
    }

    /// Returns whether a connection other than the current one is waiting for response memory.
    pub fn is_another_connection_waiting(&self) -> bool {
        self.pool.waiting.is_used_by_another(ClientId::current())
    }

    /// Calls `build`, which returns `None` if its result does not fit, until there is memory.
    pub async fn build<T>(&self, build: impl Fn() -> Option<T>) -> Result<T, NodeError> {
        if let Some(built) = build() {
            return Ok(built);
        }
        self.retry(|_deadline| std::future::ready(Ok(build())))
            .await
    }

    /// Waits for memory and repeats a read that did not fit. `read` takes its deadline, and returns
    /// `None` if it still does not fit.
    pub(crate) async fn retry<T, F: Future<Output = Result<Option<T>, NodeError>>>(
        &self,
        read: impl Fn(Instant) -> F,
    ) -> Result<T, NodeError> {
        self.clear();
        let deadline = self.waits_until.filter(|_| self.exceeded_limit().is_none());
        let deadline = deadline.ok_or(NodeError::Overloaded)?;
        let retrying = async {
            let _waiting = self.pool.waiting.get(self.connection);
            let client = self.pool.clients.get(ClientId::current());
            let _client = client.acquire().await;
            while self.exceeded_limit().is_none() {
                // Doubling keeps the work of all attempts proportional to the response.
                let chunks = 2 * self.reservation.lock().refused_chunks;
                self.reserve(chunks).await;
                let result = read(deadline).await;
                self.release_unused();
                match result? {
                    Some(response) => return Ok(response),
                    None => self.clear(),
                }
            }
            Err(NodeError::Overloaded)
        };
        let result = timeout_at(deadline, retrying).await;
        result.unwrap_or(Err(NodeError::Overloaded))
    }

    /// Waits for `chunks` of the shared budget, or for the overflow.
    async fn reserve(&self, chunks: usize) {
        // The semaphore's own queue would hold the free permits until there are enough.
        let shared = async {
            loop {
                let released = pin!(self.pool.released.notified());
                let mut shared = None;
                if try_hold(&mut shared, &self.pool.shared, chunks) {
                    return shared;
                }
                released.await;
            }
        };
        let (shared, overflow) = tokio::select! {
            // The overflow stays free for a response that needs it.
            biased;
            shared = shared, if chunks <= self.pool.shared_chunks => (shared, None),
            overflow = Arc::clone(&self.pool.overflow).acquire_owned() => (None, overflow.ok()),
        };
        let mut held = self.reservation.lock();
        held.shared = shared;
        held.overflow = overflow;
        held.is_kept = true;
    }

    fn release_unused(&self) {
        let chunks = self.used.load(Ordering::Relaxed).div_ceil(CHUNK_BYTES);
        let mut held = self.reservation.lock();
        held.is_kept = false;
        held.shrink_to(&self.pool, chunks);
    }

    /// Lets the next read of a range leave out large values, unless the response will be copied.
    pub(crate) fn allow_omissions(&self) {
        if self.cost.is_none() {
            self.omitted.get_or_init(Mutex::default);
        }
    }

    pub(crate) fn allows_omissions(&self) -> bool {
        self.omitted.get().is_some()
    }

    /// Returns the index and the size of each value that the last read has left out.
    pub(crate) fn take_omitted(&self) -> Vec<(usize, usize)> {
        let omitted = self.omitted.get().map(|it| std::mem::take(&mut *it.lock()));
        omitted.unwrap_or_default().values
    }

    pub(crate) fn charged_bytes(&self) -> usize {
        self.used.load(Ordering::Relaxed)
    }

    /// Lowers the charge by `bytes` that the response has freed.
    pub(crate) fn release(&self, bytes: usize) {
        let used = self.used.load(Ordering::Relaxed).saturating_sub(bytes);
        self.used.store(used, Ordering::Relaxed);
        self.reservation
            .lock()
            .shrink_to(&self.pool, used.div_ceil(CHUNK_BYTES));
    }

    /// Returns whether the response exceeds the budget. It stops doing so as soon as it fits.
    pub(crate) fn overflows(&self) -> bool {
        let chunks = self.used.load(Ordering::Relaxed).div_ceil(CHUNK_BYTES);
        let mut held = self.reservation.lock();
        if held.overflow.is_some() && try_hold(&mut held.shared, &self.pool.shared, chunks) {
            held.overflow = None;
        }
        held.overflow.is_some()
    }

    /// Returns whether the response may grow by `bytes` that it does not need to hold.
    fn has_spare_room(&self, bytes: usize) -> bool {
        let used = self.used.load(Ordering::Relaxed);
        let half = self.pool.shared_chunks / 2;
        let free = self.pool.shared.available_permits();
        // Without its values, such a response would still need the overflow.
        let has_many_keys = used > self.pool.shared_chunks * CHUNK_BYTES;
        has_many_keys
            || (used + bytes).div_ceil(CHUNK_BYTES) == used.div_ceil(CHUNK_BYTES)
            || used + bytes <= half * CHUNK_BYTES && free > half + bytes / CHUNK_BYTES
    }
}

// Relaxed ordering suffices because the counters guard no other memory.
impl ResponseBudget for ResponsePermit {
    fn take(&self, bytes: usize) -> bool {
        let before = self.used.load(Ordering::Relaxed);
        let used = before.saturating_add(self.cost.map_or(bytes, |cost| cost(bytes)));
        if used > self.pool.bytes_max.single {
            self.is_too_large.store(true, Ordering::Relaxed);
            return false;
        }
        let chunks = used.div_ceil(CHUNK_BYTES);
        let fits = chunks == before.div_ceil(CHUNK_BYTES)
            || self.reservation.lock().grow_to(&self.pool, chunks);
        if fits {
            self.used.store(used, Ordering::Relaxed);
        }
        fits
    }

    fn clear(&self) {
        self.used.store(0, Ordering::Relaxed);
        let mut held = self.reservation.lock();
        if !held.is_kept {
            held.shrink_to(&self.pool, 0);
            held.reserve = None;
            held.overflow = None;
        }
        drop(held);
        self.take_omitted();
    }

    fn take_value(&self, index: usize, bytes: usize) -> ValueUse {
        let omitted = self.omitted.get().filter(|_| bytes >= OMITTED_BYTES_MIN);
        let omitted = omitted.map(Mutex::lock);
        let Some(mut omitted) =
            omitted.filter(|it| !it.values.is_empty() || !self.has_spare_room(bytes))
        else {
            return if self.take(bytes) {
                ValueUse::Kept
            } else {
                ValueUse::Refused
            };
        };
        omitted.values.push((index, bytes));
        omitted.bytes += bytes;
        if self.used.load(Ordering::Relaxed) + omitted.bytes > self.pool.bytes_max.single {
            self.is_too_large.store(true, Ordering::Relaxed);
            return ValueUse::Refused;
        }
        ValueUse::Omitted
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    /// Creates a pool with limits in units of [`CHUNK_BYTES`].
    fn new_pool(total: usize, single: usize) -> Arc<ResponsePool> {
        ResponsePool::new(ResponseLimits {
            total: total * CHUNK_BYTES,
            single: single * CHUNK_BYTES,
        })
    }

    #[test]
    fn only_one_response_may_overflow_the_budget() {
        let pool = new_pool(4, 1000);
        let one = pool.permit();
        let two = pool.permit();
        let three = pool.permit();
        assert!(one.take(3 * CHUNK_BYTES));
        assert!(two.take(1));
        assert!(two.take(CHUNK_BYTES - 1));
        // The budget is exhausted. The first response to grow leaves it for the overflow.
        assert!(two.take(100 * CHUNK_BYTES));
        assert!(two.take(100 * CHUNK_BYTES));
        assert!(three.take(1));
        assert!(!one.take(1));
        drop(two);
        assert!(one.take(1));
        assert!(three.take(3 * CHUNK_BYTES));
        assert!(!three.take(CHUNK_BYTES));
        drop((one, three));
        assert_eq!(pool.shared.available_permits(), 4);
        assert_eq!(pool.overflow.available_permits(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn response_that_fits_does_not_wait_behind_one_that_does_not() {
        let pool = new_pool(32, 1000);
        let overflowing = pool.permit();
        let held = pool.permit();
        assert!(overflowing.take(100 * CHUNK_BYTES) && held.take(20 * CHUNK_BYTES));
        let deadline = Instant::now() + std::time::Duration::from_mins(1);
        let large = pool.permit_with(Some(deadline), None);
        let mut waiting = pin!(large.build(|| large.take(12 * CHUNK_BYTES).then_some(())));
        assert!(waiting.as_mut().now_or_never().is_none());
        assert!(pool.permit().take(10 * CHUNK_BYTES));
        drop(held);
        waiting.await.unwrap();
    }

    #[test]
    fn restarted_read_releases_its_reservation() {
        let pool = new_pool(2, 1000);
        let one = pool.permit();
        for _ in 0..10 {
            one.clear();
            assert!(one.take(2 * CHUNK_BYTES));
        }
        assert_eq!(pool.overflow.available_permits(), 1);
    }

    #[test]
    fn oversized_response_reports_the_limit() {
        let pool = new_pool(2, 4);
        let one = pool.permit();
        let two = pool.permit();
        assert!(one.take(4 * CHUNK_BYTES));
        assert!(!one.take(1));
        assert_eq!(one.exceeded_limit(), Some(4 * CHUNK_BYTES));
        // This rejection is temporary: it ends when the first response is dropped.
        assert!(!two.take(3 * CHUNK_BYTES));
        assert_eq!(two.exceeded_limit(), None);
    }
}
