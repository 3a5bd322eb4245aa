//! Deterministic tests of whole clusters on a virtual clock.

#![allow(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    reason = "tests may panic, and they run outside the node's I/O interfaces"
)]

mod auth;
mod deferred_ranges;
mod departures;
mod descriptors;
mod determinism;
mod follower_commit_model;
mod half_broken;
mod hidden_failures;
mod in_flight;
mod leases;
mod lifecycle;
mod locks;
mod maintenance;
mod membership;
mod new_leaders;
mod pacing;
mod priorities;
mod progress;
mod renewals;
mod repair;
mod reserved_members;
mod response_limits;
mod rollback;
mod rollback_window;
mod round_trips;
mod safety;
mod seeds;
mod server_tasks;
mod settings;
mod silent_leaders;
mod slow_links;
mod startup;
mod stopped_members;
mod successors;
mod support;
mod unhealthy_disks;
mod versions;
