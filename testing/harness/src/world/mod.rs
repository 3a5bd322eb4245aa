//! The environment of one end-to-end test: its directory, its nodes, blocking clients, and a
//! journal of acknowledged writes. Its functions panic on failure, where a `Fleet` returns errors.
#![allow(
    clippy::unwrap_used,
    clippy::disallowed_types,
    reason = "process tests use real threads, and fail by panicking"
)]
#![allow(
    clippy::new_without_default,
    clippy::len_without_is_empty,
    clippy::return_self_not_must_use,
    reason = "only tests use these types"
)]
#![allow(
    clippy::needless_pass_by_value,
    reason = "`impl Args` accepts borrowed and owned strings"
)]

mod archive;
mod clients;
mod environment;
mod etcd;
mod journal;
mod memory;
mod network;
mod node;
mod noise;
mod output;
mod prerequisites;

pub use crate::disk::Disk;
pub use crate::process::{Process, Signal};
pub use crate::require;
pub use crate::wait::{TIMEOUT, poll, until, wait_for};
pub use archive::{await_archived, enable_backup};
pub use clients::{
    Kv, assert_code, authenticate, code_of, endpoint, http, http_with, members, put_op, runtime,
    status, txn,
};
pub use environment::{
    Args, DetachedGuard, World, cli_binary, closed_address, files_under, server_binary,
};
pub use etcd::Etcd;
pub use journal::{Journal, Writers};
pub use memory::PeakMemory;
pub use network::{Host, Network};
pub use node::{Node, await_leader, host_list, restart_all};
pub use noise::noise;
pub use output::{CommandOutput, assert_contains, parse_json};
pub use prerequisites::{ETCD, ETCDCTL, OTHER_USER, STRACE, probe};

/// Runs `check` for all `cases` at once. This is for cases that each wait for a timeout.
pub fn concurrently<T: Sync>(cases: &[T], check: impl Fn(&T) + Sync) {
    crate::parallel::map(cases.len(), cases, check);
}

/// Reads a page of the manual. `include_str!` would recompile the tests whenever it changes.
pub fn manual_page(path: &str) -> String {
    std::fs::read_to_string(crate::shell::root().join("docs").join(path)).unwrap()
}
