//! Peak memory usage of a process, as reported by the kernel.

use std::fs;

use super::Node;

/// Tracks how far a node's resident memory has risen above a baseline.
pub struct PeakMemory {
    pid: u32,
    baseline: u64,
}

impl PeakMemory {
    pub fn track(node: &Node) -> PeakMemory {
        let pid = node.record().pid;
        // Reset the high-water mark to the current RSS (proc(5), clear_refs).
        fs::write(format!("/proc/{pid}/clear_refs"), "5").expect("clear_refs is writable");
        PeakMemory {
            pid,
            baseline: high_water(pid),
        }
    }

    #[track_caller]
    pub fn assert_growth_below(&self, bytes: u64) {
        let growth = high_water(self.pid).saturating_sub(self.baseline);
        assert!(growth < bytes, "grew by {growth} bytes (limit: {bytes})");
    }
}

fn high_water(pid: u32) -> u64 {
    crate::process::memory(pid, "VmHWM:").unwrap()
}
