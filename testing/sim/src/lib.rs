//! A deterministic cluster simulator. It runs whole clusters in one thread on a virtual clock,
//! injects faults, records client histories and checks invariants.
//!
//! Simulated nodes run the server's code; only their I/O interfaces are replaced. Each run needs
//! its own process: the same seed in a fresh process produces an identical trace.
#![allow(
    clippy::disallowed_methods,
    reason = "the simulator implements the node's I/O interfaces; its tasks end with its runtime"
)]

pub mod content;
pub mod coverage;
pub mod impostor;
pub mod invariants;
pub mod ledger;
pub mod nemesis;
pub mod net;
pub mod observer;
pub mod operator;
pub mod plan;
mod progress;
mod repair;
pub mod report;
pub mod run;
pub mod scenario;
mod scripted;
pub mod tail;
pub mod trace;
pub mod workload;
pub mod world;
