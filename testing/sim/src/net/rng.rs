//! Random number generators for the network.
//!
//! Each directed link has its own generator, so traffic on one link does not affect the others.

use std::collections::BTreeMap;

use rand::SeedableRng;
use rand::rngs::StdRng;

#[derive(Default)]
pub(super) struct LinkRngs {
    seed: u64,
    directions: BTreeMap<(String, String), StdRng>,
}

impl LinkRngs {
    pub(super) fn new(seed: u64) -> LinkRngs {
        LinkRngs {
            seed,
            directions: BTreeMap::new(),
        }
    }

    pub(super) fn get(&mut self, from: &str, to: &str) -> &mut StdRng {
        let direction = (from.to_owned(), to.to_owned());
        let seed = self.seed;
        self.directions.entry(direction).or_insert_with(|| {
            let hash = crc32c::crc32c(format!("{from} {to}").as_bytes());
            StdRng::seed_from_u64(seed ^ u64::from(hash))
        })
    }
}

#[cfg(test)]
mod tests {
    use rand::RngExt;

    use super::*;

    #[test]
    fn directions_have_independent_sequences() {
        let sample = |rngs: &mut LinkRngs, from, to| rngs.get(from, to).random::<u64>();
        let mut quiet = LinkRngs::new(1);
        let mut busy = LinkRngs::new(1);
        let forward = sample(&mut busy, "a", "b");
        assert_ne!(
            sample(&mut busy, "a", "b"),
            forward,
            "the sequence must advance"
        );
        let back = sample(&mut busy, "b", "a");
        assert_eq!(back, sample(&mut quiet, "b", "a"));
        assert_ne!(back, forward);
    }
}
