//! Tests of the gRPC services that need the method table or other private items. `tests/it` has the
//! others.

mod auth;
mod callers;
mod discovery;
mod gzip;
mod logins;
mod paths;
mod peer_port;
mod permissions;
mod snapshot;
mod user_limits;
mod watch_streams;
