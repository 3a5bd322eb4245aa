//! Resource limits for watches.

#[derive(Clone, Copy, Debug)]
pub(crate) struct WatchLimits {
    /// Streams per node. Further ones are rejected.
    pub(crate) streams_max: usize,
    /// Watches per node. Further ones are rejected.
    pub(crate) watches_max: usize,
    /// Queued event bytes per watcher. At the limit, the watcher is blocked.
    pub(crate) watch_bytes_max: usize,
    /// Queued deliveries per watcher. At the limit, the watcher is blocked.
    pub(crate) watch_batches_max: usize,
    /// Queued event bytes per stream. At the limit, its watchers are blocked.
    pub(crate) stream_bytes_max: usize,
    /// Queued event bytes per node. At the limit, only streams with no queued events receive more.
    pub(crate) node_bytes_max: usize,
    /// The approximate amount of history read at a time.
    pub(crate) chunk_bytes: usize,
    /// A revision whose tombstones exceed this size is delivered by `large`.
    pub(crate) tombstone_bytes_max: usize,
    /// The number of watchers that a sweep visits before it yields.
    pub(crate) slice_len: usize,
}

impl WatchLimits {
    /// Derives the limits from the node-wide ones.
    pub(crate) fn new(watches_max: usize, node_bytes_max: usize) -> WatchLimits {
        WatchLimits {
            // Waits for locks use streams too, so a small node keeps the minimum.
            streams_max: (watches_max / 8).max(16 * 1024),
            watches_max,
            watch_bytes_max: 1024 * 1024,
            watch_batches_max: 1024,
            stream_bytes_max: (node_bytes_max / 32).max(8 * 1024 * 1024),
            node_bytes_max,
            // Reading more than can be queued would be wasted work.
            chunk_bytes: (256 * 1024).min(node_bytes_max),
            tombstone_bytes_max: (node_bytes_max / 64).clamp(512, 4 * 1024 * 1024),
            slice_len: 512,
        }
    }
}
