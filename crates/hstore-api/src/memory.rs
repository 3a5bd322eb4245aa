//! The node-wide memory budgets of requests, streams and connections (ADR 0025).
//!
//! Every connection has an [`Account`] that draws on the node's [`Pools`]. Until one of its requests
//! has been authorized, that is only the small pool of anonymous callers.
//!
//! Invariants:
//! - Memory is charged before it is allocated, and released when the [`Charge`] is dropped.
//! - A charge that does not fit fails. It never waits, because holders of partial charges could
//!   deadlock.
//! - No single connection can exhaust a pool with gRPC calls.
//! - Each connection has a small allowance of its own, so a client can log in or send a small
//!   request however full the pools are.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicIsize, AtomicUsize, Ordering};

use hstore_core::capacity::{self, Usage};
use hstore_core::error::ErrorCode;
use hstore_node::MemoryPlan;
use hstore_proto::status;
use hyper::HeaderMap;
use tonic::Status;

const KIB: usize = 1024;

/// The amount of output that a connection buffers, on a node with enough memory.
const OUTPUT_BYTES: usize = 512 * KIB;

/// The state of a fast-path call, of any other request, and of a stream, without their headers.
pub(crate) const FAST_CALL_BYTES: usize = 2 * KIB;
pub(crate) const CALL_BYTES: usize = 12 * KIB;
pub(crate) const STREAM_BYTES: usize = 20 * KIB;

/// A connection leaves half of the pool of streams to the others, but no more than this.
const STREAMS_RESERVE_BYTES: usize = 128 * 1024 * KIB;

/// The use up to which a connection's streams of renewals do not count against its share.
const RENEWALS_BYTES: usize = 4 * STREAM_BYTES;

/// The entries of one header in the maps that hold copies of it.
const HEADER_BYTES: usize = 320;

/// Returns the memory that a request holds for its headers.
pub(crate) fn header_bytes(headers: &HeaderMap) -> usize {
    let sizes = headers
        .iter()
        .map(|(name, value)| name.as_str().len() + value.len());
    HEADER_BYTES * headers.len() + sizes.sum::<usize>()
}

/// A limit on charged bytes.
#[derive(Debug)]
pub(crate) struct Budget {
    /// Signed, because a concurrent release can overtake the charge that reaches a parent.
    used: AtomicIsize,
    limit: isize,
    /// The use that is not charged to `parent`.
    allowance: isize,
    parent: Option<Arc<Budget>>,
}

// Relaxed ordering suffices because the counters guard no other memory.
impl Budget {
    pub(crate) fn new(bytes: usize) -> Budget {
        Budget {
            used: AtomicIsize::new(0),
            limit: bytes as isize,
            allowance: 0,
            parent: None,
        }
    }

    /// Creates a budget of `bytes`, of which all but `allowance` come from `parent`.
    fn child(parent: &Arc<Budget>, bytes: usize, allowance: usize) -> Arc<Budget> {
        Arc::new(Budget {
            allowance: allowance as isize,
            parent: Some(Arc::clone(parent)),
            ..Budget::new(bytes)
        })
    }

    pub(crate) fn reserve(&self, bytes: usize) -> bool {
        let fits = self.add(bytes as isize);
        if !fits {
            self.release(bytes);
        }
        fits
    }

    pub(crate) fn release(&self, bytes: usize) {
        self.add(-(bytes as isize));
    }

    /// Changes the use, and returns whether it is within this limit and those of the parents.
    fn add(&self, bytes: isize) -> bool {
        let before = self.used.fetch_add(bytes, Ordering::Relaxed);
        let after = before + bytes;
        let shared = after.max(self.allowance) - before.max(self.allowance);
        let parent = self.parent.as_ref().filter(|_| shared != 0);
        parent.is_none_or(|parent| parent.add(shared)) && after <= self.limit
    }
}

/// Bytes that are charged to a budget until this is dropped. One task at a time may resize it.
#[derive(Debug)]
pub(crate) struct Charge {
    budget: Arc<Budget>,
    bytes: AtomicUsize,
}

/// A charge did not fit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct OverBudget;

impl From<OverBudget> for Status {
    fn from(_: OverBudget) -> Status {
        let detail = "requests and streams exceed the node's memory budget, or this connection's \
                      share of it";
        status::failure(ErrorCode::Overloaded, detail)
    }
}

