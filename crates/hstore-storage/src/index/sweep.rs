//! Removes compacted records from the index, in bounded steps.

use hstore_core::id::Revision;
use hstore_core::record::Position;

use super::Index;

/// Maximum records that a step removes, which limits it to a few milliseconds.
pub(super) const SWEEP_RECORDS_MAX: usize = 8 * 1024;

/// An incremental pass over the index that removes compacted records.
#[derive(Clone, Debug)]
pub(crate) struct Sweep {
    /// The compaction revision.
    pub(crate) compacted: Revision,
    /// The keys before this one have been swept.
    next: Vec<u8>,
}

impl Sweep {
    pub(crate) fn new(compacted: Revision) -> Sweep {
        Sweep {
            compacted,
            next: Vec::new(),
        }
    }
}

impl Index {
    /// Advances `sweep` by up to `visit_max` keys, or fewer if they have many dead records, and
    /// reports each removed record to `on_drop`. Returns whether the sweep is complete.
    pub(crate) fn sweep(
        &mut self,
        sweep: &mut Sweep,
        visit_max: usize,
        on_drop: &mut dyn FnMut(Position),
    ) -> bool {
        let mut keys_left = visit_max;
        let mut records_left = SWEEP_RECORDS_MAX;
        while keys_left > 0 && records_left > 0 {
            let mut next = self.tree.next_leaf_start(&sweep.next).map(<[u8]>::to_vec);
            self.tree.update(&sweep.next, |leaf| {
                let mut index = leaf.keys().search(&sweep.next).index;
                while index < leaf.keys().len() {
                    if keys_left == 0 || records_left == 0 {
                        next = Some(leaf.keys().key(index));
                        break;
                    }
                    let len = leaf.keys().len();
                    let dropped = leaf.prune(index, sweep.compacted, records_left, on_drop);
                    self.records -= dropped as u64;
                    records_left -= dropped;
                    keys_left -= 1;
                    // A key that exhausts the limit may have more dead records.
                    let is_finished = records_left > 0;
                    // Removing a key moves the next one to its index.
                    let is_removed = leaf.keys().len() != len;
                    if is_finished && !is_removed {
                        index += 1;
                    }
                }
            });
            match next {
                Some(next) => sweep.next = next,
                None => return true,
            }
        }
        false
    }
}
