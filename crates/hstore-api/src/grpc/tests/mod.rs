//! Tests of the gRPC services, using real clients and sockets against an in-memory, single-node
//! cluster.

mod auth;
mod callers;
mod client_locks;
mod discovery;
mod elections;
mod functions;
mod gzip;
mod health_and_reflection;
mod kv;
mod kv_errors;
mod leases;
mod locks;
mod logins;
mod maintenance;
mod nodes;
mod paths;
mod peer_port;
mod permissions;
mod range_stream;
mod settings;
mod snapshot;
mod traces;
mod user_limits;
mod watch;
mod watch_errors;