impl Charge {
    pub(crate) fn empty(budget: &Arc<Budget>) -> Charge {
        Charge {
            budget: Arc::clone(budget),
            bytes: AtomicUsize::new(0),
        }
    }

    pub(crate) fn new(budget: &Arc<Budget>, bytes: usize) -> Result<Charge, OverBudget> {
        budget
            .reserve(bytes)
            .then(|| Charge {
                budget: Arc::clone(budget),
                bytes: bytes.into(),
            })
            .ok_or(OverBudget)
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn grow(&self, bytes: usize) -> Result<(), OverBudget> {
        if bytes > 0 && !self.budget.reserve(bytes) {
            return Err(OverBudget);
        }
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
        Ok(())
    }

    /// Raises the charge to `bytes`, unless it is already higher.
    pub(crate) fn grow_to(&self, bytes: usize) -> Result<(), OverBudget> {
        self.grow(bytes.saturating_sub(self.bytes()))
    }

    /// Lowers the charge to `bytes`, unless it is already lower.
    pub(crate) fn shrink_to(&self, bytes: usize) {
        let before = self.bytes.fetch_min(bytes, Ordering::Relaxed);
        if before > bytes {
            self.budget.release(before - bytes);
        }
    }

    /// Moves `bytes` of this charge to a new one.
    pub(crate) fn split(&self, bytes: usize) -> Charge {
        self.bytes.fetch_sub(bytes, Ordering::Relaxed);
        Charge {
            budget: Arc::clone(&self.budget),
            bytes: bytes.into(),
        }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.budget.release(*self.bytes.get_mut());
    }
}

/// What memory is charged for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// A gRPC call that ends soon.
    Call,
    /// An HTTP request. It may exceed a connection's share, because text is larger than protobuf.
    Http,
    /// Whatever lasts as long as the client likes: streams, watches, waits for a lock, and the
    /// buffers of connections.
    Stream,
    /// A stream of lease renewals. The first few fit even if watches fill the connection's share.
    Renewals,
}

/// The budgets that all connections of a node share.
#[derive(Debug)]
pub(crate) struct Pools {
    anonymous: Arc<Budget>,
    requests: Arc<Budget>,
    streams: Arc<Budget>,
    /// The charge of the largest valid call, which must always fit in a connection's share.
    call_bytes_max: usize,
    output_bytes: usize,
}

impl Pools {
    pub(crate) fn new(memory_bytes: Option<u64>, call_bytes_max: usize) -> Pools {
        let plan = MemoryPlan::new(memory_bytes);
        Pools {
            anonymous: Arc::new(Budget::new(plan.anonymous)),
            requests: Arc::new(Budget::new(plan.requests)),
            streams: Arc::new(Budget::new(plan.streams)),
            call_bytes_max,
            output_bytes: plan.scale_down(OUTPUT_BYTES),
        }
    }

    /// Opens the account of a connection.
    pub(crate) fn account(&self) -> Account {
        let share = |pool: &Budget, divisor: isize| (pool.limit / divisor) as usize;
        let calls = share(&self.requests, 4).max(self.call_bytes_max);
        let streams = share(&self.streams, 1) - share(&self.streams, 2).min(STREAMS_RESERVE_BYTES);
        Account {
            is_trusted: AtomicBool::new(false),
            anonymous: Budget::child(&self.anonymous, share(&self.anonymous, 4), 32 * KIB),
            calls: Budget::child(&self.requests, calls, 24 * KIB),
            http: Budget::child(&self.requests, share(&self.requests, 1), 48 * KIB),
            streams: Budget::child(&self.streams, streams, 0),
            renewals: Budget::child(&self.streams, streams, 0),
            watch_streams: Arc::default(),
            output_bytes: self.output_bytes,
        }
    }

    pub(crate) fn usage(&self) -> [Usage; 3] {
        [
            (&capacity::ANONYMOUS, &self.anonymous),
            (&capacity::REQUESTS, &self.requests),
            (&capacity::STREAMS, &self.streams),
        ]
        .map(|(limit, pool)| limit.usage(pool.used.load(Ordering::Relaxed), pool.limit))
    }
}

