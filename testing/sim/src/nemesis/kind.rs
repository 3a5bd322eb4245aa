//! The kinds of faults and their names.
//!
//! A name never changes its meaning, because schedules and failing seeds are stored.

use std::fmt;

/// A category of faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Family {
    /// Delays, losses and partitions.
    Network,
    /// I/O errors, latency and corruption.
    Disk,
    /// Crashes, pauses and restarts.
    Process,
    /// Wall clock errors.
    Clock,
    /// Membership and leadership changes.
    Members,
    /// Load spikes and compactions.
    Load,
}

macro_rules! kinds {
    ($($(#[$doc:meta])* $name:ident = $text:literal, $family:ident;)*) => {
        /// One kind of fault.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        #[derive(serde::Serialize, serde::Deserialize)]
        pub enum Kind {
            $($(#[$doc])* #[serde(rename = $text)] $name,)*
        }

        impl Kind {
            /// Every kind.
            pub const ALL: &'static [Kind] = &[$(Kind::$name,)*];

            /// Returns the stable name.
            pub fn as_str(self) -> &'static str {
                match self { $(Kind::$name => $text,)* }
            }

            /// Returns the category.
            pub fn family(self) -> Family {
                match self { $(Kind::$name => Family::$family,)* }
            }
        }
    };
}

kinds! {
    /// All frames are delayed by a similar amount.
    Delay = "delay", Network;
    /// Frame delays vary widely, reordering traffic across connections.
    Jitter = "jitter", Network;
    /// Connections break at random frames.
    Break = "break", Network;
    /// Frames are lost and retransmitted, delaying later frames.
    Lose = "lose", Network;
    /// A connection's frames are replayed later on a second connection.
    Echo = "echo", Network;
    /// One host is partitioned from all others.
    Isolate = "isolate", Network;
    /// The hosts are partitioned into two groups.
    Split = "split", Network;
    /// One host can only send, or only receive.
    OneWay = "one_way", Network;
    /// Two groups are partitioned, but both can reach one remaining host.
    Bridge = "bridge", Network;
    /// Each host can reach only its two neighbors on a ring.
    Ring = "ring", Network;
    /// Two hosts cannot reach each other; all others reach both.
    Pair = "pair", Network;
    /// One link stalls without closing its connections.
    Clog = "clog", Network;
    /// Links stall one by one and resume in a different order.
    Swizzle = "swizzle", Network;
    /// One host is repeatedly isolated and reconnected.
    Flap = "flap", Network;
    /// One host's connections fail without either end being notified.
    HalfOpen = "half_open", Network;
    /// One host refuses new connections.
    Refuse = "refuse", Network;
    /// A firewall resets the connections between two hosts.
    Reset = "reset", Network;
    /// Reading from the disk fails once.
    ReadFails = "read_fails", Disk;
    /// Writing to the disk fails once.
    WriteFails = "write_fails", Disk;
    /// Syncing a file fails once.
    SyncFails = "sync_fails", Disk;
    /// Changing or syncing a directory fails once.
    FolderFails = "folder_fails", Disk;
    /// The disk is full for a while.
    Full = "full", Disk;
    /// Disk operations are slow.
    SlowDisk = "slow_disk", Disk;
    /// Disk operations stall for a while.
    StuckDisk = "stuck_disk", Disk;
    /// A file is damaged while the node is down.
    FlipBits = "flip_bits", Disk;
    /// The power fails during a disk operation, causing torn writes and lost syncs.
    TornWrite = "torn_write", Disk;
    /// One host loses power. Unsynced writes may be lost.
    Crash = "crash", Process;
    /// All hosts lose power at once.
    CrashAll = "crash_all", Process;
    /// One process is killed. Unsynced writes survive.
    Kill = "kill", Process;
    /// All processes are killed at once.
    KillAll = "kill_all", Process;
    /// One process is killed repeatedly, during or soon after startup.
    KillLoop = "kill_loop", Process;
    /// One process is paused.
    Pause = "pause", Process;
    /// All processes are paused.
    PauseAll = "pause_all", Process;
    /// One process is stopped gracefully and restarted.
    Stop = "stop", Process;
    /// All processes are stopped gracefully and restarted, one at a time.
    RollingStop = "rolling_stop", Process;
    /// One wall clock is offset for a while.
    ClockSkew = "clock_skew", Clock;
    /// One wall clock jumps back and forth.
    ClockJump = "clock_jump", Clock;
    /// A new node joins.
    Grow = "grow", Members;
    /// A member is removed.
    Shrink = "shrink", Members;
    /// A member loses its disk and rejoins under a new ID.
    Replace = "replace", Members;
    /// Leadership is transferred.
    Transfer = "transfer", Members;
    /// A burst of writes overflows the proposal queue.
    Burst = "burst", Load;
    /// The history is compacted.
    Compact = "compact", Load;
    /// Large writes trigger a snapshot and a log purge.
    Bulk = "bulk", Load;
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}
