//! Load faults: write bursts, large values and compactions.

use rand::RngExt;
use rand::rngs::StdRng;

use super::{FaultEvent, Kind, Nemesis};

/// Injects a load fault and returns whether it had an effect.
pub(super) async fn inject(
    nemesis: &Nemesis,
    event: &FaultEvent,
    host: usize,
    rng: &mut StdRng,
) -> bool {
    let strength = event.strength as usize;
    match event.kind {
        Kind::Burst => {
            let salt = rng.random();
            nemesis
                .clients
                .burst(host, 20 + 2 * strength, 0, salt)
                .await
                > 0
        }
        Kind::Bulk => {
            let mut written = 0;
            for _ in 0..4 {
                let salt = rng.random();
                written += nemesis.clients.burst(host, 8, 200 * strength, salt).await;
                nemesis.wait_ms(event.lasts_ms / 8).await;
            }
            if strength.is_multiple_of(16) {
                written += nemesis.clients.burst(host, 1, 1 << 20, rng.random()).await;
            }
            written > 0
        }
        Kind::Compact => nemesis.clients.compact(host, event.strength).await,
        _ => false,
    }
}
