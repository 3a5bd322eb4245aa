//! bbolt, the file format of etcd's database: B+ trees in numbered, fixed-size pages.
//!
//! Pages 0 and 1 are meta pages, which point to the root bucket. Its values describe the other
//! buckets. A tree node takes one or more consecutive pages, and consists of a header, a table of
//! fixed-size elements, and the keys and values. All integers are little-endian.

mod reader;
mod source;
mod writer;

use bytes::{Buf as _, BufMut as _};

pub(crate) use reader::{Database, PAIR_BYTES_MAX, has_magic};
pub(crate) use source::{Extent, Source, io_error};
pub(crate) use writer::{PAGE_BYTES, Pages, TreeBuilder};

const MAGIC: u32 = 0xED0C_DAED;
const VERSION: u32 = 2;

/// The page ID (8 bytes), kind (2), element count (2) and number of additional pages (4).
const HEADER_BYTES: usize = 16;
/// A branch element has a key offset (4 bytes), a key length (4) and a child page (8). A leaf
/// element has flags, a key offset, a key length and a value length (4 each). Offsets are relative
/// to the element.
const ELEMENT_BYTES: usize = 16;
/// The value of a bucket starts with its root page and a sequence number. If the root page is 0,
/// the bucket's only leaf follows inline.
const BUCKET_BYTES: usize = 16;
const META_BYTES: usize = 64;

const KIND_BRANCH: u16 = 0x01;
const KIND_LEAF: u16 = 0x02;
const KIND_META: u16 = 0x04;
const KIND_FREELIST: u16 = 0x10;

/// The flag of a leaf element whose value is a bucket.
const FLAG_BUCKET: u32 = 1;

/// The contents of a meta page, after its header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Meta {
    page_bytes: u32,
    root: u64,
    freelist: u64,
    /// The number of pages in use.
    pub(crate) pages: u64,
    transaction: u64,
}

impl Meta {
    fn encode(&self, out: &mut Vec<u8>) {
        let start = out.len();
        for field in [MAGIC, VERSION, self.page_bytes, 0] {
            out.put_u32_le(field);
        }
        for field in [self.root, 0, self.freelist, self.pages, self.transaction] {
            out.put_u64_le(field);
        }
        let checksum = fnv1a(&out[start..]);
        out.put_u64_le(checksum);
    }

    /// Returns `None` if the magic, version or checksum is wrong.
    fn decode(bytes: &[u8; META_BYTES]) -> Option<Meta> {
        let mut rest = &bytes[..];
        let [magic, version, page_bytes, _flags] = [(); 4].map(|()| rest.get_u32_le());
        let [root, _sequence, freelist, pages, transaction, checksum] =
            [(); 6].map(|()| rest.get_u64_le());
        let is_valid =
            magic == MAGIC && version == VERSION && checksum == fnv1a(&bytes[..META_BYTES - 8]);
        is_valid.then_some(Meta {
            page_bytes,
            root,
            freelist,
            pages,
            transaction,
        })
    }
}

/// The 64-bit FNV-1a hash.
fn fnv1a(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xCBF2_9CE4_8422_2325, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01B3)
    })
}
