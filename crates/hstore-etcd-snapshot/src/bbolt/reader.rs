//! Reads the buckets of a bbolt file that may be damaged.
//!
//! Invariants:
//! - Every page number, offset and length is checked before it is used.
//! - A walk reads each page at most once, and elements never overlap, so its time is linear in the
//!   file size.
//! - A walk holds one bit per page, at most three times `NODE_BUFFER_BYTES` per level, and one value.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::{Buf as _, Bytes};

use super::{
    BUCKET_BYTES, ELEMENT_BYTES, Extent, FLAG_BUCKET, HEADER_BYTES, KIND_BRANCH, KIND_LEAF, MAGIC,
    META_BYTES, Meta, Source,
};
use crate::Error;

/// Every branch has at least two children, so no real tree is this deep.
const DEPTH_MAX: usize = 64;
/// The largest key and value that are read. Both must fit in one of hstore's blocks.
pub(crate) const PAIR_BYTES_MAX: u64 = 47 << 20;
/// A node up to this size is read at once. Of a larger one, values are read individually.
const NODE_BUFFER_BYTES: u64 = 256 << 10;

/// Nodes that start within this distance are prefetched together with the pages between them.
const PREFETCH_GAP_BYTES: u64 = 32 << 10;

/// Returns whether the file starts like a bbolt file.
pub(crate) fn has_magic(source: &Source) -> bool {
    let magic = source.read(HEADER_BYTES as u64, 4);
    magic.is_ok_and(|mut magic| magic.get_u32_le() == MAGIC)
}

/// A bbolt file whose meta pages are verified.
pub(crate) struct Database {
    pub(crate) source: Arc<Source>,
    meta: Meta,
    /// Whether no other pass follows, so that pages need not stay cached.
    pub(crate) is_last_pass: bool,
}

/// The root node of a bucket.
enum Root {
    Page(u64),
    /// The node and its offset in the file.
    Inline(Bytes, u64),
}

/// A key with its value, the value's offset in the file, and whether the value is a bucket.
type Visit<'a> = dyn FnMut(Bytes, Bytes, u64, bool) -> Result<(), Error> + 'a;

impl Database {
    pub(crate) fn open(source: Source) -> Result<Database, Error> {
        // bbolt would fall back to the other meta page, and might silently lose a transaction.
        let read_meta = |offset: u64| {
            let bytes = source.read(offset + HEADER_BYTES as u64, META_BYTES as u64)?;
            let meta = bytes.first_chunk().and_then(Meta::decode);
            meta.filter(|meta| meta.page_bytes >= 1024 && meta.page_bytes.is_power_of_two())
                .ok_or_else(|| source.damaged(format!("invalid meta page at byte {offset}")))
        };
        let first = read_meta(0)?;
        let second = read_meta(first.page_bytes.into())?;
        let meta = std::cmp::max_by_key(second, first, |meta| meta.transaction);
        let bytes = meta.pages.saturating_mul(meta.page_bytes.into());
        if bytes > source.len {
            let len = source.len;
            return Err(source.damaged(format!("it is truncated to {len} of {bytes} bytes")));
        }
        let source = Arc::new(source);
        Ok(Database {
            source,
            meta,
            is_last_pass: false,
        })
    }

    /// Visits the keys and values of a top-level bucket in order. Returns whether the bucket exists.
    pub(crate) fn for_each(
        &self,
        bucket: &str,
        mut visit: impl FnMut(Bytes, Bytes) -> Result<(), Error>,
    ) -> Result<bool, Error> {
        self.for_each_located(bucket, |key, value, _extent| visit(key, value))
    }

    /// Looks up a key in a small bucket.
    pub(crate) fn get(&self, bucket: &str, key: &str) -> Result<Option<Bytes>, Error> {
        let mut found = None;
        self.for_each(bucket, |name, value| {
            if name == key {
                found = Some(value);
            }
            Ok(())
        })?;
        Ok(found)
    }

    /// Like [`Database::for_each`], with the location of each value.
    pub(crate) fn for_each_located(
        &self,
        bucket: &str,
        mut visit: impl FnMut(Bytes, Bytes, Extent) -> Result<(), Error>,
    ) -> Result<bool, Error> {
        let invalid = || self.source.damaged(format!("invalid bucket {bucket}"));
        let mut root = None;
        self.walk(
            Root::Page(self.meta.root),
            &mut |name, value, offset, is_bucket| {
                if !is_bucket || value.len() < BUCKET_BYTES {
                    return Err(self.source.damaged("invalid root bucket"));
                }
                if name == bucket {
                    root = Some(match (&value[..]).get_u64_le() {
                        0 => {
                            Root::Inline(value.slice(BUCKET_BYTES..), offset + BUCKET_BYTES as u64)
                        }
                        page => Root::Page(page),
                    });
                }
                Ok(())
            },
        )?;
        let Some(root) = root else {
            return Ok(false);
        };
        self.walk(root, &mut |key, value, offset, is_bucket| {
            if is_bucket {
                return Err(invalid());
            }
            let source = self.source.clone();
            let len = value.len() as u64;
            visit(
                key,
                value,
                Extent {
                    source,
                    offset,
                    len,
                },
            )
        })?;
        Ok(true)
    }

