//! The link between one host and the rest of the network.
//!
//! Each direction is a queue that drains at the link's rate and that all connections share. A bulk
//! sender fills it, as TCP does, so that heartbeats wait behind its data.

use std::time::Duration;

use rand::RngExt;
use tokio::time::{Instant, sleep_until};

use super::Net;

const PACKET_BYTES: usize = 1500;

/// The number of packets that enter the queue together.
const BURST_PACKETS: usize = 4;

/// The properties of a link, in both directions.
#[derive(Clone, Copy, Debug)]
pub struct LinkSpec {
    /// The bandwidth.
    pub bytes_per_second: u64,
    /// The time that a full queue takes to drain.
    pub queue: Duration,
    /// The round-trip time while the queues are empty.
    pub round_trip: Duration,
    /// A lost packet delays its frame, and the later ones of its connection, by a round trip.
    pub loss_percent: u32,
}

impl LinkSpec {
    /// Returns the time that `bytes` occupy the link.
    pub fn time_for(&self, bytes: u64) -> Duration {
        Duration::from_nanos(bytes * 1_000_000_000 / self.bytes_per_second)
    }
}

pub(super) struct Link {
    address: String,
    spec: LinkSpec,
    /// When the outbound and the inbound queue will be empty.
    idle_at: [Instant; 2],
    inbound_bytes: u64,
}

impl Net {
    /// Puts a host behind a link, until [`Net::heal`] or the next call.
    pub fn set_link(&self, address: &str, spec: LinkSpec) {
        self.state().link = Some(Link {
            address: address.to_owned(),
            spec,
            idle_at: [Instant::now(); 2],
            inbound_bytes: 0,
        });
    }

    /// Returns the bytes that the link has carried to its host.
    pub fn link_bytes(&self) -> u64 {
        self.state().link.as_ref().map_or(0, |it| it.inbound_bytes)
    }

    /// Waits until a frame has entered the queue, if it crosses the link. Returns when it arrives.
    pub(super) async fn transmit(&self, from: &str, to: &str, mut bytes: usize) -> Instant {
        let mut arrival = Instant::now();
        loop {
            let room_at = {
                let state = &mut *self.state();
                let link = state.link.as_mut();
                let Some(link) = link.filter(|it| it.address == from || it.address == to) else {
                    return arrival;
                };
                let spec = link.spec;
                let is_inbound = link.address == to;
                let burst = bytes.min(BURST_PACKETS * PACKET_BYTES);
                bytes -= burst;
                if is_inbound {
                    link.inbound_bytes += burst as u64;
                }
                let idle_at = &mut link.idle_at[usize::from(is_inbound)];
                *idle_at = Instant::now().max(*idle_at) + spec.time_for(burst as u64);
                let mut delay = spec.round_trip / 2;
                let loss_percent = spec.loss_percent * burst.div_ceil(PACKET_BYTES) as u32;
                if state.rngs.get(from, to).random_range(0..100) < loss_percent {
                    delay += spec.round_trip;
                }
                arrival = arrival.max(*idle_at + delay);
                idle_at.checked_sub(spec.queue)
            };
            if let Some(room_at) = room_at.filter(|at| *at > Instant::now()) {
                sleep_until(room_at).await;
            }
            if bytes == 0 {
                return arrival;
            }
        }
    }
}