/// One connection's access to the [`Pools`].
#[derive(Debug)]
pub(crate) struct Account {
    is_trusted: AtomicBool,
    anonymous: Arc<Budget>,
    calls: Arc<Budget>,
    http: Arc<Budget>,
    streams: Arc<Budget>,
    renewals: Arc<Budget>,
    /// Each open watch stream holds a clone.
    pub(crate) watch_streams: Arc<()>,
    /// The amount of output at which the connection's responses wait.
    pub(crate) output_bytes: usize,
}

impl Account {
    /// Records that a request which needs credentials has been authorized.
    pub(crate) fn trust(&self) {
        self.is_trusted.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_watching(&self) -> bool {
        Arc::strong_count(&self.watch_streams) > 1
    }

    /// Returns the number of long-lived streams at which the connection's share is used up.
    pub(crate) fn streams_max(&self) -> u32 {
        u32::try_from(self.streams.limit as usize / STREAM_BYTES).unwrap_or(u32::MAX)
    }

    pub(crate) fn is_trusted(&self) -> bool {
        self.is_trusted.load(Ordering::Relaxed)
    }

    pub(crate) fn budget(&self, purpose: Purpose) -> &Arc<Budget> {
        match purpose {
            _ if !self.is_trusted() => &self.anonymous,
            Purpose::Call => &self.calls,
            Purpose::Http => &self.http,
            Purpose::Renewals
                if self.renewals.used.load(Ordering::Relaxed) < RENEWALS_BYTES as isize =>
            {
                &self.renewals
            }
            Purpose::Stream | Purpose::Renewals => &self.streams,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1024 * KIB;

    /// Charges all that the account can get, in steps of 1 KiB.
    fn exhaust(account: &Account, purpose: Purpose) -> Charge {
        let charge = Charge::empty(account.budget(purpose));
        while charge.grow(KIB).is_ok() {}
        charge
    }

    #[test]
    fn anonymous_connections_share_a_small_pool_and_keep_their_allowance() {
        let pools = Pools::new(Some(256 << 20), 2 * MIB);
        let floods: Vec<_> = (0..8)
            .map(|_| exhaust(&pools.account(), Purpose::Stream))
            .collect();
        assert_eq!(floods[0].bytes(), MIB);
        assert_eq!(
            floods.iter().map(Charge::bytes).sum::<usize>(),
            4 * MIB + 8 * 32 * KIB
        );
        let client = pools.account();
        assert_eq!(exhaust(&client, Purpose::Call).bytes(), 32 * KIB);
        client.trust();
        assert_eq!(exhaust(&client, Purpose::Call).bytes(), 8 * MIB);
        assert_eq!(exhaust(&client, Purpose::Stream).bytes(), 16 * MIB);
        drop(floods);
        assert_eq!(pools.anonymous.used.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn one_connection_may_take_most_of_a_large_pool_of_streams() {
        let pools = Pools::new(Some(4 << 30), 0);
        let [_first, second] = [(); 2].map(|()| {
            let account = pools.account();
            account.trust();
            exhaust(&account, Purpose::Stream)
        });
        assert_eq!(second.bytes(), 128 * MIB);
    }

    #[test]
    fn connection_that_is_full_of_watches_can_renew_leases() {
        let account = Pools::new(Some(256 << 20), 0).account();
        account.trust();
        let _watches = exhaust(&account, Purpose::Stream);
        let open = || Charge::new(account.budget(Purpose::Renewals), STREAM_BYTES).ok();
        let streams: Vec<_> = std::iter::from_fn(open).collect();
        assert_eq!(
            streams.iter().map(Charge::bytes).sum::<usize>(),
            RENEWALS_BYTES
        );
    }

    #[test]
    fn resizing_and_splitting_keep_the_total() {
        let budget = Arc::new(Budget::new(10));
        let charge = Charge::new(&budget, 4).unwrap();
        assert_eq!(charge.grow_to(11), Err(OverBudget));
        assert_eq!(charge.grow_to(10), Ok(()));
        let part = charge.split(3);
        charge.shrink_to(5);
        assert!(Charge::new(&budget, 3).is_err() && Charge::new(&budget, 2).is_ok());
        drop((charge, part));
        assert!(Charge::new(&budget, 10).is_ok());
    }
}