    /// Reads up to `count` adjacent pages, within the limit of `NODE_BUFFER_BYTES`.
    fn read_pages(&self, page: u64, count: u64) -> Result<Bytes, Error> {
        if page < 2 || page >= self.meta.pages {
            return Err(self.source.damaged(format!("page {page} is out of range")));
        }
        let page_bytes = u64::from(self.meta.page_bytes);
        let len = (count.min(self.meta.pages - page) * page_bytes).min(NODE_BUFFER_BYTES);
        let pages = self.source.read(page * page_bytes, len)?;
        // The last page may begin a larger node, which is read again.
        if self.is_last_pass && len > page_bytes {
            self.source.evict(page * page_bytes, len - page_bytes);
        }
        Ok(pages)
    }

    fn walk(&self, root: Root, visit: &mut Visit<'_>) -> Result<(), Error> {
        let mut walk = Walk {
            database: self,
            visited: vec![0; self.meta.pages.div_ceil(64) as usize],
            last_key: Bytes::new(),
        };
        let node = match root {
            Root::Page(page) => walk.load(page, self.read_pages(page, 1)?)?,
            Root::Inline(bytes, offset) => Node {
                source: &self.source,
                page: self.meta.root,
                offset,
                len: bytes.len() as u64,
                start: bytes,
            },
        };
        walk.descend(&node, 0, visit)
    }
}

struct Walk<'a> {
    database: &'a Database,
    /// One bit for each page.
    visited: Vec<u64>,
    last_key: Bytes,
}

impl<'a> Walk<'a> {
    /// Completes the node at `page`, whose first bytes are `start`.
    fn load(&mut self, page: u64, mut start: Bytes) -> Result<Node<'a>, Error> {
        let Database { source, meta, .. } = self.database;
        let damaged = |reason| source.damaged(format!("page {page} {reason}"));
        let page_bytes = u64::from(meta.page_bytes);
        let offset = page * page_bytes;
        let id = (&start[..]).get_u64_le();
        let pages = 1 + u64::from((&start[12..]).get_u32_le());
        if id != page || pages > meta.pages - page {
            return Err(damaged("has an invalid header"));
        }
        for page in page..page + pages {
            let word = &mut self.visited[(page / 64) as usize];
            let bit = 1 << (page % 64);
            if *word & bit != 0 {
                return Err(damaged("is referenced more than once"));
            }
            *word |= bit;
        }
        let len = pages * page_bytes;
        if pages > 1 && len <= NODE_BUFFER_BYTES {
            start = source.read(offset, len)?;
        }
        self.prefetch_children(&start);
        Ok(Node {
            source,
            page,
            offset,
            len,
            start,
        })
    }

    /// The kernel reads ahead poorly, because pages are not in key order.
    fn prefetch_children(&self, node: &[u8]) {
        let Database { source, meta, .. } = self.database;
        let page_bytes = u64::from(meta.page_bytes);
        let mut offsets: Vec<u64> = children(node)
            .filter(|page| *page < meta.pages)
            .map(|page| page * page_bytes)
            .collect();
        offsets.sort_unstable();
        for run in offsets.chunk_by(|one, next| next - one <= PREFETCH_GAP_BYTES) {
            // An isolated node may be large, and is then read more slowly if its first page is cached.
            if let [first, .., last] = *run {
                source.file.prefetch(first, last - first + page_bytes);
            }
        }
    }

    fn descend(
        &mut self,
        node: &Node<'_>,
        depth: usize,
        visit: &mut Visit<'_>,
    ) -> Result<(), Error> {
        let mut header = node.slice(8, 8)?;
        let kind = header.get_u16_le();
        let count = u64::from(header.get_u16_le());
        // Only the root of an empty bucket has no elements, and the rest of it is then zero.
        let is_blank = || node.start[HEADER_BYTES..].iter().all(|byte| *byte == 0);
        let is_valid = match kind {
            KIND_BRANCH => count > 0 && depth < DEPTH_MAX,
            KIND_LEAF => count > 0 || (depth == 0 && is_blank()),
            _ => false,
        };
        if !is_valid {
            return Err(node.damaged("is not a valid tree node"));
        }
        let element_at = |index: u64| HEADER_BYTES as u64 + index * ELEMENT_BYTES as u64;
        // The data directly follows the table and has no gaps, so a damaged count or length is
        // usually detected here.
        let mut next = element_at(count);
        // Children are loaded early, so that their own children arrive during the visits.
        let mut loaded = VecDeque::new();
        let mut loaded_bytes = 0;
        // The pages of the next children, if they were read together with the previous one.
        let mut adjacent = Bytes::new();
        let page_bytes = self.database.meta.page_bytes as usize;
        for index in 0..count {
            let mut element = node.slice(element_at(index), ELEMENT_BYTES as u64)?;
            let mut field = || u64::from(element.get_u32_le());
            let flags = if kind == KIND_LEAF { field() } else { 0 };
            let offset = element_at(index) + field();
            let key_bytes = field();
            let value_bytes = if kind == KIND_LEAF { field() } else { 0 };
            if offset != next || flags > FLAG_BUCKET.into() {
                return Err(node.damaged("has an invalid element"));
            }
            next += key_bytes + value_bytes;
            let mut pair = node.slice(offset, key_bytes + value_bytes)?;
            if kind == KIND_BRANCH {
                drop(pair);
                let page = element.get_u64_le();
                if adjacent.is_empty() {
                    let later = children(&node.start)
                        .skip(index as usize + 1)
                        .take(NODE_BUFFER_BYTES as usize / page_bytes);
                    let later = later
                        .zip(1..)
                        .take_while(|(next, distance)| next.wrapping_sub(page) == *distance);
                    adjacent = self.database.read_pages(page, 1 + later.count() as u64)?;
                }
                let child = self.load(page, adjacent.split_to(page_bytes.min(adjacent.len())))?;
                loaded_bytes += child.len;
                loaded.push_back(child);
                while let Some(first) = loaded.pop_front_if(|_| loaded_bytes > NODE_BUFFER_BYTES) {
                    loaded_bytes -= first.len;
                    self.descend(&first, depth + 1, visit)?;
                }
                continue;
            }
            let key = pair.split_to(key_bytes as usize);
            if key <= self.last_key {
                return Err(node.damaged("has keys out of order"));
            }
            self.last_key = key.clone();
            visit(key, pair, node.offset + offset + key_bytes, flags != 0)?;
        }
        loaded
            .into_iter()
            .try_for_each(|child| self.descend(&child, depth + 1, visit))
    }
}

