//! Deletes a range leaf by leaf, without searching for each key.

use std::convert::Infallible;

use bytes::Bytes;

use hstore_core::key::KeyRange;
use hstore_core::record::{Meta, Position};

use super::Index;

impl Index {
    /// Appends a tombstone to each live key of `keys`, from the key `from` to the end of one leaf.
    /// They take consecutive positions from `next` on, and are reported with the position that they
    /// replace. Returns the key to resume at, or `None` at the end of the range.
    pub(crate) fn delete_leaf(
        &mut self,
        keys: &KeyRange,
        from: &Bytes,
        next: &mut Position,
        mut on_delete: impl FnMut(Bytes, Meta, Position),
    ) -> Option<Bytes> {
        let first = self.scan(keys, Some(from), next.revision, 0).next?;
        let resume = self.tree.next_leaf_start(&first);
        let resume = resume
            .filter(|key| keys.contains(key))
            .map(Bytes::copy_from_slice);
        self.tree.update(&first, |leaf| {
            leaf.prefetch();
            let range = leaf.keys().search(&first).index..leaf.keys().len();
            let mut buffer = Vec::new();
            let mut live = Vec::with_capacity(range.len());
            let Ok(()) = leaf.keys().try_for_each(range, |index, key| {
                if leaf.is_live(index) && (resume.is_some() || keys.contains(key)) {
                    buffer.extend_from_slice(key);
                    live.push((index, key.len()));
                }
                Ok::<(), Infallible>(())
            });
            let mut buffer = Bytes::from(buffer.into_boxed_slice());
            for (index, key_len) in live {
                let tombstone = Meta {
                    mod_revision: next.revision,
                    sub: next.sub,
                    ..Meta::default()
                };
                let key = buffer.split_to(key_len);
                let previous = leaf.delete(index, &tombstone);
                self.lease_keys.update(&key, Some(&previous), &tombstone);
                self.records += 1;
                next.sub += 1;
                on_delete(key, tombstone, previous.position());
            }
        });
        resume
    }
}
