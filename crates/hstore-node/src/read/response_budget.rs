//! Limits the memory held by range responses that have not been sent yet.
//!
//! Invariants:
//! - All responses share one budget. A single response may overflow it, up to the per-response
//!   limit.
//! - A read releases its whole reservation before it waits, so waiting reads cannot deadlock.
//! - Waiting clients take turns, and a new read cannot take the memory that one of them waits for.
//! - Small responses have a reserve, so they do not wait behind large ones.
//! - A reservation is released when the last reference to its permit is dropped.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use hstore_core::capacity::{Limit, Usage};
use hstore_core::error::ErrorCode;
use hstore_storage::store::ResponseBudget;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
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
    /// Held by the one read that waits for `shared`. A second one would take the memory that the
    /// first needs to grow, since the size of a response is unknown until it has been read.
    turn: Semaphore,
    /// Admits one read of each client to the queue of `turn`.
    clients: ClientSemaphores,
    /// Has an entry for each connection with a waiting read. In `clients`, a user is one client.
    waiting: ClientSemaphores,
}

impl ResponsePool {
    pub(crate) fn new(bytes_max: ResponseLimits) -> Arc<ResponsePool> {
        let chunks = (bytes_max.all / CHUNK_BYTES).min(u32::MAX as usize);
        let shared_chunks = chunks - chunks / RESERVE_DIVISOR;
        Arc::new(ResponsePool {
            bytes_max,
            shared_chunks,
            shared: Arc::new(Semaphore::new(shared_chunks)),
            reserve: Arc::new(Semaphore::new(chunks - shared_chunks)),
            overflow: Arc::new(Semaphore::new(1)),
            turn: Semaphore::new(1),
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
    /// Whether the response exceeded the per-response limit.
    is_too_large: AtomicBool,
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
            (self.shared, self.reserve) = (None, None);
        } else if chunks > SMALL_CHUNKS_MAX {
            self.reserve = None;
        }
        fits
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
        is_too_large.then_some(self.pool.bytes_max.one)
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
    #[doc(hidden)]
    pub fn is_empty(&self) -> bool {
        self.used.load(Ordering::Relaxed) == 0
    }

    /// Returns whether a connection other than the current one is waiting for response memory.
    #[doc(hidden)]
    pub fn is_another_connection_waiting(&self) -> bool {
        self.pool.waiting.is_used_by_another(ClientId::current())
    }

    /// Calls `build`, which returns `None` if its result does not fit, until there is memory.
    #[doc(hidden)]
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
            let mut turn = self.pool.turn.acquire().await.ok();
            while self.exceeded_limit().is_none() {
                // Doubling keeps the work of all attempts proportional to the response.
                let chunks = 2 * self.reservation.lock().refused_chunks;
                if chunks > self.pool.shared_chunks {
                    // Only the overflow can help, and smaller reads need not wait for that.
                    drop(turn.take());
                }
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
        let shared = Arc::clone(&self.pool.shared).acquire_many_owned(chunks as u32);
        let (shared, overflow) = tokio::select! {
            // The overflow stays free for a response that needs it.
            biased;
            shared = shared, if chunks <= self.pool.shared_chunks => (shared.ok(), None),
            overflow = Arc::clone(&self.pool.overflow).acquire_owned() => (None, overflow.ok()),
        };
        let mut held = self.reservation.lock();
        (held.shared, held.overflow, held.is_kept) = (shared, overflow, true);
    }

    fn release_unused(&self) {
        let chunks = self.used.load(Ordering::Relaxed).div_ceil(CHUNK_BYTES);
        let mut held = self.reservation.lock();
        held.is_kept = false;
        if let Some(shared) = &mut held.shared {
            drop(shared.split(shared.num_permits().saturating_sub(chunks)));
        }
    }
}

// Relaxed ordering suffices because the counters guard no other memory.
impl ResponseBudget for ResponsePermit {
    fn take(&self, bytes: usize) -> bool {
        let before = self.used.load(Ordering::Relaxed);
        let used = before.saturating_add(self.cost.map_or(bytes, |cost| cost(bytes)));
        if used > self.pool.bytes_max.one {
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
            (held.shared, held.reserve, held.overflow) = (None, None, None);
        }
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    /// Creates a pool with limits in units of [`CHUNK_BYTES`].
    fn new_pool(all: usize, one: usize) -> Arc<ResponsePool> {
        ResponsePool::new(ResponseLimits {
            all: all * CHUNK_BYTES,
            one: one * CHUNK_BYTES,
        })
    }

    #[test]
    fn only_one_response_may_overflow_the_budget() {
        let pool = new_pool(4, 1000);
        let (one, two, three) = (pool.permit(), pool.permit(), pool.permit());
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
        let (one, two) = (pool.permit(), pool.permit());
        assert!(one.take(4 * CHUNK_BYTES));
        assert!(!one.take(1));
        assert_eq!(one.exceeded_limit(), Some(4 * CHUNK_BYTES));
        // This rejection is temporary: it ends when the first response is dropped.
        assert!(!two.take(3 * CHUNK_BYTES));
        assert_eq!(two.exceeded_limit(), None);
    }
}
