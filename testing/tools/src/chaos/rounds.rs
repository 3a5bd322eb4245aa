//! `chaos --rounds`: injects a fixed number of faults, one at a time.
//!
//! Invariant: a round counts only if writes are acknowledged after it, so the count measures
//! recoveries.

use std::time::Duration;

use anyhow::{Result, bail};
use rand::SeedableRng as _;
use rand::rngs::StdRng;

use super::fault::Fault;
use super::inject;
use super::nemesis::{self, World};
use super::schedule::{self, Rounds};

/// Writes that must be acknowledged between injections, within `PROGRESS_TIMEOUT`.
const WRITES: u64 = 25;
const PROGRESS_TIMEOUT: Duration = Duration::from_mins(1);
/// Maximum number of consecutive skipped injections.
const SKIPS_MAX: u32 = 200;

/// Injects faults until every count is reached.
pub(super) async fn run(
    world: &World,
    seed: u64,
    rounds: &[Rounds],
    supported: &[Fault],
) -> Result<()> {
    let mut rng = StdRng::seed_from_u64(seed);
    for round in rounds {
        let faults: Vec<Fault> = round
            .faults
            .iter()
            .filter(|f| supported.contains(f))
            .copied()
            .collect();
        if faults.is_empty() {
            // The summary reports the unsupported fault and fails the run.
            continue;
        }
        let mut targets = 0;
        let mut skips = 0;
        let mut turn = 0;
        while targets < round.targets {
            let injection = schedule::for_round(&mut rng, faults[turn % faults.len()]);
            turn += 1;
            let outcome = inject::run(world, &injection).await?;
            let affected = world.record(injection.fault, outcome);
            skips = if affected == 0 { skips + 1 } else { 0 };
            if skips > SKIPS_MAX {
                bail!("{} found no target {SKIPS_MAX} times in a row", round.name);
            }
            if !nemesis::wait_for_writes(world, WRITES, PROGRESS_TIMEOUT).await? {
                let tails = world.fleet.log_tails().await;
                bail!(
                    "no progress for {PROGRESS_TIMEOUT:?} after {}\n{tails}",
                    injection.fault.name()
                );
            }
            targets += affected;
        }
        println!("{}: hit {targets} of {} targets", round.name, round.targets);
    }
    Ok(())
}
