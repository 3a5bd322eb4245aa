//! Peer connections and RPCs.
//!
//! This module carries opaque bytes and must not interpret Raft messages.

mod baseline;
mod directory;
mod frame;

pub(crate) mod kind;
mod link_test;
mod monitor;
mod overlap;
mod round_trips;
mod rpc;
mod window;
pub(crate) mod wire;

pub(crate) use baseline::Baseline;
pub(crate) use directory::Directory;
pub(crate) use frame::{
    Rejection, RpcRequest, RpcResponse, decode, decode_request, encode, read_frame,
};
pub use link_test::LinkFault;
pub(crate) use link_test::test_link;
pub(crate) use monitor::{MESH_VOTERS_MAX, Monitor, PeerSpace, Report, SpaceReport, SyncReport};
pub(crate) use overlap::Overlap;
pub use round_trips::RoundTrips;
pub(crate) use rpc::{CallError, RpcClient};
pub(crate) use window::Window;
