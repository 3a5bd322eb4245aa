//! The test harness: isolated environments, node processes and a journal of acknowledged writes.

mod clients;
mod etcd;
mod journal;
mod memory;
mod network;
mod node;
mod noise;
mod output;
mod prerequisites;
mod world;

pub(crate) use clients::{
    Kv, assert_code, authenticate, code_of, endpoint, http, http_with, members, put_op, runtime,
    status, txn,
};
pub(crate) use etcd::Etcd;
pub(crate) use hstore_harness::disk::Disk;
pub(crate) use hstore_harness::process::{Process, Signal};
pub(crate) use hstore_harness::wait::{TIMEOUT, poll, until, wait_for};
pub(crate) use journal::{Journal, Writers};
pub(crate) use memory::PeakMemory;
pub(crate) use network::{Host, Network};
pub(crate) use node::{Node, await_leader, host_list, restart_all};
pub(crate) use noise::noise;
pub(crate) use output::{CommandOutput, assert_contains, parse_json};
pub(crate) use prerequisites::{ETCD, ETCDCTL, OTHER_USER, STRACE, probe, require};
pub(crate) use world::{Args, World, cli_binary, closed_address, files_under, server_binary};

/// Runs `check` for all `cases` at once. This is for cases that each wait for a timeout.
pub(crate) fn concurrently<T: Sync>(cases: &[T], check: impl Fn(&T) + Sync) {
    hstore_harness::parallel::map(cases.len(), cases, check);
}

/// Reads a page of the manual. `include_str!` would recompile the tests whenever it changes.
pub(crate) fn manual_page(path: &str) -> String {
    std::fs::read_to_string(hstore_harness::shell::root().join("docs").join(path)).unwrap()
}
