//! Process metrics. Values that the operating system does not report are omitted.

use hstore_runtime::telemetry::process::{Stat, open_files, open_files_max};
use hstore_term::platform::boot_time;

use super::text::TextEncoder;

pub(super) fn write(text: &mut TextEncoder) {
    if let Some(stat) = Stat::read() {
        text.counter(
            "process_cpu_seconds_total",
            "Total CPU time.",
            stat.cpu().as_secs_f64(),
        );
        text.gauge(
            "process_virtual_memory_bytes",
            "Virtual memory size.",
            stat.virtual_bytes,
        );
        text.gauge(
            "process_resident_memory_bytes",
            "Resident memory size.",
            stat.resident_bytes(),
        );
        if let Some(booted) = boot_time() {
            text.gauge(
                "process_start_time_seconds",
                "Process start time in seconds since the Unix epoch.",
                booted as f64 + stat.start_seconds(),
            );
        }
    }
    if let Some(open) = open_files() {
        text.gauge("process_open_fds", "Open file descriptors.", open);
        text.gauge("os_fd_used", "Open file descriptors (etcd's name).", open);
    }
    if let Some(limit) = open_files_max() {
        text.gauge("process_max_fds", "File descriptor limit.", limit);
        text.gauge("os_fd_limit", "File descriptor limit (etcd's name).", limit);
    }
}
