//! Tests of the API, using real clients and sockets against an in-memory, single-node cluster.
#![allow(clippy::unwrap_used, reason = "tests")]

mod grpc;
mod http;
mod testing;
