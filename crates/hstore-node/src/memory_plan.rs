//! Divides a node's memory among its budgets (ADR 0025).
//!
//! Invariants:
//! - No limit shrinks when the memory grows.
//! - A budget that fills under ordinary load stops growing at [`BASE_BYTES`].
//! - The budgets for requests leave at least 3/16 of the memory. They are rarely exhausted together,
//!   so the index may take more.

const KIB: usize = 1024;
const MIB: usize = 1024 * KIB;

/// A node with less memory gets the plan of this size.
pub(crate) const MEMORY_BYTES_MIN: u64 = 256 << 20;

/// Up to this size, every budget is a fixed fraction of the memory.
const BASE_BYTES: usize = 2048 * MIB;

/// The size of a proposal that every member accepts, whatever its memory and release.
pub(crate) const PROPOSAL_BYTES_BASE: usize = 8 * MIB;

/// A request must fit in a peer frame, and its value in a block of the store.
const REQUEST_BYTES_MAX: usize = 32 * MIB;

/// The limits that follow from a node's memory. Sizes are in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryPlan {
    memory: usize,
    /// Keys, revisions and leases.
    pub index: usize,
    /// The value cache.
    pub cache: usize,
    /// The records that are not flushed yet.
    pub write_buffer: usize,
    /// Pending proposals. Waiting calls to user functions get half as much again.
    pub proposals: usize,
    /// Requests of authorized connections.
    pub requests: usize,
    /// Everything of the other connections.
    pub anonymous: usize,
    /// Range responses. The results of writes get half as much again.
    pub responses: usize,
    /// Encoded responses that wait for a slow client.
    pub unsent: usize,
    /// Events that wait for a slow watcher.
    pub events: usize,
    /// Streams, watches, waits for a lock and the buffers of connections.
    pub streams: usize,
    /// The largest request.
    pub request_bytes_max: usize,
    /// The longest key.
    pub key_bytes_max: usize,
    /// The largest proposal.
    pub proposal_bytes_max: usize,
    /// One response at a time may exceed `responses`, up to this size.
    pub response_bytes_max: usize,
    /// The number of watches.
    pub watches_max: usize,
    /// The number of client connections.
    pub connections_max: usize,
}

impl MemoryPlan {
    /// Returns the plan for `memory_bytes`, or for a host whose memory is unknown.
    pub fn new(memory_bytes: Option<u64>) -> MemoryPlan {
        let Some(memory_bytes) = memory_bytes else {
            return MemoryPlan {
                index: usize::MAX,
                streams: BASE_BYTES,
                response_bytes_max: usize::MAX,
                ..MemoryPlan::new(Some(BASE_BYTES as u64))
            };
        };
        // Whole MiB keep the results readable.
        let memory = memory_bytes.clamp(MEMORY_BYTES_MIN, 1 << 44) as usize / MIB * MIB;
        let base = memory.min(BASE_BYTES);
        let surplus = memory - base;
        let burst = base / 8 + surplus / 16;
        let streams = (base / 8 + surplus / 2).min(memory / 16 * 5);
        let request = (memory / 64 / MIB * MIB).clamp(PROPOSAL_BYTES_BASE, REQUEST_BYTES_MAX);
        MemoryPlan {
            memory,
            index: (memory - 128 * MIB) / 2,
            cache: base / 32,
            write_buffer: base / 32,
            proposals: base / 32,
            requests: burst,
            anonymous: base / 64,
            responses: burst,
            unsent: burst,
            events: burst,
            streams,
            request_bytes_max: request,
            key_bytes_max: PROPOSAL_BYTES_BASE,
            // A proposal adds its author and options to the request.
            proposal_bytes_max: (request + MIB).min(base / 32),
            response_bytes_max: memory / 4,
            watches_max: (streams / KIB).max(128 * 1024),
            connections_max: memory / (512 * KIB),
        }
    }

    /// Lowers a limit that suits a large node in proportion to the memory of a small one.
    pub fn scale_down(&self, limit: usize) -> usize {
        limit * (self.memory.min(BASE_BYTES) / MIB) / (BASE_BYTES / MIB)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn budgets(plan: &MemoryPlan) -> [usize; 9] {
        [
            plan.cache,
            plan.write_buffer,
            plan.proposals * 3 / 2,
            plan.requests,
            plan.anonymous,
            plan.responses * 3 / 2,
            plan.unsent,
            plan.events,
            plan.streams,
        ]
    }

    fn unassigned(plan: &MemoryPlan) -> usize {
        plan.memory - budgets(plan).iter().sum::<usize>()
    }

    #[test]
    fn budgets_grow_with_the_memory_and_fit_in_it() {
        let mut smaller = MemoryPlan::new(Some(0));
        for mib in (256..8192).chain((13..44).map(|power| 1 << power)) {
            let plan = MemoryPlan::new(Some(mib << 20));
            assert!(unassigned(&plan) >= plan.memory / 16 * 3, "{plan:?}");
            let mut pairs = budgets(&plan).into_iter().zip(budgets(&smaller));
            assert!(pairs.all(|(now, before)| now >= before), "{plan:?}");
            assert!(plan.cache + plan.write_buffer <= 128 * MIB);
            // The largest request passes every stage, also as JSON.
            assert!(plan.request_bytes_max <= plan.proposal_bytes_max);
            assert!(plan.proposal_bytes_max <= plan.proposals.min(crate::FRAME_BYTES_MAX - MIB));
            assert!(4 * plan.request_bytes_max <= plan.requests.min(plan.response_bytes_max));
            smaller = plan;
        }
    }

    #[test]
    fn four_gib_hold_a_million_watches_and_leases() {
        let plan = MemoryPlan::new(Some(4 << 30));
        assert!(plan.watches_max >= 1_000_000);
        assert!(plan.streams >= 1_000_000 * (KIB + 256));
        assert!(unassigned(&plan) >= 1_000_000 * 768);
    }
}
