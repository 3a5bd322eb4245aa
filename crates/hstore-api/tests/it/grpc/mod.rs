//! The gRPC services.

mod client_locks;
mod elections;
mod fairness;
mod functions;
mod health_and_reflection;
mod kv;
mod kv_errors;
mod leases;
mod locks;
mod maintenance;
mod nodes;
mod range_stream;
mod settings;
mod traces;
mod watch;
mod watch_errors;
