//! Fuzz targets for the parsers of network and disk input.
//!
//! Each module has an `Input` and a `run` function, which panics if a property is violated and
//! returns whether the parser accepted the input. Inputs describe mostly valid data, so no seed
//! corpus is needed. The tests run fixed random inputs, or others from the seed in `FUZZ_SEED` on.
//! For a coverage-guided run:
//!
//! ```text
//! cargo fuzz run --fuzz-dir testing/fuzz --features libfuzzer --sanitizer none wal
//! ```
#![allow(clippy::unwrap_used, reason = "a fuzz target fails by panicking")]

pub mod etcd_snapshot;
pub mod http2;
pub mod json;
mod mutation;
pub mod peer;
pub mod snapshot;
pub mod wal;

#[cfg(test)]
mod tests {
    use std::fmt::Debug;
    use std::panic::{RefUnwindSafe, catch_unwind};

    use arbitrary::{Arbitrary, Unstructured};
    use rand::rngs::StdRng;
    use rand::{Rng as _, SeedableRng as _};

    const RUNS: u64 = 3000;

    fn run_random<I: for<'a> Arbitrary<'a> + Debug + RefUnwindSafe>(run: fn(&I) -> bool) {
        let mut accepted = 0;
        let first: u64 = std::env::var("FUZZ_SEED").map_or(0, |seed| seed.parse().unwrap());
        for seed in first..first + RUNS {
            let mut bytes = [0; 1024];
            StdRng::seed_from_u64(seed).fill_bytes(&mut bytes);
            let input = I::arbitrary_take_rest(Unstructured::new(&bytes)).unwrap();
            let result = catch_unwind(|| run(&input));
            accepted += u64::from(result.unwrap_or_else(|_| panic!("seed {seed}: {input:?}")));
        }
        // Otherwise the target no longer gets past the first check, or no longer damages anything.
        let expected = RUNS / 50..RUNS - RUNS / 50;
        assert!(
            expected.contains(&accepted),
            "accepted {accepted} of {RUNS}"
        );
    }

    #[test]
    fn http2_server_handles_random_input() {
        run_random(super::http2::run);
    }

    #[test]
    fn etcd_snapshot_reader_handles_random_damage() {
        run_random(super::etcd_snapshot::run);
    }

    #[test]
    fn json_changes_agree_with_the_reference() {
        run_random(super::json::run);
    }

    #[test]
    fn peer_decoders_handle_random_input() {
        run_random(super::peer::run);
    }

    #[test]
    fn snapshot_reader_handles_random_damage() {
        run_random(super::snapshot::run);
    }

    #[test]
    fn wal_recovery_handles_random_damage() {
        run_random(super::wal::run);
    }
}