/// Returns the page numbers in the first bytes of a node, which need not be verified.
fn children(node: &[u8]) -> impl Iterator<Item = u64> {
    let mut header = &node[8..];
    let kind = header.get_u16_le();
    let count = header.get_u16_le();
    let count = if kind == KIND_BRANCH { count } else { 0 };
    let elements = node[HEADER_BYTES..].chunks_exact(ELEMENT_BYTES);
    elements
        .take(count.into())
        .map(|element| (&element[8..]).get_u64_le())
}

struct Node<'a> {
    source: &'a Source,
    page: u64,
    /// The position in the file.
    offset: u64,
    len: u64,
    /// The first bytes of the node, or all of them if it is inline or small.
    start: Bytes,
}

impl Node<'_> {
    fn slice(&self, offset: u64, len: u64) -> Result<Bytes, Error> {
        let end = offset + len;
        if end > self.len {
            return Err(self.damaged("has an element beyond its end"));
        }
        if len > PAIR_BYTES_MAX {
            return Err(self.source.unsupported(format!(
                "it has a value of {len} bytes, and the limit is {PAIR_BYTES_MAX}; delete the key \
                 in etcd and compact its history"
            )));
        }
        if end <= self.start.len() as u64 {
            return Ok(self.start.slice(offset as usize..end as usize));
        }
        self.source.read(self.offset + offset, len)
    }

    fn damaged(&self, reason: &str) -> Error {
        self.source.damaged(format!("page {} {reason}", self.page))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests")]
mod tests {
    use std::io;
    use std::ops::Range;
    use std::path::PathBuf;
    use std::sync::Mutex;

    use hstore_storage::disk::File;

    use super::*;
    use crate::bbolt::{PAGE_BYTES, Pages, TreeBuilder};
    use crate::tests::{Buckets, puts};

    /// Records the hints, and the reads that no hint announced.
    #[derive(Default)]
    struct Recorder {
        bytes: Vec<u8>,
        hints: Mutex<Vec<Range<u64>>>,
        misses: Mutex<usize>,
        reads: Mutex<usize>,
        evicted: Mutex<Vec<Range<u64>>>,
    }

    impl File for Recorder {
        fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
            let is_hinted = self
                .hints
                .lock()
                .unwrap()
                .iter()
                .any(|it| it.contains(&offset));
            *self.misses.lock().unwrap() += usize::from(!is_hinted);
            *self.reads.lock().unwrap() += 1;
            let evicted = self.evicted.lock().unwrap();
            assert!(
                !evicted.iter().any(|it| it.contains(&offset)),
                "read after eviction"
            );
            io::Read::read(&mut &self.bytes[offset as usize..], buffer)
        }

        fn prefetch(&self, offset: u64, len: u64) {
            self.hints.lock().unwrap().push(offset..offset + len);
        }

        fn evict(&self, offset: u64, len: u64) {
            self.evicted.lock().unwrap().push(offset..offset + len);
        }

        fn len(&self) -> io::Result<u64> {
            Ok(self.bytes.len() as u64)
        }

        fn write_at(&self, _: u64, _: &[u8]) -> io::Result<()> {
            unreachable!()
        }

        fn sync_data(&self) -> io::Result<()> {
            unreachable!()
        }

        fn set_len(&self, _: u64) -> io::Result<()> {
            unreachable!()
        }

        fn allocate(&self, _: u64) -> io::Result<()> {
            unreachable!()
        }
    }

    /// Returns a file with one key in each leaf. Each has a single page, except that of key 500.
    fn small_leaves(count: u32) -> Vec<u8> {
        let write = |meta| {
            let mut pages = Pages::new(meta);
            let mut tree = TreeBuilder::default();
            for key in 0..count {
                if key > 0 {
                    tree.end_leaf(&mut pages);
                }
                let value = vec![1; if key == 500 { PAGE_BYTES } else { 5 }];
                tree.push(&mut pages, &key.to_be_bytes(), &value);
            }
            let root = tree.finish(&mut pages);
            (pages.finish(vec![("keys", root)]), pages.bytes)
        };
        write(Some(write(None).0)).1
    }

    fn keys(database: &Database) -> Result<Vec<u32>, Error> {
        let mut keys = Vec::new();
        database.for_each("keys", |mut key, _value| {
            keys.push(key.get_u32());
            Ok(())
        })?;
        Ok(keys)
    }

    fn open(bytes: Vec<u8>) -> (Arc<Recorder>, Database) {
        let file = Arc::new(Recorder {
            bytes,
            ..Recorder::default()
        });
        let source = Source {
            path: PathBuf::new(),
            len: file.len().unwrap(),
            file: file.clone(),
        };
        (file, Database::open(source).unwrap())
    }

    #[test]
    fn adjacent_pages_are_read_together_and_evicted_only_by_the_last_pass() {
        let (file, mut database) = open(small_leaves(1000));
        assert!(keys(&database).unwrap().into_iter().eq(0..1000));
        assert!(*file.reads.lock().unwrap() < 50);
        assert!(file.evicted.lock().unwrap().is_empty());

        database.is_last_pass = true;
        assert!(keys(&database).unwrap().into_iter().eq(0..1000));
        let evicted: u64 = file
            .evicted
            .lock()
            .unwrap()
            .iter()
            .map(|it| it.end - it.start)
            .sum();
        assert!(evicted > database.source.len * 9 / 10);
    }

    #[test]
    fn adjacent_pages_are_verified_like_others() {
        // The leaves are the pages 3 to 6, and their branch is page 7.
        let child = |index: usize| 7 * PAGE_BYTES + HEADER_BYTES + index * ELEMENT_BYTES + 8;
        for (offset, byte, reason) in [
            (5 * PAGE_BYTES, 4, "page 5 has an invalid header"),
            (
                4 * PAGE_BYTES + 12,
                1,
                "page 5 is referenced more than once",
            ),
            (child(3), 5, "page 5 is referenced more than once"),
            (child(3), 9, "page 9 is out of range"),
        ] {
            let mut bytes = small_leaves(4);
            bytes[offset] = byte;
            let error = keys(&open(bytes).1).unwrap_err().to_string();
            assert!(error.contains(reason), "{error}");
        }
    }

    #[test]
    fn leaves_are_prefetched_before_earlier_ones_are_visited() {
        let (file, database) = open(Buckets::new(&puts(12_000, 1000)).encode());
        let mut hints = Vec::new();
        let visit = |_key, _value| {
            hints.push(file.hints.lock().unwrap().len());
            Ok(())
        };
        database.for_each(crate::schema::KEYS, visit).unwrap();
        assert!(hints[0] > 1, "several branches have leaves");
        assert_eq!(hints, vec![hints[0]; 12_000]);
        assert!(*file.misses.lock().unwrap() < 30);
    }
}
