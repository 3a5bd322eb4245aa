//! Reads the buckets of a bbolt file that may be damaged.
//!
//! Invariants:
//! - Every page number, offset and length is checked before it is used.
//! - A walk reads each page at most once, and elements never overlap, so its time is linear in the
//!   file size.
//! - A walk holds one bit per page, at most twice `NODE_BUFFER_BYTES` per level, and one value.

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{Buf as _, Bytes};
use hstore_storage::disk::{Disk, File, OpenMode};

use super::{
    BUCKET_BYTES, ELEMENT_BYTES, FLAG_BUCKET, HEADER_BYTES, KIND_BRANCH, KIND_LEAF, MAGIC,
    META_BYTES, Meta,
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

/// An open file, with its path for error messages.
pub(crate) struct Source {
    path: PathBuf,
    file: Arc<dyn File>,
    pub(crate) len: u64,
}

impl Source {
    pub(crate) fn open(disk: &dyn Disk, path: &Path) -> Result<Source, Error> {
        let open = || {
            let file = disk.open(path, OpenMode::Read)?;
            let (path, len) = (path.to_owned(), file.len()?);
            Ok(Source { path, file, len })
        };
        open().map_err(|source| io_error(path, source))
    }

    pub(crate) fn read(&self, offset: u64, len: u64) -> Result<Bytes, Error> {
        if offset.saturating_add(len) > self.len {
            return Err(self.damaged(format!("it is truncated at byte {}", self.len)));
        }
        let mut buffer = vec![0; len as usize];
        let read = self.file.read_exact_at(offset, &mut buffer);
        read.map_err(|source| io_error(&self.path, source))?;
        Ok(buffer.into())
    }

    pub(crate) fn damaged(&self, reason: impl Into<String>) -> Error {
        let (path, reason) = (self.path.clone(), reason.into());
        Error::Damaged { path, reason }
    }

    pub(crate) fn unsupported(&self, reason: impl Into<String>) -> Error {
        let (path, reason) = (self.path.clone(), reason.into());
        Error::Unsupported { path, reason }
    }
}

/// The location of bytes in a file, which saves holding them in memory.
#[derive(Clone)]
pub(crate) struct Extent {
    pub(crate) source: Arc<Source>,
    pub(crate) offset: u64,
    pub(crate) len: u64,
}

impl Extent {
    pub(crate) fn read(&self) -> Result<Bytes, Error> {
        self.source.read(self.offset, self.len)
    }

    /// Locates `field`, which prost has decoded from `message`, the contents of this extent.
    pub(crate) fn locate(&self, message: &Bytes, field: &Bytes) -> Extent {
        let start = field
            .first()
            .map_or(Some(0), |first| message.element_offset(first));
        Extent {
            source: self.source.clone(),
            offset: self.offset + start.expect("prost slices `Bytes` without copying") as u64,
            len: field.len() as u64,
        }
    }
}

pub(crate) fn io_error(path: &Path, source: io::Error) -> Error {
    let path = path.to_owned();
    Error::Io { path, source }
}

/// Returns whether the file starts like a bbolt file.
pub(crate) fn has_magic(source: &Source) -> bool {
    let magic = source.read(HEADER_BYTES as u64, 4);
    magic.is_ok_and(|mut magic| magic.get_u32_le() == MAGIC)
}

/// A bbolt file whose meta pages are verified.
pub(crate) struct Database {
    pub(crate) source: Arc<Source>,
    meta: Meta,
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
        Ok(Database { source, meta })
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
            let (source, len) = (self.source.clone(), value.len() as u64);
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

    fn walk(&self, root: Root, visit: &mut Visit<'_>) -> Result<(), Error> {
        let mut walk = Walk {
            database: self,
            visited: vec![0; self.meta.pages.div_ceil(64) as usize],
            last_key: Bytes::new(),
        };
        let node = match root {
            Root::Page(page) => walk.load(page)?,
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
    fn load(&mut self, page: u64) -> Result<Node<'a>, Error> {
        let Database { source, meta } = self.database;
        let damaged = |reason| source.damaged(format!("page {page} {reason}"));
        if page < 2 || page >= meta.pages {
            return Err(damaged("is out of range"));
        }
        let page_bytes = u64::from(meta.page_bytes);
        let offset = page * page_bytes;
        let mut start = source.read(offset, page_bytes.min(NODE_BUFFER_BYTES))?;
        let (id, pages) = (
            (&start[..]).get_u64_le(),
            1 + u64::from((&start[12..]).get_u32_le()),
        );
        if id != page || pages > meta.pages - page {
            return Err(damaged("has an invalid header"));
        }
        for page in page..page + pages {
            let (word, bit) = (&mut self.visited[(page / 64) as usize], 1 << (page % 64));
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
    /// `node` is not verified yet.
    fn prefetch_children(&self, node: &[u8]) {
        let Database { source, meta } = self.database;
        let (mut header, page_bytes) = (&node[8..], u64::from(meta.page_bytes));
        if header.get_u16_le() != KIND_BRANCH {
            return;
        }
        let elements = node[HEADER_BYTES..]
            .chunks_exact(ELEMENT_BYTES)
            .take(header.get_u16_le().into());
        let pages = elements.map(|element| (&element[8..]).get_u64_le());
        let mut offsets: Vec<u64> = pages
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
        let (kind, count) = (header.get_u16_le(), u64::from(header.get_u16_le()));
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
        let (mut loaded, mut loaded_bytes) = (VecDeque::new(), 0);
        for index in 0..count {
            let mut element = node.slice(element_at(index), ELEMENT_BYTES as u64)?;
            let mut field = || u64::from(element.get_u32_le());
            let flags = if kind == KIND_LEAF { field() } else { 0 };
            let (offset, key_bytes) = (element_at(index) + field(), field());
            let value_bytes = if kind == KIND_LEAF { field() } else { 0 };
            if offset != next || flags > FLAG_BUCKET.into() {
                return Err(node.damaged("has an invalid element"));
            }
            next += key_bytes + value_bytes;
            let mut pair = node.slice(offset, key_bytes + value_bytes)?;
            if kind == KIND_BRANCH {
                drop(pair);
                let child = self.load(element.get_u64_le())?;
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
    use std::ops::Range;
    use std::sync::Mutex;

    use super::*;
    use crate::tests::{Buckets, puts};

    /// Records the hints, and the reads that no hint announced.
    #[derive(Default)]
    struct Recorder {
        bytes: Vec<u8>,
        hints: Mutex<Vec<Range<u64>>>,
        misses: Mutex<usize>,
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
            io::Read::read(&mut &self.bytes[offset as usize..], buffer)
        }

        fn prefetch(&self, offset: u64, len: u64) {
            self.hints.lock().unwrap().push(offset..offset + len);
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

    #[test]
    fn leaves_are_prefetched_before_earlier_ones_are_visited() {
        let file = Arc::new(Recorder {
            bytes: Buckets::new(&puts(12_000, 1000)).encode(),
            ..Recorder::default()
        });
        let source = Source {
            path: PathBuf::new(),
            len: file.len().unwrap(),
            file: file.clone(),
        };
        let mut hints = Vec::new();
        let visit = |_key, _value| {
            hints.push(file.hints.lock().unwrap().len());
            Ok(())
        };
        Database::open(source)
            .unwrap()
            .for_each(crate::schema::KEYS, visit)
            .unwrap();
        assert!(hints[0] > 1, "several branches have leaves");
        assert_eq!(hints, vec![hints[0]; 12_000]);
        assert!(*file.misses.lock().unwrap() < 30);
    }
}
