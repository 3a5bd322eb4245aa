//! Runs a started node: its listeners and background tasks, readiness and shutdown.

pub(super) mod background;
pub(super) mod control;
pub(super) mod founding;
pub(super) mod listeners;
mod live_settings;
mod local_nodes;
mod peer_url;
mod ready;
pub(super) mod registration;
mod seeds;
pub(super) mod server;
pub(super) mod shutdown;
mod standby;
mod survivors;
