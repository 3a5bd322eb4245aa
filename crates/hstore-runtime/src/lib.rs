//! Runs a node on a real host: threads, the clock, the peer transport, the data directory and
//! telemetry.
#![cfg_attr(test, allow(clippy::unwrap_used, reason = "a test fails by panicking"))]

pub mod bootstrap;
mod clock;
mod connection_threads;
pub mod data_dir;
pub mod dynamic_settings;
mod env;
mod executors;
pub mod memory;
mod open_file_limit;
pub mod owner;
pub mod peer;
pub mod platform;
mod pressure;
pub mod random;
pub mod recovery;
pub mod scratch;
mod signals;
mod start_record;
pub mod telemetry;
mod workers;

pub use clock::SystemClock;
pub use connection_threads::{ConnectionThread, ConnectionThreads};
pub use env::{node_env, replay_target};
pub use executors::ThreadExecutors;
pub use open_file_limit::raise_open_file_limit;
pub use pressure::adapt_failover;
pub use signals::survive_file_size_limit;
pub use signals::{Signals, kill_self};
pub use start_record::StartRecord;
pub use workers::workers;
