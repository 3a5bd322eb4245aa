//! The network API of a node: its listeners, HTTP endpoints, dashboard and gRPC services.
//!
//! There are three layers. `listener` accepts connections, `web` routes HTTP requests, and `grpc`
//! implements the services. Outside tests, a layer imports only the layers after it and the
//! remaining modules, which import no layer.
#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "this crate performs the I/O that the deterministic crates must avoid"
)]
#![cfg_attr(test, allow(clippy::unwrap_used, reason = "a test fails by panicking"))]

mod audit;
mod auth;
mod call_metrics;
mod clock;
mod connection_limit;
mod deadline;
mod deprecated;
mod descriptors;
mod errors;
mod grpc;
mod host_probe;
mod listener;
mod memory;
mod methods;
mod options;
mod request_body;
mod stats;
#[cfg(test)]
mod testing;
mod timeline;
mod usage;
mod web;

pub use clock::monitor_clock;
pub use deprecated::ApiOptions;
pub use descriptors::budget_descriptors;
pub use grpc::{
    ApiContext, Lifecycle, StartSetting, StartSettings, TLS_MIGRATION, enable_authentication,
};
pub use host_probe::HostProbe;
#[doc(hidden)]
pub use hstore_doctor::{Takeover, TakeoverPhase};
pub use listener::{
    Api, Listen, StandbyApi, ThreadedListener, WaitingApi, serve_clients, serve_peers,
    serve_waiting,
};
#[doc(hidden)]
pub use options::ApiConfig;
pub use options::Keepalive;
pub use web::{Forwarder, HostGuard, Problem, check_origin};
