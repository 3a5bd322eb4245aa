//! What a port serves in place of the full API: while the node waits for its cluster, forwards to
//! etcd or is in standby, and on a connection beyond the limit.

pub(crate) mod forward;
pub(crate) mod standby;
pub(crate) mod surplus;
pub(crate) mod waiting;
