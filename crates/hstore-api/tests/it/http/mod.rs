//! The HTTP routes and the gateway.

mod changes;
mod differential;
mod endpoints;
mod forwarding;
mod framing;
mod gateway;
mod input;
mod outcomes;
mod takeover;
mod usage;
