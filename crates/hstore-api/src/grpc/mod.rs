//! The gRPC services on the client port: etcd's KV, Watch, Lease, Auth, Lock, Election, Cluster and
//! Maintenance, and hstore's own Backup, Cluster, Credentials, Discovery, Functions, Kv, Load,
//! Node, Scrub, Settings, Standby and Trust.
//!
//! A handler parses the request, calls one `Node` method and renders the response. Store logic
//! never belongs in a handler.
//!
//! Invariants:
//! - Every RPC has a deadline.
//! - Every error carries a stable error code.
//! - An RPC never buffers more than one request of bounded size, regardless of client input.
//! - A method that is missing from `METHODS` cannot be called.

mod admission;
mod allocation;
mod auth;
mod backup;
mod budget;
mod call;
mod catch_up;
mod chunked_range;
mod cluster;
mod cluster_id;
mod context;
mod credentials;
mod delete_limit;
mod discovery;
mod dispatch;
mod election;
mod etcd_cluster;
mod fast_path;
pub(crate) mod framing;
mod functions;
mod gzip;
mod health;
mod history;
mod idempotency;
mod kv;
mod lease;
mod lifecycle;
mod load;
mod lock;
mod maintenance;
mod metered_kv;
mod metering;
mod node_service;
mod peer_urls;
mod propose;
mod quorum;
mod range_stream;
mod reflection;
mod render;
mod response_future;
mod scrub;
mod services;
mod settings;
mod snapshot;
pub(crate) mod standby;
mod stream_guard;
mod survey;
#[cfg(test)]
mod tests;
mod trust;
mod watch;

pub(crate) use admission::check_revocation_list;
pub(crate) use budget::{BODY_TIMEOUT, BodySource, BufferedBody, StreamBuffer, timed_out};
pub use context::ApiContext;
pub(crate) use dispatch::Dispatcher;
pub(crate) use fast_path::FastCall;
pub(crate) use idempotency::{RequestedOptions, check_idempotency_key};
pub(crate) use kv::ListCost;
pub use lifecycle::Lifecycle;
pub(crate) use lifecycle::probe_metadata;
pub(crate) use maintenance::db_sizes;
pub(crate) use metering::is_health_check;
pub(crate) use render::ETCD_VERSION;
pub(crate) use response_future::ResponseFuture;
pub use settings::{StartSetting, StartSettings};
pub(crate) use stream_guard::error_trailers;
pub(crate) use survey::describe;
pub use trust::{TLS_MIGRATION, enable_authentication};
