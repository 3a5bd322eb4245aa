//! Wall clock faults. They verify that neither consensus nor leases depend on the wall clock.

use rand::RngExt;
use rand::rngs::StdRng;

use super::{FaultEvent, Kind, Nemesis};

const SKEW_MAX_MS: i64 = 3_600_000;

/// Injects a clock fault, which always counts as effective.
pub(super) async fn inject(
    nemesis: &Nemesis,
    event: &FaultEvent,
    host: usize,
    rng: &mut StdRng,
) -> bool {
    let clock = nemesis.world.clock(host);
    let skew_ms = rng.random_range(-SKEW_MAX_MS..SKEW_MAX_MS) * i64::from(event.strength) / 100;
    if event.kind == Kind::ClockSkew {
        clock.jump(skew_ms);
        nemesis.wait_out(event).await;
        clock.jump(-skew_ms);
        return true;
    }
    let mut left_ms = event.lasts_ms;
    while left_ms > 0 && !nemesis.is_stopped() {
        clock.jump(rng.random_range(-SKEW_MAX_MS..SKEW_MAX_MS));
        let pause_ms = rng.random_range(10..300);
        nemesis.wait_ms(pause_ms).await;
        left_ms = left_ms.saturating_sub(pause_ms);
    }
    true
}
